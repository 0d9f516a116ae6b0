//! Instant restore: a database starts on its backup immediately, whatever its size, and serves
//! reads and writes while its files are fetched in the background.
//!
//! # How it works
//!
//! 1. Every file of the backup is created in the target directory as a sparse file of the right
//!    length ([the skeleton](Instant::mount)). Small directories are restored immediately. A FUSE
//!    file system is mounted over each large one (`base`, tablespaces) and exposes the local
//!    directory beneath it. A block is fetched into the local file before it is read or written,
//!    and a bitmap records that it is local.
//! 2. Background threads fetch the rest. Blocks that the database waits for have priority.
//! 3. When all blocks are local, the mounts are detached ([`Serving::switch`]). PostgreSQL opens
//!    files relative to the data directory, which is never a mount, so from then on it opens local
//!    files. Files that it holds open through a mount are served from the same local files until it
//!    closes them.
//!
//! # Durability
//!
//! `fsync` syncs the local file and then the bits of its blocks. On disk, a bit is never set before
//! its block is durable. After a crash or power failure, [`Instant::mount`] on the same directory
//! resumes the restore, and the database performs normal crash recovery.
//!
//! # Limits
//!
//! - Start-up reads the backup's file list (measured: 0.1 s for 100 GiB in files of 1 GiB) and
//!   creates the files, so its duration grows with the number of files.
//! - Memory: 1 MiB of bitmap per TiB, 16 segments of the file list (about 50 MiB), and 2 MiB per
//!   background thread.
//! - The process needs a descriptor for each inode that the kernel caches.
//! - The local file system must support extended attributes (`user.*`), as ext4, XFS, btrfs and ZFS
//!   do.
//! - The serving process must run until [`Serving::unused`] returns after the switch. Without it,
//!   I/O on files that are open through a mount fails.

mod background;
mod error;
mod file;
mod interlock;
mod location;
mod mounts;
mod parts;
mod serve;
mod serving;
mod shared;
mod skeleton;
mod source;
mod startup;
mod state;

pub use error::{Error, Result};
pub use mounts::detach_below;
pub use serving::{Instant, Options, Phase, Progress, Serving};
pub use state::STATE_DIR;
