//! Parses `pg_control` directly. Starting `pg_controldata` takes milliseconds, many on a busy host,
//! and clients wait for several reads of this file during a switchover.

use super::{ControlData, FLOORS, STATES};
use sempre_model::ids::{Lsn, Timeline};
use std::{collections::BTreeMap, fs, path::Path};

/// The known format versions with their checksum offsets: PostgreSQL 13 to 16, 17, 18, and 19. On a
/// platform with other alignment rules, the checksum does not match.
const FORMATS: [(u32, usize); 4] = [(1300, 288), (1700, 288), (1800, 292), (1905, 308)];
/// The offset of the parameters in [`FLOORS`] up to PostgreSQL 18.
const FLOORS_AT: usize = 180;

/// The offset in this format of the field that is at `at` up to PostgreSQL 18. Version 19 has a
/// longer checkpoint, and new fields before the WAL page size and before the checksum version.
fn offset(format: u32, at: usize) -> usize {
    match at {
        _ if format < 1905 => at,
        ..136 => at,
        136..224 => at + 8,
        224..252 => at + 12,
        _ => at + 16,
    }
}

/// Returns `None` for an unknown format or a damaged file; `pg_controldata` can then explain it.
pub(super) fn read(data_dir: &Path) -> Option<ControlData> {
    decode(&fs::read(data_dir.join("global/pg_control")).ok()?)
}

/// The control file with another system identifier. `None` for an unknown format or a damaged file.
pub(crate) fn with_system_identifier(mut file: Vec<u8>, identifier: u64) -> Option<Vec<u8>> {
    decode(&file)?;
    let (_, end) = FORMATS.into_iter().find(|(known, _)| known.to_le_bytes() == file[8..12])?;
    file[..8].copy_from_slice(&identifier.to_le_bytes());
    let checksum = crc32c::crc32c(&file[..end]);
    file[end..end + 4].copy_from_slice(&checksum.to_le_bytes());
    Some(file)
}

fn decode(file: &[u8]) -> Option<ControlData> {
    let number = |at: usize| Some(u32::from_le_bytes(file.get(at..at + 4)?.try_into().ok()?));
    let long = |at: usize| Some(u64::from_le_bytes(file.get(at..at + 8)?.try_into().ok()?));
    // Later code divides by this value and allocates buffers of this size.
    let size = |at: usize, max: u32| {
        let is_one = |bytes: &u32| bytes.is_power_of_two() && (1024..=max).contains(bytes);
        number(at).filter(is_one).map(u64::from)
    };
    let format = number(8)?;
    let (_, end) = FORMATS.into_iter().find(|(known, _)| *known == format)?;
    if crc32c::crc32c(file.get(..end)?) != number(end)? {
        return None;
    }
    let (state, _) = STATES.into_iter().nth(number(16)? as usize)?;
    let moved = |at: usize| offset(format, at);
    let mut floors = BTreeMap::new();
    for (index, (_, name)) in FLOORS.into_iter().enumerate() {
        floors.insert(name, u64::from(number(moved(FLOORS_AT + 4 * index))?));
    }
    Some(ControlData {
        system_identifier: long(0)?,
        state,
        timeline: Timeline(number(48)?),
        checkpoint_lsn: Lsn(long(32)?),
        redo_lsn: Lsn(long(40)?),
        min_recovery_lsn: Lsn(long(moved(136))?),
        min_recovery_timeline: Timeline(number(moved(144))?),
        data_checksums: number(moved(252))? == 1,
        page_bytes: size(moved(216), 1 << 16)?,
        segment_pages: u64::from(number(moved(220))?),
        wal_log_hints: *file.get(moved(176))? != 0,
        wal_segment_bytes: size(moved(228), 1 << 30)?,
        wal_block_bytes: size(moved(224), 1 << 16)?,
        floors,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ControlState;
    use proptest::{collection::vec, prelude::*};

    /// A standby's control file, with only the fields that are read.
    fn sample(format: u32, end: usize) -> Vec<u8> {
        let mut file = vec![0u8; 8192];
        let mut put = |at: usize, value: &[u8]| {
            file[offset(format, at)..][..value.len()].copy_from_slice(value);
        };
        for (at, value) in [(0, 7u64), (32, 0x300_0060), (40, 0x300_0028), (136, 0x400_0000)] {
            put(at, &value.to_le_bytes());
        }
        for (at, value) in [
            (8, format),
            (16, 5),
            (48, 3),
            (144, 4),
            (176, 1),
            (180, 100),
            (196, 64),
            (216, 8192),
            (220, 131_072),
            (224, 8192),
            (228, 16 << 20),
        ] {
            put(at, &value.to_le_bytes());
        }
        let checksum = crc32c::crc32c(&file[..end]);
        file[end..end + 4].copy_from_slice(&checksum.to_le_bytes());
        file
    }

    #[test]
    fn known_formats_are_read_and_damaged_files_are_refused() {
        for (format, end) in FORMATS {
            let file = sample(format, end);
            let data = decode(&file).unwrap();
            assert_eq!((data.system_identifier, data.state), (7, ControlState::InArchiveRecovery));
            assert_eq!((data.timeline, data.min_recovery_timeline), (Timeline(3), Timeline(4)));
            assert_eq!((data.checkpoint_lsn, data.redo_lsn), (Lsn(0x300_0060), Lsn(0x300_0028)));
            assert_eq!(data.min_recovery_lsn, Lsn(0x400_0000));
            assert!(data.wal_log_hints && !data.data_checksums);
            assert_eq!((data.wal_segment_bytes, data.segment_pages), (16 << 20, 131_072));
            assert_eq!(data.floors["max_connections"], 100);
            assert_eq!(data.floors["max_locks_per_transaction"], 64);
            for at in [0, 40, end - 1, end] {
                let mut damaged = file.clone();
                damaged[at] ^= 1;
                assert_eq!(decode(&damaged), None, "byte {at}");
            }
            assert_eq!(decode(&file[..end]), None);
        }
        assert_eq!(decode(&sample(1201, 288)), None);
    }

    /// The expected values are those of `offsetof` with the headers of version 19.
    #[test]
    fn offsets_of_version_19_match_its_headers() {
        let found =
            [48, 136, 144, 176, 180, 196, 216, 220, 224, 228, 252].map(|at| offset(1905, at));
        assert_eq!(found, [48, 144, 152, 184, 188, 204, 224, 228, 236, 240, 268]);
    }

    proptest! {
        /// A valid checksum does not make the values trustworthy.
        #[test]
        fn decoded_sizes_are_always_valid(
            changes in vec((0..300_usize, any::<u8>()), 0..9),
            format in proptest::sample::select(FORMATS.to_vec()),
            length in prop_oneof![9 => Just(8192_usize), 1 => 0..400_usize],
        ) {
            let (format, end) = format;
            let mut file = sample(format, end);
            changes.into_iter().for_each(|(at, byte)| file[at] = byte);
            let checksum = crc32c::crc32c(&file[..end]);
            file[end..end + 4].copy_from_slice(&checksum.to_le_bytes());
            file.truncate(length);
            if let Some(data) = decode(&file) {
                let sizes = [data.page_bytes, data.wal_block_bytes, data.wal_segment_bytes];
                prop_assert!(sizes.iter().all(|bytes| bytes.is_power_of_two() && *bytes >= 1024));
            }
        }
    }
}
