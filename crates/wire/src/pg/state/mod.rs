//! The state of a session: how it is read from a server and restored on another one.
//!
//! [`Snapshot`] is what the server reports. The server cannot list custom settings (`app.user`) and
//! does not show some other state, such as the seed of `random()`. [`Effects`] finds those in the
//! text of statements, and [`Routines`] in the database's stored code.
//!
//! Transaction replay uses the same lexer: [`References`] lists what statements may use, and
//! [`KeySource`] recognizes those that return generated values.

mod dynamic;
mod effects;
mod key_source;
mod references;
mod routines;
mod snapshot;
mod tokens;

pub use effects::Effects;
pub use key_source::{Insert, KeySource};
pub use references::{Exclusion, Language, References};
pub use routines::{ROUTINES_QUERY, RoutineRows, Routines, Suspicion, VERSION_QUERY};
pub use snapshot::{STATE_QUERY, Snapshot};
