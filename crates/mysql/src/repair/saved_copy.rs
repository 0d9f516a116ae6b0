//! Copies the data directory before a clone replaces changes that no binary log has.

use crate::{Error, History, Instance, Result, server::instance::finish};
use sempre_fs_util::{LOST_AND_FOUND, RESERVE, log_tail, remove, space_missing_for_copy};
use std::{
    fs,
    path::PathBuf,
    time::{SystemTime, UNIX_EPOCH},
};
use tokio::process::Command;

/// The part of the server log that is searched for the cause of an eviction.
const LOG_TAIL_BYTES: u64 = 256 << 10;
/// The number of saved copies at which automatic clones end. Some conflicts recur after each clone.
const COPIES_MAX: usize = 2;
/// Galera's messages on a member that could not apply a transaction, and on one that alone could.
const EVICTED: [&str; 2] = ["Inconsistency detected", "is inconsistent with group"];
const PREFIX: &str = "data-";

/// Whether a failure to apply a transaction was caused by a full disk, and not by the data.
pub fn is_disk_full(failure: &str) -> bool {
    ["' is full", "No space left"].iter().any(|text| failure.contains(text))
}

impl Instance {
    /// Whether Galera evicted this server because its data differ from those of the group.
    pub fn was_found_inconsistent(&self) -> bool {
        self.log_of_eviction().is_some_and(|log| !is_disk_full(&log))
    }

    /// The log of the server's last run, if Galera evicted it after an applier error.
    pub(crate) fn log_of_eviction(&self) -> Option<String> {
        let log = log_tail(&self.layout.log_file, LOG_TAIL_BYTES).unwrap_or_default();
        let log = String::from_utf8_lossy(&log);
        let last_run = log.rsplit("ready for connections").next().unwrap_or_default();
        EVICTED.iter().any(|text| last_run.contains(text)).then(|| last_run.to_owned())
    }

    /// The name for a copy of the present data, whose history is `own`. A repeated attempt gets the
    /// same name only if the directory and the position are known to be the same.
    pub fn copy_name(&self, own: Option<&History>) -> String {
        let created = fs::metadata(self.layout.data_dir.join("mysql")).and_then(|m| m.created());
        let ms = |at: SystemTime| at.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
        match own.zip(created.ok()) {
            Some((own, created)) => format!("{PREFIX}{}-until-{}", ms(created), own.count()),
            None => format!("{PREFIX}{}", ms(SystemTime::now())),
        }
    }

    /// Fails unless there is room for [`Instance::save_copy`].
    pub fn require_space_for_copy(&self, name: &str) -> Result<()> {
        let (data, salvage) = (&self.layout.data_dir, &self.layout.salvage_dir);
        let partial = self.partial_copy();
        remove(&partial).map_err(Error::io("remove", &partial))?;
        if salvage.join(name).exists() {
            return Ok(());
        }
        let entries = fs::read_dir(salvage).map_err(Error::io("read", salvage))?.flatten();
        let copies = entries.filter(|e| e.file_name().to_string_lossy().starts_with(PREFIX));
        if copies.count() >= COPIES_MAX {
            return Err(Error::InvalidState(format!(
                "{} already has {COPIES_MAX} saved copies; remove the cause of the repeated \
                 clones, such as a MEMORY table, and then delete a copy",
                salvage.display()
            )));
        }
        let missing = space_missing_for_copy(data, salvage).map_err(Error::io("read", salvage))?;
        if missing == 0 {
            return Ok(());
        }
        let (salvage, megabytes) = (salvage.display(), missing.div_ceil(1 << 20));
        Err(Error::InvalidState(format!("{salvage} needs {megabytes} MB more free space")))
    }

    /// Copies the data directory of the stopped server, unless a copy with this name exists.
    pub async fn save_copy(&self, name: &str) -> Result<PathBuf> {
        let (data, salvage) = (&self.layout.data_dir, &self.layout.salvage_dir);
        let (partial, saved) = (self.partial_copy(), salvage.join(name));
        if saved.exists() {
            return Ok(saved);
        }
        self.require_space_for_copy(name)?;
        fs::create_dir(&partial).map_err(Error::io("create", &partial))?;
        // Unlike a thread, a program ends when a failover cancels the job.
        let mut copy = Command::new("cp");
        copy.args(["-RL", "--"]);
        for entry in fs::read_dir(data).map_err(Error::io("read", data))? {
            let entry = entry.map_err(Error::io("read", data))?;
            let is_data = entry.file_name() != LOST_AND_FOUND && entry.file_name() != RESERVE;
            copy.args(is_data.then(|| entry.path()));
        }
        copy.arg(&partial);
        finish("cp", copy).await?;
        let mut sync = Command::new("sync");
        sync.arg("-f").arg(&partial);
        finish("sync", sync).await?;
        fs::rename(&partial, &saved).map_err(Error::io("rename", &partial))?;
        sempre_fs_util::sync(salvage).map_err(Error::io("sync", salvage))?;
        Ok(saved)
    }

    fn partial_copy(&self) -> PathBuf {
        self.layout.salvage_dir.join("data.partial")
    }
}
