//! Backups of block devices, raw files and NBD exports.

mod error;
mod source;

pub use error::{Error, Result};
pub use source::{Extent, ExtentState, ImageSource};
