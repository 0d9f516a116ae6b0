//! Checks settings with a trial start on an empty data directory.

use crate::{
    Server, installation::Installation, private::Private, settings::Settings, start::WORKING_FILE,
};
use anyhow::{Result, bail};
use sempre_fs_util::{free_bytes, run_blocking};
use sempre_guard::kill_orphans;
use sempre_member::member_dir::read_json;
use std::{collections::BTreeMap, time::Duration};
use tokio::time::timeout;

/// The timeout of a trial start.
const TRIAL_TIMEOUT: Duration = Duration::from_secs(25);
/// A trial server allocates 200 MB for its journal, and the member's server ends if the disk is
/// full. With less free space than this, a restart is checked without a trial.
const TRIAL_FREE_BYTES: u64 = 1 << 30;

/// The result of a trial start.
pub enum Trial {
    Started,
    /// The server exited, with this error.
    Failed(String),
    TimedOut,
}

impl Server {
    /// Starts a server with the member's own settings and these parameters, and kills it.
    pub async fn trial(
        &self,
        own: &Settings,
        parameters: &BTreeMap<String, String>,
    ) -> Result<Trial> {
        let _private = self.private.lock().await;
        let data = self.file("trial");
        // An agent that was killed during a trial has left its server running.
        let _ = run_blocking(|| kill_orphans(&data, Duration::ZERO));
        sempre_fs_util::remove(&data)?;
        std::fs::create_dir_all(&data)?;
        let settings = self.settings(own, parameters);
        let trial = async { Private::start(self, &data, settings).await?.kill().await };
        let started = timeout(TRIAL_TIMEOUT, trial).await;
        sempre_fs_util::remove(&data)?;
        Ok(match started {
            Ok(Ok(())) => Trial::Started,
            Ok(Err(error)) => Trial::Failed(format!("{error:#}")),
            Err(_) => Trial::TimedOut,
        })
    }

    /// Fails unless the installed program starts with the cluster's parameters, or with the last
    /// ones that worked.
    pub async fn check_next_start(&self) -> Result<()> {
        run_blocking(|| Installation::in_dir(self.installation.program.parent()))?;
        let own = self.own_settings().await?;
        if free_bytes(&self.file("")).is_ok_and(|free| free < TRIAL_FREE_BYTES) {
            tracing::warn!("the disk is nearly full, so the restart is allowed without a trial");
            return Ok(());
        }
        let working: Option<BTreeMap<String, String>> =
            read_json(&self.file(WORKING_FILE)).ok().flatten();
        let mut candidates = vec![self.parameters(&self.record())];
        candidates.extend(working);
        candidates.dedup();
        let mut reason = String::new();
        for parameters in &candidates {
            match self.trial(&own, parameters).await? {
                Trial::Failed(why) => reason = why,
                Trial::Started | Trial::TimedOut => return Ok(()),
            }
        }
        bail!("MongoDB does not start with its configuration: {reason}")
    }
}
