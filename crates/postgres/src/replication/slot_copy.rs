//! Copies logical slots for versions before PostgreSQL 17. The slot's state file and the snapshot
//! from which decoding starts are placed in a stopped standby's data directory.
//!
//! PostgreSQL does not start with a damaged state file, too many slots, or a logical slot without
//! `wal_level = logical`. All three are checked first.

use crate::{
    Error, Instance, Result, Session, files,
    replication::{
        logical::{Xid, check_name},
        wal::segment_name,
    },
};
use sempre_model::ids::{Lsn, Timeline};
use std::{fs, path::Path};

/// A state file has about 200 bytes, so a larger file than this is invalid.
const STATE_MAX: usize = 64 << 10;
/// The largest snapshot that is copied. It has 4 bytes per transaction in progress.
const SNAPSHOT_MAX: i64 = 16 << 20;
/// The number of attempts. The slot may advance between the reads of its two files.
const READS_MAX: usize = 5;

/// The magic number of a state file.
const MAGIC: u32 = 0x0105_1CA1;
/// The offset from which the checksum is computed.
const CHECKED_FROM: usize = 8;
/// The offset of the slot's data.
const DATA_AT: usize = 16;
/// These offsets are the same in versions 14 to 16.
const DATABASE_AT: usize = DATA_AT + 64;
const CATALOG_XMIN_AT: usize = DATA_AT + 76;
const RESTART_LSN_AT: usize = DATA_AT + 80;

/// A copy of a logical slot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlotCopy {
    /// The slot's name.
    pub name: String,
    /// The oldest WAL position that the slot needs.
    pub restart_lsn: Lsn,
    /// The oldest transaction whose catalog rows the slot needs.
    pub catalog_xmin: Xid,
    state: Vec<u8>,
    /// Without the snapshot, decoding from `restart_lsn` could miss changes of transactions that
    /// were then in progress. A new slot has none and needs none.
    snapshot: Option<Vec<u8>>,
}

impl Session {
    /// Copies a slot's on-disk state, which is never ahead of its state in memory.
    pub async fn copy_logical_slot(&self, name: &str) -> Result<SlotCopy> {
        check_name(name)?;
        let doing = "read a logical slot";
        let file = format!("pg_replslot/{name}/state");
        let mut before: Option<SlotCopy> = None;
        for _ in 0..READS_MAX {
            let row = self.row(doing, "SELECT pg_read_binary_file($1)", &[&file]).await?;
            let now = SlotCopy::parse(name, row.get(0)?)?;
            match before {
                Some(copy) if copy.restart_lsn == now.restart_lsn => return Ok(copy),
                _ => {}
            }
            let sql = "SELECT pg_read_binary_file($1, 0, $2, true)";
            let most = SNAPSHOT_MAX + 1;
            let row = self.row(doing, sql, &[&snapshot_file(now.restart_lsn), &most]).await?;
            let snapshot: Option<Vec<u8>> = row.get(0)?;
            if snapshot.as_ref().is_some_and(|s| s.len() as i64 > SNAPSHOT_MAX) {
                return Err(Error::format(
                    format!("the snapshot of logical slot `{name}`"),
                    format!("it has more than {SNAPSHOT_MAX} bytes; try again later"),
                ));
            }
            before = Some(SlotCopy { snapshot, ..now });
        }
        Err(Error::format(
            format!("logical slot `{name}`"),
            "it advances too quickly to be copied; try again",
        ))
    }
}

