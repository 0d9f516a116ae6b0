//! Executes jobs and steps on PostgreSQL.

mod archive_wait;
mod bootstrap;
mod clone;
mod configure;
mod drain;
mod fallback;
mod horizons;
mod in_place;
mod last_commits;
pub(crate) mod listeners;
mod recover;
mod rejoin;
mod replay;
mod seed;

pub use fallback::Fallback;

use crate::{PostgresServer, server::upstream};
use anyhow::{Context, Result, bail};
use sempre_decide::member::Step;
use sempre_engine::{GUARD_TIMEOUT, Job, JobContext, Outcome};
use sempre_fs_util::while_progressing;
use sempre_guard::StopMode;
use sempre_member::Applied;
use sempre_model::{
    Generation, Lsn, MemberId, SyncSet, Timeline,
    backup::archiver_of,
    cluster_state::{Cause, Fenced, Phase},
    command::Change,
};
use sempre_postgres::{Instance, ServerRole, Session, Upstream};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};
use std::{
    ops::{Deref, DerefMut},
    sync::Arc,
};
use tokio::time::{Instant, sleep};

/// The polling interval for short waits.
pub(crate) const POLL: Duration = Duration::from_millis(10);
/// The timeout for the WAL receiver to exit after a reload. The step is retried after it.
const FENCE_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout for the server to load a changed `pg_hba.conf`. The file is checked for errors after
/// it.
const HBA_LOAD_TIMEOUT: Duration = Duration::from_secs(3);
/// A promotion fails if the server makes no progress for this long. It first replays all its WAL.
const PROMOTE_TIMEOUT: Duration = Duration::from_secs(60);
/// The delay of the checkpoint after a planned promotion.
const CHECKPOINT_AFTER: Duration = Duration::from_millis(500);

/// One job on PostgreSQL. It dereferences to the context that all engines share.
pub struct PostgresJob {
    pub server: Arc<PostgresServer>,
    pub context: JobContext,
}

impl Deref for PostgresJob {
    type Target = JobContext;

    fn deref(&self) -> &JobContext {
        &self.context
    }
}

impl DerefMut for PostgresJob {
    fn deref_mut(&mut self) -> &mut JobContext {
        &mut self.context
    }
}

impl PostgresJob {
    pub fn instance(&self) -> &Instance {
        &self.server.instance
    }

    /// How to connect to another member's server.
    pub fn upstream(&self, member: &MemberId) -> Result<Upstream> {
        upstream(&self.record, member, self.hosts.get(member).cloned())
    }

    pub(crate) async fn execute(mut self, job: &Job) -> Result<Outcome> {
        self.server.follow_version();
        match job {
            Job::Step(step) => {
                self.server.note_overrides();
                let server = self.server.clone();
                let _no_wal_is_added = server.catch_up.pause().await;
                self.step(step).await
            }
            Job::Bootstrap => self.bootstrap().await,
            Job::ReadFence => self.fence().await,
            Job::SampleRecovered => {
                let session = self.server.session().await?;
                self.applied.recovered = Some(session.flush_lsn().await?);
                // The server runs as a primary again, and its control file says so.
                self.applied.resting = false;
                // The configuration was in effect before the server answered.
                self.applied.sync_since = self.applied.sync_since.or(self.applied.recovered);
                self.server.dir.set_applied(&self.applied)?;
                Ok(self.done())
            }
            Job::SampleSync => {
                let session = self.server.session().await?;
                self.applied.sync_since = Some(session.flush_lsn().await?);
                self.server.dir.set_applied(&self.applied)?;
                Ok(self.done())
            }
            Job::Housekeeping { positions } => self.housekeeping(positions).await,
            Job::Inspect => bail!("`inspect` is not a job of the engine"),
            Job::DisconnectStandby { member, address } => {
                let session = self.server.session().await?;
                session.terminate_walsender(member, Some(address)).await?;
                Ok(Outcome::default())
            }
        }
    }

