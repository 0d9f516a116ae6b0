//! Backups of block devices, raw files and NBD exports.

mod error;
pub mod helper;
mod local;
mod mounts;
mod nbd;
mod open;
mod source;

pub use error::{Error, Result};
pub use open::{OpenSource, SourceSettings, check_source, open_source};
pub use source::{Extent, ExtentState, ImageSource};
