//! A member's part in a major upgrade: the check, the steps, and the work that follows.

use crate::{PostgresJob, PostgresServer, server::encryption_of};
use anyhow::{Result, ensure};
use bytes::Bytes;
use sempre_consensus::Consensus;
use sempre_decide::major_upgrade::UpgradeStep;
use sempre_engine::{
    Outcome,
    peer_call::{read, write},
    upgrade::{CHECK, CheckRequest, Checked},
};
use sempre_guard::StopMode;
use sempre_member::clock;
use sempre_model::{
    Command, Generation,
    command::Change,
    major_upgrade::{Conversion, MajorUpgrade, UpgradeChange},
};
use sempre_net::RpcError;
use sempre_postgres::{Installation, Session, Settings, upgrade::Upgrade};
use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::{Duration, Instant},
};
use tokio::time::sleep;

/// The peer call that reads a part of the primary's package.
pub(crate) const PACKAGE: &str = "upgrade/package";
/// The timeout for one part.
const PART_TIMEOUT: Duration = Duration::from_secs(10);
/// The delay after a part that did not arrive.
const PART_RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// The interval at which work after an upgrade is looked for.
const FINISH_INTERVAL: Duration = Duration::from_secs(1);
/// The delay after a failure of that work.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);
/// A prepared upgrade that has not begun within this time is discarded.
const PREPARED_FOR: Duration = Duration::from_secs(600);
/// The interval at which a standby's replay is checked. The leader limits the wait.
const REPLAY_POLL: Duration = Duration::from_millis(10);
/// A delayed standby has caught up if it replays what it has received within this time.
const CAUGHT_UP_WITHIN: Duration = Duration::from_secs(1);

impl PostgresServer {
    /// The upgrade, for actions that run no new binary.
    fn upgrade_files(&self) -> Upgrade {
        Upgrade::new(&self.instance, self.instance.installation.clone())
    }

    fn is_upgrading(&self) -> bool {
        self.record().upgrades.running().is_some() || self.dir.applied().conversion.is_some()
    }

    pub(crate) fn is_skipping_delay(&self) -> bool {
        self.skips_delay.load(Relaxed)
    }

    /// Has a delayed standby replay its WAL, until it is no more than a moment behind.
    async fn skip_delay(&self, session: &Session) -> Result<()> {
        self.skips_delay.store(true, Relaxed);
        self.instance.suspend_apply_delay(true)?;
        loop {
            let (received, began) = (session.observe().await?.lsn, Instant::now());
            while session.replay_state().await?.is_some_and(|state| state.lags(received)) {
                sleep(REPLAY_POLL).await;
            }
            if began.elapsed() < CAUGHT_UP_WITHIN {
                return Ok(());
            }
        }
    }

    fn upgrade_settings(&self) -> Settings {
        let record = self.record();
        Settings {
            parameters: record.parameters.clone(),
            hba: record.hba.clone(),
            data_members: record.data_members_of_all_sites().count(),
            encryption: encryption_of(&record, self.own_certificate()),
            ..Settings::primary()
        }
    }

    /// Answers the peer calls of an upgrade.
    pub(crate) async fn upgrade_call(
        &self,
        method: &str,
        body: &[u8],
    ) -> Option<Result<Bytes, RpcError>> {
        match method {
            CHECK => Some(match read(body) {
                Ok(request) => write(&self.check_upgrade(request).await.map_err(|e| e.to_string())),
                Err(error) => Err(error),
            }),
            PACKAGE => Some(read(body).and_then(|offset| {
                let part = self.upgrade_files().read_package(offset);
                part.map(Bytes::from).map_err(|error| RpcError::Failed(error.to_string()))
            })),
            _ => None,
        }
    }

