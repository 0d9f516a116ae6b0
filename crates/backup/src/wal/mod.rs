//! The WAL archive: complete segments, partial segments and timeline histories.
//!
//! The current segment is an appendable *partial* object with one frame per flush. Each frame is
//! durable before it is acknowledged to the server. A complete segment is stored as one object
//! while the next one is being written, and its partial objects are then deleted. If the archiver
//! crashes in between, the next one finishes that. The partial object of a segment that was never
//! completed, because its primary was lost, stays: its WAL was acknowledged.

mod cleaner;
mod copy;
mod fence;
mod fetch;
mod inventory;
mod list;
mod markers;
mod names;
mod partial;
mod search;
mod trim;
mod verify;
mod writer;

pub use fetch::{Fetched, PartialSegment};
pub(crate) use inventory::Inventory;
pub use list::WalList;
pub(crate) use names::{HISTORIES, OPEN_WAL, WAL, ahead, whole};
pub use names::{SegmentName, segment_name};
pub use writer::WalWriter;