    async fn step(&mut self, step: &Step) -> Result<Outcome> {
        match step {
            Step::Fence { .. } | Step::ReadLogEnd => bail!("the step is not a job of the engine"),
            Step::StartPrimary { generation, sync } => {
                self.start_primary(*generation, sync.clone()).await
            }
            Step::StartStandby { upstream } => {
                // The rule table chooses this step only for a compatible WAL history.
                self.applied.resting = false;
                self.start_standby(upstream.clone()).await
            }
            Step::Follow { upstream } => self.follow(upstream.clone()).await,
            Step::Promote { generation, sync } => self.promote(*generation, sync.clone()).await,
            Step::SetSync { sync } => {
                self.forget_sync_since()?;
                let next = Applied { sync: sync.clone(), ..self.applied.clone() };
                self.reconfigure(ServerRole::Primary, next).await
            }
            Step::Admit(admitted) => {
                let next = Applied { admitted: *admitted, ..self.applied.clone() };
                let done = self.reconfigure(ServerRole::Primary, next).await?;
                let hba_error = self.wait_for_hba(*admitted).await?;
                Ok(Outcome { hba_error, ..done })
            }
            Step::Reload => self.rewrite().await,
            Step::Checkpoint => {
                let session = self.server.spare_session().await?;
                self.wait_for_archivers(&session).await?;
                if self.applied.sync.k > 0 && self.record.data_members().count() > 2 {
                    // The first commits of the next primary will wait for one of the other
                    // standbys.
                    session.switch_filled_segment().await?;
                }
                session.checkpoint().await?;
                listeners::load_catalogs(&session).await;
                self.server.keep_spare(session);
                Ok(Outcome { hand_over_ready: true, ..Outcome::default() })
            }
            Step::HandOver => self.demote().await,
            Step::Rejoin { upstream } => self.rejoin(upstream).await,
            Step::Clone { from, discard } => self.clone_data(from, *discard).await,
            Step::Fill { repository, from, discard } => self.seed(repository, from, *discard).await,
            Step::TakeArchived { repository, timeline, lsn } => {
                self.fetch_archived_wal(repository, (*timeline, *lsn)).await
            }
            Step::Recover { repository, timeline, .. } => self.recover(repository, *timeline).await,
            Step::RestoreInPlace(order) => self.restore_in_place(order).await,
            Step::Upgrade(step) => self.upgrade(step).await,
            Step::Restart => {
                if let Ok(session) = self.server.session().await {
                    clone::disconnect_clones(&session).await;
                }
                self.restart().await
            }
            Step::Group(_) | Step::ReplicaSet(_) | Step::Ndb(_) => {
                bail!("PostgreSQL supports only standbys")
            }
            Step::Rest => self.start_read_only().await,
            Step::EndRest => {
                self.applied.checked_for = Generation(0);
                self.applied.by_hand = !self.applied.resting;
                self.server.dir.set_applied(&self.applied)?;
                self.stop(StopMode::Fast).await?;
                Ok(Outcome { data: Some(self.server.inspect_data().await), ..self.done() })
            }
        }
    }

    async fn start_primary(&mut self, generation: Generation, sync: SyncSet) -> Result<Outcome> {
        let lease = self.lease_for(generation)?;
        self.instance().set_foreign_wal(false)?;
        self.instance().prepare_role(false)?;
        let next = self.as_primary(generation, sync);
        self.configure(ServerRole::Primary, next).await?;
        self.start(Some(lease)).await?;
        Ok(self.done())
    }

    async fn start_standby(&mut self, upstream: Option<MemberId>) -> Result<Outcome> {
        // A failover interrupts a requested clone, and reads the position of the old data.
        if !self.record.reinits.contains_key(&self.instance().me) {
            self.instance().remove_partial_clone()?;
        }
        self.instance().signal_role(true)?;
        let next = Applied {
            checked_for: self.checked_if(&upstream),
            upstream,
            sync: SyncSet::default(),
            admitted: false,
            recovered: None,
            ..self.applied.clone()
        };
        self.configure(ServerRole::Standby, next).await?;
        self.copy_logical_slots(self.applied.upstream.as_ref()).await;
        self.start(None).await?;
        Ok(self.done())
    }

    /// The generation for which the history is checked. The rule table assigns an upstream only to
    /// a compatible WAL history.
    fn checked_if(&self, upstream: &Option<MemberId>) -> Generation {
        match upstream {
            Some(_) => self.record.generation,
            None => self.applied.checked_for,
        }
    }

