//! Rejoins a former primary or a diverged standby: directly if possible, else with a rewind, else
//! with a clone. The WAL that a rewind would discard is saved first, or else the data are kept.

use super::{FENCE_TIMEOUT, POLL, PostgresJob};
use crate::catch_up::Archives;
use anyhow::{Context, Result, bail, ensure};
use sempre_engine::Outcome;
use sempre_fs_util::locked;
use sempre_guard::StopMode;
use sempre_model::{Lsn, MemberId, Timeline, command::Change};
use sempre_postgres::Divergence;
use std::time::{Duration, Instant};

/// A standby whose upstream lacks the WAL that it needs is cloned after this time without progress.
const STALL_LIMIT: Duration = Duration::from_secs(2);
/// The same for a standby with a `restore_command`, which may still supply that WAL.
const STALL_LIMIT_WITH_ARCHIVE: Duration = Duration::from_secs(60);
/// The same while a repository may have that WAL, but cannot be read.
const STALL_LIMIT_WITH_REPOSITORY: Duration = Duration::from_secs(600);

impl PostgresJob {
    pub(crate) async fn rejoin(&mut self, upstream: &MemberId) -> Result<Outcome> {
        let (generation, me) = (self.record.generation, self.instance().me.clone());
        // In a cascade the upstream is a standby, which has neither a final history nor a checkpoint.
        let primary = self.record.followed_primary().cloned().context("there is no primary")?;
        let source = self.upstream(&primary)?;
        let cluster = self.record.cluster.as_ref().context("the cluster is not initialized")?;
        // Asked first, so that a standby that runs without sempre is not shut down while the
        // primary is unreachable.
        let theirs = self.instance().history_of(&source, &cluster.secrets.admin).await?;
        let running = self.server.guard.status().borrow().postmaster.is_some();
        let own = if running {
            self.settled_position().await?
        } else {
            // A rewind would copy the missing files to below the mount point.
            self.instance().refuse_missing_tablespace()?;
            self.instance().stop_unmanaged_standby().await?;
            self.instance().end_of_wal().await?
        };
        let ours = self.instance().timeline_history(own.0)?;
        let divergence = sempre_postgres::divergence(&ours, own.1, &theirs);
        let common = match divergence {
            Divergence::At { lsn, .. } => lsn,
            Divergence::None => own.1,
        };
        if !running && !self.applied.by_hand {
            let session = self.remote(&primary).await?;
            if self.instance().differs_before(common, &ours, (&session, &theirs)).await
                == Some(true)
            {
                self.instance().set_foreign_wal(true)?;
            }
        }
        ensure!(
            !self.instance().has_foreign_wal(),
            "{me} keeps its data, because they are an old copy that ran outside sempre. Copy the \
             data directory if you need its changes, and run `sempre reinit {me}`"
        );
        let note = |text: String| Change::Note { rule: "rejoin".into(), text };
        let Divergence::At { lsn, bytes_discarded } = divergence else {
            if self.applied.by_hand {
                tracing::warn!(%upstream, "the server was promoted manually to a timeline with the primary's number; cloning it again");
                let fork = ours.ancestors.last().map_or(own.1, |(_, end)| *end);
                let saved = self.stop_and_save(own, fork).await?;
                let mut done = self.clone_data(upstream, false).await?;
                let text = format!(
                    "{me} was promoted manually, and was cloned again; its WAL from {fork} is {saved}"
                );
                done.propose.push(note(text));
                return Ok(done);
            }
            tracing::info!(%upstream, "the WAL is compatible with the primary's; rejoining without a rewind");
            let propose = match running {
                true if self.stop_at_unreadable_wal().await? => Vec::new(),
                true => self.clone_request(upstream, own.1).await?,
                false => Vec::new(),
            };
            return self.checked(propose).await;
        };
        tracing::warn!(%upstream, at = %lsn, bytes_discarded, "the WAL has diverged: rewinding");
        let saved = self.stop_and_save(own, lsn).await?;
        if self.server.replay_delay_ms(&self.record) > 0 {
            if self.instance().discard_unreplayed_wal(own.0, lsn, &theirs)? {
                let text = format!(
                    "{me}: discarded {bytes_discarded} bytes of diverged WAL from {lsn} ({saved}), and keeps its delay"
                );
                return self.checked(vec![note(text)]).await;
            }
            let text = "it has replayed diverged WAL; its delay begins again at the present";
            self.server.report_repair("rejoin", text);
        }
        if let Err(error) = self.rewind(&primary, lsn).await {
            self.keep_differing_data(&self.instance().me)?;
            tracing::warn!(%error, "the rewind failed; cloning instead");
            let text = format!(
                "{me}: {bytes_discarded} bytes of diverged WAL from {lsn} {saved}; rewinding \
                 failed ({error}), so it is cloned again (generation {generation})"
            );
            let mut done = self.clone_data(upstream, false).await?;
            done.propose.push(note(text));
            return Ok(done);
        }
        let text =
            format!("{me}: rewound to {lsn}; {bytes_discarded} bytes of diverged WAL {saved}");
        self.instance().prepare_role(true)?;
        let mut propose = vec![note(text)];
        propose.extend(self.certificate_change().await);
        self.checked(propose).await
    }

