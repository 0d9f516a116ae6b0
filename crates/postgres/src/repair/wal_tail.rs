//! Discards diverged WAL that a standby has received but not replayed. Unlike a rewind, this does
//! not move the data forward, so a delayed standby keeps its delay.

use crate::{Error, History, Instance, Result, files, replication::wal::segment_name};
use sempre_model::ids::{Lsn, Timeline};
use std::{fs, os::unix::fs::FileExt};

impl Instance {
    /// Ends the WAL of `timeline` where the primary's history leaves it. The server must be stopped.
    /// Returns false and changes nothing if the data may contain later changes.
    pub fn discard_unreplayed_wal(
        &self,
        timeline: Timeline,
        fork: Lsn,
        theirs: &History,
    ) -> Result<bool> {
        self.refuse_running("discard the WAL of")?;
        let control = self.control_data()?;
        if theirs.end_of(timeline) != Some(fork)
            || !control.state.is_standby()
            || control.min_recovery_lsn > fork
            || control.checkpoint_lsn >= fork
            || self.layout.data_dir.join("backup_label").exists()
        {
            return Ok(false);
        }
        let (dir, bytes) = (self.wal_dir(), control.wal_segment_bytes);
        let last = segment_name(timeline, fork.0 / bytes, bytes);
        // The fork is moved last, so that an interruption leaves WAL that still counts as diverged.
        for entry in fs::read_dir(&dir).map_err(Error::io("read", &dir))? {
            let name = entry.map_err(Error::io("read", &dir))?.file_name();
            let name = name.to_string_lossy();
            if name.len() == last.len() && name.starts_with(&last[..8]) && *name > *last {
                files::remove_file(&dir.join(&*name))?;
            }
        }
        files::sync_dir(&dir)?;
        let (path, offset) = (dir.join(last), fork.0 % bytes);
        let file = fs::File::options().write(true).open(&path).map_err(Error::io("open", &path))?;
        let zeros = vec![0; (bytes - offset) as usize];
        let write = || file.write_all_at(&zeros, offset).and_then(|()| file.sync_all());
        sempre_fs_util::run_blocking(write).map_err(Error::io("write", &path))?;
        Ok(true)
    }
}
