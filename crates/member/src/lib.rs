//! The local environment of a member: its config file, its directory and its clocks.

pub mod clock;
pub mod config;
mod inherited;
pub mod member_dir;
mod nesting;

pub use config::Config;
pub use inherited::Inherited;
pub use member_dir::{MemberDir, MemberIdentity};
pub use nesting::check_nesting;
pub use sempre_model::applied::Applied;