    /// Stops this running standby if it cannot read WAL that it has received. Only after a
    /// restart does the server request that WAL again. Returns whether it was stopped.
    async fn stop_at_unreadable_wal(&self) -> Result<bool> {
        let error = self.instance().unreadable_wal().filter(|_| !self.record.paused);
        let Some(error) = error else { return Ok(false) };
        let session = self.server.session().await?;
        let (state, received) = (session.replay_state().await?, session.flush_lsn().await?);
        if !state.is_some_and(|state| state.wait.is_none() && state.replayed < received) {
            return Ok(false);
        }
        tokio::time::sleep(STALL_LIMIT).await;
        if session.replay_state().await? != state {
            return Ok(false);
        }
        self.stop(StopMode::Fast).await?;
        let text = format!("its WAL is damaged ({error}); restarted it to receive that WAL again");
        self.server.report_repair("rejoin", &text);
        Ok(true)
    }

    /// The position of the running server. A standby that was suspended when it lost its upstream
    /// may still be writing that upstream's WAL, so its receiver must have stopped.
    async fn settled_position(&self) -> Result<(Timeline, Lsn)> {
        let (session, began) = (self.server.session().await?, Instant::now());
        // A primary, or a standby with an upstream, cannot be fenced.
        while let Ok(fenced) = session.fence_position().await {
            if let Some(position) = fenced {
                return Ok(position);
            }
            ensure!(began.elapsed() < FENCE_TIMEOUT, "the WAL receiver has not stopped yet");
            tokio::time::sleep(POLL).await;
        }
        Ok(session.position().await?)
    }

    /// Stops the server in its turn, and saves its WAL after `fork`. Describes the result. If that
    /// WAL cannot be saved, the error keeps the data from being replaced.
    async fn stop_and_save(&self, own: (Timeline, Lsn), fork: Lsn) -> Result<String> {
        self.wait_for_repair_turn().await;
        self.stop(StopMode::Fast).await?;
        // With an in-place restore, the operator has given up the later commits.
        let is_given_up =
            self.record.last_restore().is_some_and(|restore| own.0 < restore.timeline);
        let (instance, me) = (self.instance(), &self.instance().me);
        let saved = match is_given_up {
            true => instance.salvage_remaining(own, fork).await,
            false => instance.salvage(own, fork).await,
        };
        match saved {
            Ok(dir) => Ok(format!("saved in {}", dir.display())),
            Err(error) if is_given_up => Ok(format!("not saved: {error}")),
            Err(error) => bail!(
                "{me} keeps its data, because only it has its changes after {fork}, and they could \
                 not be saved: {error}. Remove the cause; or copy the data directory, and run \
                 `sempre reinit {me}`"
            ),
        }
    }

    /// Rewinds to the fork at `lsn`. Without all WAL from the last common checkpoint on, the result
    /// would never become consistent. A repository is no substitute: until the new timeline's first
    /// segment is there, the server would read the old one's, which continues after the fork.
    ///
    /// The source needs no scrub. A rewind overwrites only pages that changed after that checkpoint.
    /// Each has a full image in the WAL, which is either replayed or saved. A refusal would also keep
    /// this member from supplying the pages that are damaged on the source.
    async fn rewind(&self, primary: &MemberId, lsn: Lsn) -> Result<()> {
        let cluster = self.record.cluster.as_ref().context("the cluster is not initialized")?;
        self.require_wal(primary, lsn).await?;
        (self.progress)(format!("rewinding to {lsn}, after a checkpoint on {primary}"));
        self.instance().rewind(&self.upstream(primary)?, &cluster.secrets.admin).await?;
        match self.instance().first_missing_wal() {
            Some(missing) => self.require_wal(primary, missing).await,
            None => Ok(()),
        }
    }

    fn archives(&self) -> Archives {
        Archives::new(&self.server, |name| self.refuse_other_history(name).is_ok())
    }

    pub(super) async fn require_wal(&self, member: &MemberId, needed: Lsn) -> Result<()> {
        let oldest = self.remote(member).await?.oldest_wal().await?;
        ensure!(oldest <= needed, "{member} has removed the WAL at {needed}");
        Ok(())
    }

    /// Requests a clone of this running standby, if its upstream has removed the WAL after `end`.
    async fn clone_request(&self, upstream: &MemberId, end: Lsn) -> Result<Vec<Change>> {
        let oldest = self.remote(upstream).await?.oldest_wal().await?;
        if oldest <= end || self.record.paused {
            return Ok(Vec::new());
        }
        let may_be_archived =
            !self.archives().is_empty() && !self.server.catch_up.archives_lack_wal();
        let limit = match self.server.session().await?.has_restore_command().await? {
            _ if may_be_archived => STALL_LIMIT_WITH_REPOSITORY,
            true => STALL_LIMIT_WITH_ARCHIVE,
            false => STALL_LIMIT,
        };
        {
            let mut stalled = locked(&self.server.between_jobs.stalled);
            stalled.take_if(|(known, _)| *known != end);
            if stalled.get_or_insert((end, Instant::now())).1.elapsed() < limit {
                return Ok(Vec::new());
            }
            *stalled = None;
        }
        self.keep_differing_data(&self.instance().me)?;
        self.wait_for_repair_turn().await;
        if self.server.session().await?.position().await?.1 != end {
            return Ok(Vec::new());
        }
        let me = self.instance().me.clone();
        let text = format!(
            "{me} needs the WAL from {end}, but {upstream} has removed all before {oldest}; {me} is cloned again"
        );
        tracing::warn!("{text}");
        let note = Change::Note { rule: "wal-removed".into(), text };
        Ok(vec![note, Change::RequestReinit(me)])
    }

    pub(crate) async fn checked(&mut self, propose: Vec<Change>) -> Result<Outcome> {
        self.applied.by_hand = false;
        self.applied.checked_for = self.record.generation;
        self.applied.resting = false;
        self.server.dir.set_applied(&self.applied)?;
        let data = Some(self.server.inspect_data().await);
        Ok(Outcome { data, checked: true, propose, ..self.done() })
    }
}