impl SlotCopy {
    /// Checks a state file as PostgreSQL does at startup.
    fn parse(name: &str, state: Vec<u8>) -> Result<Self> {
        let bad = |why: &str| Error::format(format!("the state of logical slot `{name}`"), why);
        let word = |at: usize| -> Option<u32> {
            Some(u32::from_ne_bytes(state.get(at..at + 4)?.try_into().ok()?))
        };
        let long = |at: usize| -> Option<u64> {
            Some(u64::from_ne_bytes(state.get(at..at + 8)?.try_into().ok()?))
        };
        if state.len() > STATE_MAX {
            return Err(bad("it is too long"));
        }
        let length = word(12).ok_or_else(|| bad("it is too short"))? as usize;
        if word(0) != Some(MAGIC) || DATA_AT + length != state.len() {
            return Err(bad("it is truncated or is not a state file"));
        }
        if word(4) != Some(crc32c::crc32c(&state[CHECKED_FROM..])) {
            return Err(bad("its checksum is wrong"));
        }
        let own = state[DATA_AT..].split(|b| *b == 0).next().unwrap_or_default();
        let is_logical = word(DATABASE_AT).is_some_and(|oid| oid != 0);
        let (Some(catalog_xmin), Some(restart_lsn), true) =
            (word(CATALOG_XMIN_AT), long(RESTART_LSN_AT), is_logical && own == name.as_bytes())
        else {
            return Err(bad("it belongs to another slot"));
        };
        Ok(Self {
            name: name.to_owned(),
            restart_lsn: Lsn(restart_lsn),
            catalog_xmin: Xid(catalog_xmin),
            state,
            snapshot: None,
        })
    }
}

impl Instance {
    /// Installs a copy of another member's logical slot in the stopped data directory, replacing a
    /// slot of the same name. Write the server's configuration first.
    ///
    /// The WAL from the slot's `restart_lsn` onward must be present. A new clone has it only after
    /// the slot's consumer has advanced.
    pub fn install_logical_slot(&self, copy: &SlotCopy) -> Result<()> {
        let name = copy.name.as_str();
        self.refuse_running("install a logical slot in")?;
        let refuse = |why: String| self.cannot("install a logical slot in", why);
        if !self.has_wal(copy.restart_lsn)? {
            return Err(refuse(format!(
                "slot `{name}` needs WAL from {} onward, which this member lacks; try again when its consumer has advanced",
                copy.restart_lsn
            )));
        }
        if self.configured("wal_level")?.as_deref() != Some("logical") {
            return Err(refuse(format!("slot `{name}` needs wal_level = logical")));
        }
        let slots = self.layout.data_dir.join("pg_replslot");
        let dir = slots.join(name);
        let most = self.configured("max_replication_slots")?.and_then(|v| v.parse().ok());
        let present = fs::read_dir(&slots).map_err(Error::io("read", &slots))?.count();
        if !dir.exists() && most.is_none_or(|most: usize| present >= most) {
            return Err(refuse(format!(
                "it has {present} replication slots, and max_replication_slots is {}",
                most.unwrap_or(0)
            )));
        }
        if let Some(snapshot) = &copy.snapshot {
            let file = self.layout.data_dir.join(snapshot_file(copy.restart_lsn));
            files::write_atomically(&file, snapshot)?;
        }
        // PostgreSQL removes `.tmp` slot directories at startup, so an unfinished one is harmless.
        let work = slots.join(format!("{name}.tmp"));
        files::remove_tree(&work)?;
        files::private_dir(&work)?;
        files::write_atomically(&work.join("state"), &copy.state)?;
        files::remove_tree(&dir)?;
        fs::rename(&work, &dir).map_err(Error::io("create", &dir))?;
        files::sync_dir(&slots)
    }

    /// The logical slots in the stopped data directory.
    pub fn installed_logical_slots(&self) -> Result<Vec<String>> {
        let slots = self.layout.data_dir.join("pg_replslot");
        let entries = fs::read_dir(&slots).map_err(Error::io("read", &slots))?;
        let is_logical = |dir: &Path| {
            let state = fs::read(dir.join("state")).unwrap_or_default();
            state.get(DATABASE_AT..DATABASE_AT + 4).is_some_and(|oid| oid != [0; 4])
        };
        Ok(entries
            .flatten()
            .filter(|e| is_logical(&e.path()))
            .filter_map(|e| e.file_name().into_string().ok())
            .filter(|name| check_name(name).is_ok())
            .collect())
    }

    /// Removes a logical slot from the stopped data directory: without `wal_level = logical`, the
    /// server would not start with it.
    pub fn remove_logical_slot(&self, name: &str) -> Result<()> {
        check_name(name)?;
        self.refuse_running("remove a logical slot from")?;
        let slots = self.layout.data_dir.join("pg_replslot");
        files::remove_tree(&slots.join(name))?;
        files::sync_dir(&slots)
    }