    /// Starts a former primary read-only, as a standby without an upstream. Its data directory then
    /// looks like a standby's, so the former role is recorded first.
    async fn start_read_only(&mut self) -> Result<Outcome> {
        self.applied.resting = true;
        self.server.dir.set_applied(&self.applied)?;
        tracing::warn!("no majority is reachable; the database is read-only until one is");
        self.start_standby(None).await
    }

    async fn follow(&mut self, upstream: Option<MemberId>) -> Result<Outcome> {
        let checked_for = self.checked_if(&upstream);
        let next = Applied { checked_for, upstream, ..self.applied.clone() };
        if next.upstream.is_some() {
            // Recorded first: a standby that may receive WAL must never count as fenced.
            self.configure(ServerRole::Standby, next).await?;
            self.reload().await?;
            return Ok(self.done());
        }
        let noted = self.reconfigure(ServerRole::Standby, next).await?;
        match self.fence().await {
            Ok(done) => Ok(Outcome { applied: noted.applied, ..done }),
            // The configuration is in effect. A later job reads the position.
            Err(error) => {
                tracing::warn!(
                    error = format!("{error:#}"),
                    "could not read the fenced position yet"
                );
                Ok(noted)
            }
        }
    }

    /// Reads the position of a standby after its WAL receiver has stopped.
    pub(crate) async fn read_fence(&mut self) -> Result<Outcome> {
        let generation = self.record.generation;
        let session = self.server.spare_session().await?;
        let deadline = Instant::now() + FENCE_TIMEOUT;
        loop {
            if let Some((timeline, lsn)) = session.fence_position().await? {
                let member = self.instance().me.clone();
                let ancestors = self.instance().timeline_history(timeline)?.ancestors;
                let fenced =
                    Fenced { member, generation, timeline, lsn, ancestors, apply_failed: false };
                if session.replay_state().await?.is_some_and(|state| state.lags(lsn)) {
                    tokio::spawn(self.server.clone().replay_to(lsn));
                } else if let Phase::Fencing { target, .. } = &self.record.phase
                    && target.as_ref().is_none_or(|target| *target == fenced.member)
                {
                    self.server.read_sequences_ahead(generation);
                }
                self.server.keep_spare(session);
                return Ok(Outcome { fenced: Some(fenced), ..Outcome::default() });
            }
            if Instant::now() >= deadline {
                bail!("the WAL receiver did not stop within {} s", FENCE_TIMEOUT.as_secs());
            }
            sleep(POLL / 4).await;
        }
    }

    async fn promote(&mut self, generation: Generation, sync: SyncSet) -> Result<Outcome> {
        let lease = self.lease_for(generation)?;
        let mut reading = self.server.sequence_reading(generation)?;
        let planned =
            matches!(self.record.phase, Phase::Promoting { cause: Cause::Switchover, .. });
        // The guard enforces the lease before the database can accept a write.
        self.server.guard.arm(lease, GUARD_TIMEOUT).await?;
        let next = self.as_primary(generation, sync);
        self.configure(ServerRole::Primary, next).await?;
        self.reload().await?;
        self.instance().set_foreign_wal(false)?;
        // Two promotions must never give the same number to different timelines.
        self.instance().reserve_timelines(Timeline(u32::try_from(generation.0)?))?;
        let session = self.server.spare_session().await?;
        // A switchover rarely leaves a transaction to replay, so it does not wait for the reading.
        let mut sequences = if planned { None } else { (&mut reading).await.ok() };
        self.read_open_transactions(&session).await;
        let (pid, promoted) = (self.server.server_pid(), self.server.promote_unblocked(&session));
        let promoted = while_progressing(pid, PROMOTE_TIMEOUT, promoted).await;
        promoted.context("the promotion made no progress")??;
        reading.abort();
        if planned {
            sequences = reading.await.ok();
        }
        self.server.sequences.send_replace(sequences.unwrap_or_default().if_final(&session).await);
        self.applied.recovered = Some(session.flush_lsn().await?);
        self.applied.promoted = true;
        // The configuration was loaded before the promotion, so it applied to every commit.
        self.applied.sync_since = self.applied.recovered;
        self.server.dir.set_applied(&self.applied)?;
        let propose = self.check_promoted_slots(&session).await;
        if planned {
            listeners::wait_until_listening(&session).await;
        }
        // pg_rewind reads the timeline from the control file, which only a checkpoint updates. No
        // member is rewound after a switchover, so the waiting clients go first.
        let checkpoint = self.server.clone();
        tokio::spawn(async move {
            if planned {
                sleep(CHECKPOINT_AFTER).await;
            }
            if let Ok(session) = checkpoint.session().await
                && let Err(error) = session.checkpoint().await
            {
                tracing::warn!(%error, "could not run a checkpoint after the promotion");
            }
        });
        // With this observation, the control loop chooses the next step without waiting for a poll.
        let observed = session.observe().await.ok();
        Ok(Outcome { propose, observed, ..self.done() })
    }

