//! Compares the WAL that a standby needs with the WAL that its upstream still has.

use crate::{
    ControlData, Error, Instance, Result, Session,
    replication::wal::{has_page, segment_name},
};
use sempre_model::ids::{Lsn, Timeline};
use std::{collections::BTreeSet, fs, io::ErrorKind, os::unix::fs::FileExt};

/// The first position of the WAL segment with this file name.
pub(crate) fn segment_start(name: &str, segment_bytes: u64) -> Option<Lsn> {
    let number = |hex: Option<&str>| u32::from_str_radix(hex?, 16).ok().map(u64::from);
    let (high, low) = (number(name.get(8..16))?, number(name.get(16..))?);
    (name.len() == 24).then(|| Lsn(high << 32 | low.saturating_mul(segment_bytes)))
}

impl Session {
    /// The first position that the server can still stream.
    pub async fn oldest_wal(&self) -> Result<Lsn> {
        let sql = "SELECT name, pg_size_bytes(current_setting('wal_segment_size')) \
             FROM pg_ls_waldir() WHERE name ~ '^[0-9A-F]{24}$' \
             ORDER BY substr(name, 9) COLLATE \"C\" LIMIT 1";
        let row = self.row("list its WAL files", sql, &[]).await?;
        let start = segment_start(&row.get::<String>(0)?, row.get(1)?);
        Ok(start.unwrap_or_default())
    }

    /// Whether the server has a `restore_command`, which may supply WAL that its upstream lacks.
    pub async fn has_restore_command(&self) -> Result<bool> {
        let sql = "SELECT current_setting('restore_command') <> ''";
        self.row("report its restore_command", sql, &[]).await?.get(0)
    }
}

impl Instance {
    /// The position at which `backup_label` lets recovery start, until the server has read it.
    pub fn backup_start(&self) -> Option<Lsn> {
        let label = fs::read_to_string(self.layout.data_dir.join("backup_label")).ok()?;
        let start = label.lines().find_map(|line| line.strip_prefix("START WAL LOCATION: "))?;
        start.split(' ').next()?.parse().ok()
    }

    /// Whether `pg_wal` has the WAL from the start of this segment. The rest may be missing.
    pub fn has_segment(&self, control: &ControlData, timeline: Timeline, number: u64) -> bool {
        has_page(&self.wal_dir(), control, timeline, Lsn(number * control.wal_segment_bytes + 1))
    }

    /// Whether this timeline's segment in `pg_wal` has other WAL than `content` before `end`.
    pub fn segment_differs(&self, timeline: Timeline, content: &[u8], end: Lsn) -> bool {
        let bytes = content.len() as u64;
        let known = &content[..(end.0 % bytes) as usize];
        let own = fs::read(self.wal_dir().join(segment_name(timeline, end.0 / bytes, bytes)));
        own.is_ok_and(|own| !own.starts_with(known))
    }

    /// Puts a complete segment into `pg_wal`, atomically and durably. The server may be running.
    pub fn put_segment(&self, timeline: Timeline, number: u64, content: &[u8]) -> Result<()> {
        let path = self.wal_dir().join(segment_name(timeline, number, content.len() as u64));
        let written = sempre_fs_util::write_durably(&path, content, 0o600);
        written.map_err(Error::io("write", path))
    }

    /// Puts the first `length` bytes of a segment into `pg_wal`, durably. An existing file is not
    /// replaced, because a walreceiver may have just connected, and may write later WAL to it.
    pub fn extend_segment(
        &self,
        timeline: Timeline,
        number: u64,
        content: &[u8],
        length: usize,
    ) -> Result<()> {
        let dir = self.wal_dir();
        let path = dir.join(segment_name(timeline, number, content.len() as u64));
        let write = || {
            if !path.exists() {
                // The server removes a file with this prefix after a crash.
                let new = dir.join("xlogtemp.sempre");
                sempre_fs_util::write_durably(&new, content, 0o600)?;
                let linked = fs::hard_link(&new, &path);
                fs::remove_file(&new)?;
                match linked {
                    Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
                    linked => return linked.and_then(|()| fs::File::open(&dir)?.sync_all()),
                }
            }
            let file = fs::File::options().write(true).open(&path)?;
            file.write_all_at(&content[..length], 0)?;
            file.sync_data()
        };
        write().map_err(Error::io("write", &path))
    }

    /// After a rewind: the first position that recovery needs and `pg_wal` does not contain.
    pub fn first_missing_wal(&self) -> Option<Lsn> {
        let segment_bytes = self.control_data().ok()?.wal_segment_bytes;
        let start = self.backup_start()?;
        let files = fs::read_dir(self.wal_dir()).ok()?.flatten();
        let present: BTreeSet<Lsn> = files
            .filter_map(|file| segment_start(file.file_name().to_str()?, segment_bytes))
            .collect();
        let mut position = Lsn(start.0 - start.0 % segment_bytes);
        while present.contains(&position) {
            position.0 += segment_bytes;
        }
        Some(position)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn segment_start_depends_on_the_segment_size() {
        let name = "000000070000000200000103";
        assert_eq!(segment_start(name, 4 << 20), "2/40C00000".parse().ok());
        for other in ["00000002.history", "000000070000000200000103.partial", "archive_status"] {
            assert_eq!(segment_start(other, 4 << 20), None, "{other}");
        }
    }
}