    async fn check_upgrade(&self, request: CheckRequest) -> Result<Checked> {
        let step = |step: &'static str| {
            self.upgrade_step.send_replace(step);
        };
        step("waiting for another check");
        let mut prepared = self.upgrade_work.lock().await;
        step("trying the new version");
        ensure!(!self.is_upgrading(), "an upgrade is in progress");
        *prepared = None;
        let new = Installation::at(&request.bin_dir)?;
        let new = new.tested_or(self.config.postgres.allow_untested_version)?;
        let (major, upgrade) = (new.major, Upgrade::new(&self.instance, new));
        upgrade.discard().await?;
        let session = self.session().await?;
        let (facts, is_primary) = (upgrade.facts(&session).await?, session.is_primary().await?);
        let warning = self.instance.lock_table_warning(major, &self.record().parameters);
        let (release, warnings) = (upgrade.release().await?, Vec::from_iter(warning));
        let mut checked = Checked { major, release, rehearsal_ms: None, warnings };
        if request.prepare {
            if is_primary {
                upgrade.prepare(&facts).await?;
            } else if self.replay_delay_ms(&self.record()) > 0 {
                step("replaying the delayed WAL");
                self.skip_delay(&session).await?;
            }
            // The shutdown then has little to write.
            step("running a checkpoint");
            session.checkpoint().await?;
            *prepared = Some((Instant::now(), self.record().generation));
            return Ok(checked);
        }
        drop(session);
        let (settings, password) = (self.upgrade_settings(), self.secrets()?.admin);
        upgrade.check(&facts, &settings, &password).await?;
        if is_primary {
            let took = upgrade.rehearse(&facts, &settings, &password, step).await?;
            checked.rehearsal_ms = u64::try_from(took.as_millis()).ok();
        }
        upgrade.discard().await?;
        Ok(checked)
    }

    /// Removes the remains of upgrades and checks, and refreshes the statistics after an upgrade.
    pub(crate) async fn finish_upgrades(self: Arc<Self>, consensus: Arc<dyn Consensus>) {
        loop {
            sleep(FINISH_INTERVAL).await;
            if let Err(error) = self.finish_upgrade(&*consensus).await {
                tracing::warn!(%error, "could not finish the work after an upgrade; retrying");
                sleep(RETRY_INTERVAL).await;
            }
        }
    }

    async fn finish_upgrade(&self, consensus: &dyn Consensus) -> Result<()> {
        let (record, files) = (self.record(), self.upgrade_files());
        if !record.is_settled() {
            return Ok(());
        }
        let mut discarded = Ok(());
        let is_outdated = |(at, generation): (Instant, Generation)| {
            at.elapsed() > PREPARED_FOR || generation != record.generation
        };
        if let Ok(prepared) = self.upgrade_work.try_lock()
            && prepared.is_none_or(is_outdated)
            && !self.is_upgrading()
        {
            self.skips_delay.store(false, Relaxed);
            if files.has_work() {
                discarded = files.discard().await;
            }
        }
        if record.upgrades.needs_statistics && record.may_hold_lease(&self.config.name) {
            self.instance.analyze_all(&self.secrets()?.admin).await?;
            let change = Change::Upgrade(UpgradeChange::Analyzed);
            consensus.propose(Command { at_unix_ms: clock::now_unix_ms(), change }).await?;
        }
        Ok(discarded?)
    }
}

impl PostgresJob {
    pub(crate) async fn upgrade(&mut self, step: &UpgradeStep) -> Result<Outcome> {
        let server = self.server.clone();
        let mut prepared = server.upgrade_work.lock().await;
        let was_prepared = prepared.take().is_some();
        let is_ready = self.applied.conversion.as_ref().is_some_and(|c| c.ready_unix_ms.is_some());
        let conversion = match step {
            UpgradeStep::Convert(upgrade) => {
                let version = upgrade.version;
                let mut own = Conversion { version, ready_unix_ms: None, failure: None };
                match self.convert(upgrade, &own, was_prepared).await {
                    Ok(()) => own.ready_unix_ms = Some(clock::now_unix_ms()),
                    Err(error) => own.failure = Some(error.to_string()),
                }
                return self.update(|applied| applied.conversion = Some(own));
            }
            UpgradeStep::Install if is_ready => {
                sempre_fs_util::run_blocking(|| server.upgrade_files().install())
            }
            // A restarted agent acted on an outdated cluster state. It had installed the data before.
            UpgradeStep::Install => Ok(()),
            UpgradeStep::Undo if server.is_running() => Ok(()),
            UpgradeStep::Undo => server.upgrade_files().undo().await,
        };
        conversion?;
        server.skips_delay.store(false, Relaxed);
        let done = self.update(|applied| applied.conversion = None)?;
        Ok(Outcome { data: Some(server.inspect_data().await), ..done })
    }

    async fn convert(
        &mut self,
        order: &MajorUpgrade,
        own: &Conversion,
        was_prepared: bool,
    ) -> Result<()> {
        ensure!(self.applied.conversion.is_none(), "the agent restarted");
        self.update(|applied| applied.conversion = Some(own.clone()))?;
        let upgrade = Upgrade::new(self.instance(), Installation::at(&order.bin_dir)?);
        if order.primary == self.instance().me {
            ensure!(
                was_prepared,
                "the agent restarted, or another check discarded the preparation"
            );
            return Ok(upgrade.convert(&self.server.upgrade_settings(), order.timeline()).await?);
        }
        let (mut package, mut offset) = (upgrade.receive_package().await?, 0);
        loop {
            let call =
                self.server.peers.call(&order.primary, PACKAGE, write(&offset)?, PART_TIMEOUT);
            let part = match call.await {
                // The leader aborts the upgrade if the primary stays unreachable.
                Err(error) if error.answered().is_none() => {
                    sleep(PART_RETRY_INTERVAL).await;
                    continue;
                }
                part => part?,
            };
            if part.is_empty() {
                break;
            }
            package.append(&part)?;
            offset += part.len();
        }
        let (session, end) = (self.server.session().await?, package.old_checkpoint()?);
        let since = tokio::time::Instant::now();
        while let own = session.observe().await?
            && own.replay_lsn <= end
        {
            let can_reach_end = own.lsn > end || own.streaming_from.is_some();
            ensure!(can_reach_end, "it has not received the primary's last WAL");
            if let Some(state) = session.replay_state().await? {
                self.server.unblock_replay(&session, state, since).await?;
            }
            sleep(REPLAY_POLL).await;
        }
        drop(session);
        self.stop(StopMode::Fast).await?;
        Ok(upgrade.unpack(package)?)
    }
}