    /// Reads what the confirmation of a replay needs from a standby that is about to be promoted.
    async fn read_open_transactions(&self, session: &Session) {
        let Phase::Promoting { fenced, .. } = &self.record.phase else { return };
        let own = fenced.iter().find(|it| it.member == self.instance().me);
        let Some(own) = own.filter(|_| self.record.keeps_all_commits()) else { return };
        match session.open_transactions(own.lsn).await {
            Ok(Some(open)) => {
                let read = (self.record.generation, Arc::new(open));
                self.server.open_transactions.send_replace(Some(read));
            }
            Ok(None) => tracing::info!("WAL replay is held up, so no write can be replayed"),
            Err(error) => tracing::warn!(%error, "could not read the open transactions"),
        }
    }

    /// Writes and reloads the configuration. It needs no connection, so it can undo a setting that
    /// prevents logins.
    async fn rewrite(&mut self) -> Result<Outcome> {
        let role = match self.instance().is_standby_prepared() {
            true => ServerRole::Standby,
            false => ServerRole::Primary,
        };
        let is_new_primary = matches!(role, ServerRole::Primary)
            && matches!(self.record.phase, Phase::Promoting { .. });
        let next = self.applied.clone();
        self.configure(role, next).await?;
        self.reload().await?;
        let (others, names) = (self.others(), self.record.replica_names());
        let session = match self.server.session().await {
            // Standbys need their slots to confirm a new primary, and housekeeping waits for that.
            Err(error) if is_new_primary => return Err(error),
            session => session,
        };
        let slots = async { anyhow::Ok(session?.ensure_slots_of(&others, &names).await?) };
        if let Err(error) = slots.await {
            // Housekeeping follows each reload, and tries again.
            tracing::warn!(error = format!("{error:#}"), "could not check the replication slots");
        }
        Ok(Outcome { settings_written: Some(self.settings_change), ..self.done() })
    }

    /// The names that need a replication slot on this member, whatever its role: the other data
    /// members of both sites, and the WAL archiver of each repository.
    fn others(&self) -> BTreeSet<MemberId> {
        let me = &self.instance().me;
        let members = self.record.data_members_of_all_sites().map(|m| m.name.clone());
        let members = members.filter(|m| m != me);
        let repositories = self.record.backups.repositories.keys();
        members.chain(repositories.filter_map(|name| archiver_of(name).ok())).collect()
    }

