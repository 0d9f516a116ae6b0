//! Free space on the file system of the data directory.

use sempre_model::{Condition, MemberId, Warning};
use std::{path::Path, time::Duration};

/// The interval between two checks while a caller waits.
const POLL: Duration = Duration::from_millis(100);
/// The size of the write with which the agent probes the disk.
pub const PROBE_BYTES: usize = 8 * 1024;
/// A disk with less free space counts as full. PostgreSQL may need a new WAL segment (16 MiB) at
/// any time, and the shutdown for a switchover needs space too.
const FREE_MIN_BYTES: u64 = 4 << 20;
/// A disk is nearly full when less than its size divided by this is free.
const NEARLY_FULL_DIVISOR: u64 = 20;
/// A disk with this much free space is not nearly full, whatever its size.
const NEARLY_FULL_MAX_BYTES: u64 = 4 << 30;

/// Waits until the disk has no space even for a probe.
pub async fn until_full(dir: &Path) {
    while free_bytes(dir).is_none_or(|bytes| bytes >= PROBE_BYTES as u64) {
        tokio::time::sleep(POLL).await;
    }
}

/// Whether an unprivileged user has more than a few blocks of free space.
pub fn has_free_space(dir: &Path) -> bool {
    // If the free space is unknown, the write itself decides.
    free_bytes(dir).is_none_or(|bytes| bytes >= FREE_MIN_BYTES)
}

/// Warns when the file system of the data directory is nearly full.
pub fn space_warning(data_dir: &Path, member: &MemberId) -> Option<Warning> {
    let disk = nix::sys::statvfs::statvfs(data_dir).ok()?;
    let blocks: u64 = disk.blocks();
    let (free, size) = (free_bytes(data_dir)?, blocks.saturating_mul(disk.fragment_size()));
    is_nearly_full(free, size).then(|| {
        Condition::DiskNearlyFull.of(member).warning(
            format!("the disk of {member} is nearly full"),
            format!("less than {} % of it is free", 100 / NEARLY_FULL_DIVISOR),
            format!("free space on the file system of {}", data_dir.display()),
        )
    })
}

/// A full disk has a warning of its own.
fn is_nearly_full(free: u64, size: u64) -> bool {
    (FREE_MIN_BYTES..(size / NEARLY_FULL_DIVISOR).min(NEARLY_FULL_MAX_BYTES)).contains(&free)
}

fn free_bytes(dir: &Path) -> Option<u64> {
    let disk = nix::sys::statvfs::statvfs(dir).ok()?;
    let blocks: u64 = disk.blocks_available();
    Some(blocks.saturating_mul(disk.fragment_size()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disk_is_nearly_full_below_five_percent_and_four_gibibytes() {
        assert!(is_nearly_full(400 << 20, 10 << 30));
        assert!(!is_nearly_full(600 << 20, 10 << 30));
        assert!(!is_nearly_full(5 << 30, 1 << 40));
        assert!(!is_nearly_full(0, 10 << 30));
    }
}
