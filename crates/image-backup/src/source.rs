//! The interface through which a backup reads an image.

use crate::Result;

/// An image that is open for a backup. Several threads read it concurrently. All methods block.
pub trait ImageSource: Send + Sync {
    /// The size of the image.
    fn bytes(&self) -> u64;

    /// Fills `buffer` from `offset`.
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> Result<()>;

    /// Describes a range that begins at `offset`. The extents are consecutive, and cover at least
    /// one byte and at most `bytes`.
    fn extents(&self, offset: u64, bytes: u64) -> Result<Vec<Extent>>;

    /// Fails if the image may have changed since it was opened. It is called after the last read.
    fn expect_unchanged(&self) -> Result<()>;
}

/// A range of an image.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Extent {
    /// Its length.
    pub bytes: u64,
    /// What is known about its content.
    pub state: ExtentState,
}

/// What is known about a range without reading it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExtentState {
    /// It must be read.
    Data,
    /// It reads as zeros.
    Zero,
    /// The dirty bitmap shows no write to it.
    Clean,
}
