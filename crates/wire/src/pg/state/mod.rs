//! The state of a session: how it is read from a server and restored on another one.
//!
//! [`Snapshot`] is what the server reports. The server cannot list custom settings (`app.user`) and
//! does not show some other state, such as the seed of `random()`. [`Effects`] finds those in the
//! text of statements, and [`Routines`] in the database's stored code.
//!
//! Transaction replay uses the same lexer: [`References`] lists what statements may use,
//! [`Footprint`] what they lock and depend on, and [`KeySource`] recognizes those that generate values.

mod dynamic;
mod effects;
mod footprint;
mod key_source;
mod references;
mod routines;
mod snapshot;
mod tokens;
mod write;

pub use effects::Effects;
pub use footprint::{Footprint, names_clock};
pub use key_source::{KeySource, Relation, SequenceCall};
pub use references::{Exclusion, Language, References};
pub use routines::{ROUTINES_QUERY, RoutineRows, Routines, Suspicion, VERSION_QUERY};
pub use snapshot::{STATE_QUERY, Snapshot};
pub use write::{Constants, Origin, Write};