    /// Creates missing slots, and advances a standby's slots so that they retain no WAL that their
    /// member has. Also reads the parameters that wait for a restart.
    async fn housekeeping(&self, positions: &BTreeMap<MemberId, Lsn>) -> Result<Outcome> {
        self.server.close_spare();
        let session = self.server.session().await?;
        let names = self.record.replica_names();
        session.ensure_slots_of(&self.others(), &names).await?;
        let mut positions = positions.clone();
        let unused = if session.is_primary().await? {
            // Only one member of the other site uses its slot here, and no cascading standby.
            positions.retain(|name, _| {
                let member = self.record.member(name);
                let upstream = member.and_then(|member| member.tags.replicate_from.as_ref());
                self.record.is_remote(name) || upstream.is_some_and(|up| *up != self.instance().me)
            });
            positions.keys().map(|name| names.slot(name)).collect()
        } else {
            let copies = self.record.policy.physical_slot_names().into_iter().map(str::to_owned);
            self.others().iter().map(|name| names.slot(name)).chain(copies).collect()
        };
        if let Err(error) = self.server.release_horizons(&session, &unused).await {
            tracing::warn!(error = format!("{error:#}"), "could not release the xmin of a slot");
        }
        if self.record.is_standby_site() {
            // No WAL is retained for a repository that the primary site does not archive to.
            let repositories = self.record.backups.repositories.keys();
            for archiver in repositories.filter_map(|name| archiver_of(name).ok()) {
                positions.entry(archiver).or_insert(Lsn::MAX);
            }
        }
        if let Some((source, _)) = self.record.unmanaged_source() {
            positions.insert(source.name.clone(), Lsn::MAX);
        }
        if !positions.is_empty() {
            session.advance_slots(&positions, &names).await?;
        }
        let pending_restart = Some(session.pending_restart().await?);
        let hba_error = Some(session.hba_error().await?);
        let instance = self.instance().clone();
        let noted = tokio::task::spawn_blocking(move || instance.remember_external_dirs());
        if let Err(error) = noted.await? {
            tracing::warn!(%error, "could not record the paths outside the data directory");
        }
        Ok(Outcome { pending_restart, hba_error, ..Outcome::default() })
    }

    /// Waits until the server has loaded `pg_hba.conf`. A client that is routed here earlier is
    /// rejected with an error that it does not retry. After a timeout, returns the error in that
    /// file, if any.
    async fn wait_for_hba(&self, admitted: bool) -> Result<Option<Option<String>>> {
        let deadline = Instant::now() + HBA_LOAD_TIMEOUT;
        while self.instance().admits_clients().await != admitted {
            if Instant::now() >= deadline {
                let seconds = HBA_LOAD_TIMEOUT.as_secs();
                tracing::warn!(seconds, "the server did not load pg_hba.conf in time");
                return Ok(Some(self.server.session().await?.hba_error().await?));
            }
            sleep(POLL / 4).await;
        }
        Ok(None)
    }

    async fn demote(&mut self) -> Result<Outcome> {
        let generation = self.record.generation;
        // Routers learn of the demotion at this time.
        let began = Instant::now();
        if let Ok(session) = self.server.spare_session().await {
            clone::disconnect_clones(&session).await;
            let pause = self.pause();
            if !pause.supervise(self.drain(&session, began)).await {
                return Ok(self.done());
            }
            self.release_listeners(&session).await;
            // A shutdown waits until every connected standby has all WAL. An upgrade needs that.
            let is_switchover = self.record.upgrades.running().is_none();
            for member in
                self.record.data_members().filter(|m| is_switchover && m.tags.is_delayed())
            {
                if let Err(error) = session.terminate_walsender(&member.name, None).await {
                    tracing::warn!(%error, "could not disconnect a delayed standby");
                }
            }
        } else if !self.pause().continues_undrained().await {
            return Ok(self.done());
        }
        let closed = Applied { admitted: false, ..self.applied.clone() };
        // The state is written during the shutdown, so it delays no client. On this thread, the
        // write would delay the stop request and the lease renewals that follow it.
        let (dir, note) = (self.server.dir.clone(), closed.clone());
        let noted = tokio::task::spawn_blocking(move || dir.set_applied(&note));
        let (stopped, noted) = tokio::join!(self.stop(StopMode::Fast), noted);
        stopped?;
        if let Err(error) = noted? {
            // The next start writes the state again.
            tracing::warn!(%error, "could not record that the server refuses clients");
        }
        self.server.guard.fence(generation.next(), GUARD_TIMEOUT).await?;
        self.applied = closed;
        Ok(Outcome { data: Some(self.server.inspect_data().await), ..self.done() })
    }

    /// Checks whether a replaced data directory enables TLS with its own certificate. Returns the
    /// change to the cluster state, if one is needed.
    pub(crate) async fn certificate_change(&self) -> Option<Change> {
        self.server.check_certificate().await;
        let own_certificate = self.server.own_certificate();
        let me = self.record.member(&self.instance().me)?;
        (me.own_certificate != own_certificate).then(|| Change::PutMember {
            member: Box::new(sempre_model::Member { own_certificate, ..me.clone() }),
            token_hash: None,
        })
    }
}
