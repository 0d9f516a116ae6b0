//! Saves the diverged WAL that a rewind or a clone would discard.

use crate::{
    Error, Instance, Result, files,
    replication::{retained::segment_start, wal::segment_name},
};
use sempre_model::ids::{Lsn, Timeline};
use std::{fs, path::PathBuf};

/// The free space that must remain for the database after saving.
const SPARE_BYTES: u64 = 32 << 20;
/// The extension of a directory while it is written.
const UNFINISHED: &str = "unfinished";

impl Instance {
    /// Copies the WAL from the fork point `from` to `end` (see [`Instance::end_of_wal`]) into
    /// `salvage_dir/<time>-<timeline>-<position>/`, with the history files and a README. Returns
    /// the directory. Fails if a part of that WAL is gone.
    pub async fn salvage(&self, end: (Timeline, Lsn), from: Lsn) -> Result<PathBuf> {
        let (history, bytes) =
            (self.timeline_history(end.0)?, self.control_data()?.wal_segment_bytes);
        let begins = history.begins();
        for segment in from.0 / bytes..end.1.0.div_ceil(bytes) {
            // A timeline's first segment repeats the older timeline's part of it.
            let owner =
                begins.iter().find(|(_, begin)| begin.0 / bytes <= segment && *begin < end.1);
            let name = segment_name(owner.map_or(end.0, |(timeline, _)| *timeline), segment, bytes);
            if !self.wal_dir().join(&name).exists() {
                let why = format!("the server has already removed the segment {name}");
                return Err(self.cannot("save the diverged WAL of", why));
            }
        }
        self.salvage_remaining(end, from).await
    }

    /// Like [`Self::salvage`], for whatever is left of that WAL.
    pub async fn salvage_remaining(&self, end: (Timeline, Lsn), from: Lsn) -> Result<PathBuf> {
        let (timeline, to) = end;
        let this = self.clone();
        let task = tokio::task::spawn_blocking(move || this.salvage_blocking(timeline, from, to));
        task.await.map_err(|e| Error::format("WAL", e))?
    }

    fn salvage_blocking(&self, timeline: Timeline, from: Lsn, to: Lsn) -> Result<PathBuf> {
        let control = self.control_data()?;
        let bytes = control.wal_segment_bytes;
        let wal_dir = self.wal_dir();
        files::private_dir(&self.layout.salvage_dir)?;
        let suffix = format!("-{}-{:X}_{:08X}", timeline, from.0 >> 32, from.0 as u32);
        let saved = fs::read_dir(&self.layout.salvage_dir).into_iter().flatten().flatten();
        for path in saved.map(|entry| entry.path()) {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            let note = || fs::read_to_string(path.join("README.txt")).unwrap_or_default();
            if name.ends_with(&format!(".{UNFINISHED}")) {
                files::remove_tree(&path)?;
            } else if name.ends_with(&suffix) && note().contains(&format!("\nto: {to}\n")) {
                // A rejoin that fails later is repeated.
                return Ok(path);
            }
        }

        let last = to.0.saturating_sub(1).max(from.0) / bytes;
        // Only an older timeline may have the complete segment of the fork point, so each segment
        // is taken from every timeline.
        let mut segments = Vec::new();
        let mut histories = Vec::new();
        for entry in fs::read_dir(&wal_dir).map_err(Error::io("read", &wal_dir))?.flatten() {
            let name = entry.file_name().to_string_lossy().into_owned();
            if name.ends_with(".history") {
                histories.push(name);
            } else if is_segment(&name, timeline, from.0 / bytes, last, bytes) {
                segments.push(name);
            }
        }
        segments.sort();
        let needed = segments.len() as u64 * bytes + SPARE_BYTES;
        let salvage_dir = &self.layout.salvage_dir;
        let free = sempre_fs_util::free_bytes(salvage_dir);
        let free = free.map_err(Error::io("inspect", salvage_dir))?;
        if free < needed {
            let why = format!(
                "{} has {free} bytes free, and {needed} are needed; free some disk space",
                self.layout.salvage_dir.display()
            );
            return Err(self.cannot("save the diverged WAL of", why));
        }
        let stamp = jiff::Timestamp::now().strftime("%Y%m%dT%H%M%SZ").to_string();
        let target = self.layout.salvage_dir.join(stamp + &suffix);
        let work = target.with_added_extension(UNFINISHED);
        files::private_dir(&work)?;
        for name in segments.iter().chain(&histories) {
            let copy = work.join(name);
            fs::copy(wal_dir.join(name), &copy)
                .and_then(|_| fs::File::open(&copy)?.sync_all())
                .map_err(Error::io("save the WAL as", &copy))?;
        }
        let note = format!(
            "WAL of member {} that the present primary does not have, saved before it was discarded.\n\
             timeline: {timeline}\nfrom: {from} (where it parts from the primary's)\nto: {to}\nbytes: {}\n\
             segments: {}\nsystem identifier: {}\nPostgreSQL: {}\n\n\
             Look at it with: pg_waldump --path=. --timeline={timeline} --start={from}\n",
            self.me,
            to.bytes_since(from),
            segments.join(" "),
            control.system_identifier,
            self.installation.major,
        );
        files::write_atomically(&work.join("README.txt"), &note)?;
        fs::rename(&work, &target).map_err(Error::io("complete", &target))?;
        files::sync_dir(&self.layout.salvage_dir)?;
        Ok(target)
    }
}

/// Whether a file is a WAL segment in the range.
fn is_segment(name: &str, timeline: Timeline, first: u64, last: u64, bytes: u64) -> bool {
    let tli = name.get(..8).and_then(|hex| u32::from_str_radix(hex, 16).ok()).map(Timeline);
    let (Some(tli), Some(start)) = (tli, segment_start(name, bytes)) else { return false };
    let segment = start.0 / bytes;
    name == segment_name(tli, segment, bytes)
        && tli <= timeline
        && (first..=last).contains(&segment)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_segments_of_the_range_are_taken() {
        let takes = |name: &str| is_segment(name, Timeline(2), 3, 5, 16 << 20);
        assert!(takes("000000020000000000000003"));
        assert!(takes("000000010000000000000005"));
        for other in [
            "000000020000000000000002",
            "000000020000000000000006",
            "000000030000000000000004",
            "000000020000000000000004.partial",
            "00000002.history",
            "archive_status",
        ] {
            assert!(!takes(other), "{other}");
        }
    }
}