    /// Whether `pg_wal` has the segment of this position on any timeline.
    pub fn has_wal(&self, at: Lsn) -> Result<bool> {
        let bytes = self.control_data()?.wal_segment_bytes;
        let wanted = segment_name(Timeline(0), at.0 / bytes, bytes);
        let dir = self.wal_dir();
        let mut entries = fs::read_dir(&dir).map_err(Error::io("read", &dir))?.flatten();
        Ok(entries.any(|e| e.file_name().to_str().and_then(|n| n.get(8..)) == wanted.get(8..)))
    }

    /// The last value of a parameter in `sempre.conf`.
    fn configured(&self, parameter: &str) -> Result<Option<String>> {
        let file = self.config_file();
        let text = fs::read_to_string(&file).map_err(Error::io("read", &file))?;
        let line = |line: &str| {
            let (name, value) = line.split_once('=')?;
            (name.trim() == parameter).then(|| value.trim().trim_matches('\'').to_owned())
        };
        Ok(text.lines().rev().find_map(line))
    }
}

fn snapshot_file(at: Lsn) -> String {
    format!("pg_logical/snapshots/{:X}-{:X}.snap", at.0 >> 32, at.0 & 0xFFFF_FFFF)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::{collection::vec, prelude::*};

    fn state(name: &str) -> Vec<u8> {
        let mut state = vec![0; DATA_AT + 184];
        state[0..4].copy_from_slice(&MAGIC.to_ne_bytes());
        state[8..12].copy_from_slice(&2u32.to_ne_bytes());
        state[12..16].copy_from_slice(&184u32.to_ne_bytes());
        state[DATA_AT..DATA_AT + name.len()].copy_from_slice(name.as_bytes());
        state[DATABASE_AT..DATABASE_AT + 4].copy_from_slice(&5u32.to_ne_bytes());
        state[CATALOG_XMIN_AT..CATALOG_XMIN_AT + 4].copy_from_slice(&731u32.to_ne_bytes());
        state[RESTART_LSN_AT..RESTART_LSN_AT + 8].copy_from_slice(&0x1_0000_00A8u64.to_ne_bytes());
        let crc = crc32c::crc32c(&state[CHECKED_FROM..]);
        state[4..8].copy_from_slice(&crc.to_ne_bytes());
        state
    }

    #[test]
    fn a_state_file_is_read_and_damage_is_found() {
        let copy = SlotCopy::parse("feed", state("feed")).unwrap();
        assert_eq!((copy.restart_lsn, copy.catalog_xmin), (Lsn(0x1_0000_00A8), Xid(731)));
        assert_eq!(snapshot_file(copy.restart_lsn), "pg_logical/snapshots/1-A8.snap");
        SlotCopy::parse("other", state("feed")).unwrap_err();
        for length in 0..state("feed").len() {
            SlotCopy::parse("feed", state("feed")[..length].to_vec()).unwrap_err();
        }
        for at in 0..state("feed").len() {
            let mut damaged = state("feed");
            damaged[at] ^= 1;
            SlotCopy::parse("feed", damaged).unwrap_err();
        }
    }

    proptest! {
        #[test]
        fn any_state_with_a_right_checksum_is_read_or_refused(data in vec(any::<u8>(), 0..200)) {
            let mut state = [vec![0; DATA_AT], data].concat();
            let length = (state.len() - DATA_AT) as u32;
            state[..4].copy_from_slice(&MAGIC.to_ne_bytes());
            state[12..DATA_AT].copy_from_slice(&length.to_ne_bytes());
            let crc = crc32c::crc32c(&state[CHECKED_FROM..]);
            state[4..8].copy_from_slice(&crc.to_ne_bytes());
            let name = state[DATA_AT..].split(|byte| *byte == 0).next().unwrap_or_default();
            let name = String::from_utf8_lossy(name).into_owned();
            if let Ok(copy) = SlotCopy::parse(&name, state) {
                prop_assert_eq!(copy.name, name);
            }
        }
    }
}
