//! Backups of block devices, raw files and NBD exports.

mod back_up;
mod catalog;
mod container;
mod copy;
mod error;
pub mod helper;
mod instant;
mod local;
mod mounts;
mod nbd;
mod open;
mod reader;
mod restore;
mod source;
mod target;

pub use back_up::{BackupSettings, back_up};
pub use catalog::{ImageBackup, backups, select};
pub use error::{Error, Result};
pub use instant::InstantImage;
pub use open::{OpenSource, SourceSettings, check_container, check_source, open_source};
pub use reader::ImageReader;
pub use restore::restore;
pub use source::{Extent, ExtentState, ImageSource};
pub use target::Target;
