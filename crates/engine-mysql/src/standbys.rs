//! The steps of the topology with one primary and standbys.

mod applying;
mod cascade;
mod catch_up;
mod drain;
mod outside_run;
mod rejoin;
mod site;
mod target;

pub(crate) use applying::ADMIT;
pub(crate) use cascade::counts_at;
pub(crate) use rejoin::note;
pub(crate) use site::{SITE_TIMEOUT, account_owners};
pub(crate) use target::TargetCheck;

use crate::{MysqlJob, job::POLL, takeover_position::Position};
use anyhow::{Context, Result, anyhow, bail};
use applying::APPLY_INTERVAL;
use rejoin::is_not_applied;
use sempre_api::codes;
use sempre_decide::member::Step;
use sempre_engine::{GUARD_TIMEOUT, Outcome, disk};
use sempre_guard::StopMode;
use sempre_member::Applied;
use sempre_model::{
    Generation, MemberId, SyncSet,
    cluster_state::{Fenced, Phase},
    command::Change,
};
use sempre_mysql::{Recovery, ReplicationState, Session, Settings, Upstream};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// The time that a step waits for a standby to connect or catch up. A standby that has not
/// connected by then keeps trying by itself.
const STANDBY_TIMEOUT: Duration = Duration::from_secs(3);
/// The interval between two connection attempts.
const RETRY_INTERVAL: Duration = Duration::from_millis(40);

impl MysqlJob {
    pub(crate) async fn step(&mut self, step: &Step) -> Result<Outcome> {
        match step {
            Step::Fence { .. } | Step::ReadLogEnd => bail!("the step is not a job of the engine"),
            Step::StartPrimary { generation, sync } => {
                self.start_primary(*generation, sync.clone()).await
            }
            Step::StartStandby { upstream } => {
                self.applied.resting = false;
                self.start_standby(upstream.clone()).await
            }
            Step::Rest => {
                self.applied.resting = true;
                self.server.dir.set_applied(&self.applied)?;
                self.start_standby(None).await
            }
            Step::EndRest => {
                self.applied.checked_for = Generation(0);
                self.server.dir.set_applied(&self.applied)?;
                self.stop(StopMode::Fast).await?;
                Ok(Outcome { data: Some(self.server.inspect_data()), ..self.done() })
            }
            Step::Follow { upstream } => self.follow(upstream.clone()).await,
            Step::Promote { generation, sync } => self.promote(*generation, sync.clone()).await,
            Step::SetSync { sync } => {
                self.forget_sync_since()?;
                let mut session = self.server.session().await?;
                let is_repair = self.applied.sync == *sync
                    && self.applied.admitted
                    && session.waits_for().await? != sync.k;
                session.enforce(sync).await?;
                if is_repair {
                    let text = format!(
                        "semi-synchronous replication was changed and has been set back: commits wait for {} of the standbys",
                        sync.k
                    );
                    session.repairs().report("restore-setting", text);
                }
                let next = Applied { sync: sync.clone(), ..self.applied.clone() };
                self.save(next)
            }
            Step::Admit(admitted) => {
                self.admit(*admitted).await?;
                self.update(|applied| applied.admitted = *admitted)
            }
            Step::Reload => self.reload_settings().await,
            // The shutdown flushes what a checkpoint would.
            Step::Checkpoint => {
                if let Some(refusal) = self.refusal_during_load().await {
                    return Ok(Outcome { propose: vec![refusal], ..self.done() });
                }
                self.survey_targets().await;
                Ok(Outcome { hand_over_ready: true, ..Outcome::default() })
            }
            Step::HandOver => self.demote().await,
            Step::Rejoin { upstream } => self.rejoin(upstream).await,
            Step::Clone { from, discard } => self.clone_best(from, *discard).await,
            Step::Restart => self.restart_with_standbys().await,
            Step::Group(_) | Step::ReplicaSet(_) | Step::Ndb(_) => {
                bail!("the step does not apply to a cluster with standbys")
            }
            Step::Fill { repository, from, discard } => {
                self.seed_standby(repository, from, *discard).await
            }
            Step::RestoreInPlace(order) => self.restore_in_place(order).await,
            Step::TakeArchived { .. } if self.record.is_standby_site() => {
                self.take_end_of_archives().await
            }
            Step::TakeArchived { .. } | Step::Recover { .. } | Step::Upgrade(_) => {
                bail!(codes::REFUSED.failure("the step does not apply to this engine"))
            }
        }
    }

    fn write_settings(&self, primary_of: Option<Generation>, recovery: Recovery) -> Result<()> {
        let settings = Settings {
            primary_of,
            waits: self.applied.sync.k > 0,
            recovery,
            parameters: self.file_parameters()?,
        };
        Ok(self.server.instance.write_config(&settings)?)
    }

    /// Marks the data directory with the cluster's identifier and the role, for the next start.
    pub(crate) fn mark_data(&self, primary: bool) -> Result<()> {
        Ok(self.server.instance.mark(self.system_identifier()?, primary)?)
    }

    async fn start_primary(&mut self, generation: Generation, sync: SyncSet) -> Result<Outcome> {
        let lease = self.lease_for(generation)?;
        self.mark_data(true)?;
        let next = self.as_primary(generation, sync);
        self.save(next)?;
        self.write_settings(Some(generation), Recovery::Keep)?;
        self.start(Some(lease)).await?;
        Ok(self.done())
    }

    /// Enforces the sync set and samples the recovered position, before any client can write.
    pub(crate) async fn sample_recovered(&mut self) -> Result<Outcome> {
        let password = self.password()?;
        let mut session = self.server.session().await?;
        self.server.restore_history(&mut session).await?;
        self.make_member_accounts(&mut session).await?;
        session.enforce(&self.applied.sync).await?;
        let generation = self.applied.generation;
        let instance = &self.server.instance;
        let history = instance.begin_timeline(&mut session, &password, generation).await?;
        let end = Some(history.end().1);
        let sync_since = self.applied.sync_since.or(end);
        self.update(|applied| {
            applied.recovered = end;
            applied.resting = false;
            applied.sync_since = sync_since;
        })
    }

    pub(crate) async fn make_member_accounts(&self, session: &mut Session) -> Result<()> {
        self.server.admit_incarnations(session, &self.record).await?;
        let members = account_owners(&self.record);
        Ok(session.make_accounts(&members, &self.server.secrets()?.replication).await?)
    }

    pub(crate) async fn start_standby(&mut self, upstream: Option<MemberId>) -> Result<Outcome> {
        self.start_to_follow(upstream.clone(), Recovery::Keep).await?;
        if !self.applied.resting {
            self.mark_data(false)?;
        }
        Ok(self.done())
    }

    /// Starts the server as a standby, applies its relay log, and follows `upstream`.
    pub(crate) async fn start_to_follow(
        &mut self,
        upstream: Option<MemberId>,
        recovery: Recovery,
    ) -> Result<Option<Session>> {
        let next = Applied {
            upstream: None,
            sync: SyncSet::default(),
            admitted: false,
            recovered: None,
            ..self.applied.clone()
        };
        self.save(next)?;
        self.set_outside_run_apart().await?;
        self.write_settings(None, recovery)?;
        let Some(mut session) = self.start(None).await? else { return Ok(None) };
        self.apply_relay_log(&mut session).await?;
        // The accounts must exist before a promotion, because the other members connect
        // immediately.
        self.make_member_accounts(&mut session).await?;
        session.unlock_accounts().await?;
        if let Some(upstream) = upstream {
            self.follow_with(&mut session, &upstream).await?;
        }
        Ok(Some(session))
    }

    /// Replicates from `upstream`, and waits briefly for the connection. Incompatible data are
    /// recorded as such, so that a later step replaces them.
    pub(crate) async fn follow_with(
        &mut self,
        session: &mut Session,
        upstream: &MemberId,
    ) -> Result<ReplicationState> {
        match self.try_to_follow(session, upstream).await {
            Err(error) if is_not_applied(&error) => {
                self.record_incompatible(upstream)?;
                Ok(ReplicationState::Broken(format!("{error:#}")))
            }
            link => link,
        }
    }

    /// Records that the data must be compared, and replaced if necessary, before the server follows
    /// again.
    fn record_incompatible(&mut self, upstream: &MemberId) -> Result<()> {
        let upstream = Some(upstream.clone());
        let next = Applied { upstream, checked_for: Generation(0), ..self.applied.clone() };
        self.save(next).map(drop)
    }

    async fn try_to_follow(
        &mut self,
        session: &mut Session,
        upstream: &MemberId,
    ) -> Result<ReplicationState> {
        let password = self.password()?;
        let instance = &self.server.instance;
        instance.check_standby(session).await?;
        if let Some(fault) = instance.fault() {
            self.record_incompatible(upstream)?;
            return Ok(ReplicationState::Broken(fault));
        }
        if self.applied.checked_for != self.record.generation && self.record.is_standby_site() {
            self.server.forget_harmless(None).await;
        }
        if let Some(link) = self.follow_while_applying(session, upstream).await? {
            return Ok(link);
        }
        let mut diverged = self.divergence_from_source(session).await?;
        if diverged.is_none() {
            self.wait_for_upstream(session, upstream).await?;
            diverged = self.errant_transactions(session, upstream).await?;
        }
        if let Some(why) = diverged {
            self.record_incompatible(upstream)?;
            return Ok(ReplicationState::Diverged(why));
        }
        let from = self.upstream(upstream)?;
        let instance = &self.server.instance;
        while self
            .keeps_waiting(instance.follow(session, &password, &from, APPLY_INTERVAL).await)?
        {
        }
        self.record_following(upstream, &from)?;
        self.wait_for_link(session, upstream, &from).await
    }

    fn record_following(&mut self, upstream: &MemberId, from: &Upstream) -> Result<()> {
        self.server.set_upstream_host(Some(from.host.clone()));
        self.server.applied_passwords().upstream = Some(from.password.clone());
        // The server refuses an incompatible history itself, and then acknowledges nothing.
        let checked_for = self.record.generation;
        let follows =
            Applied { upstream: Some(upstream.clone()), checked_for, ..self.applied.clone() };
        self.save(follows).map(drop)
    }

    /// Waits briefly until the receiver has connected.
    async fn wait_for_link(
        &self,
        session: &mut Session,
        upstream: &MemberId,
        from: &Upstream,
    ) -> Result<ReplicationState> {
        let deadline = Instant::now() + STANDBY_TIMEOUT;
        let mut asked = Instant::now();
        loop {
            let link = session.link().await?;
            let waits = matches!(link, ReplicationState::Connects(_) | ReplicationState::Off);
            // If this member entered or left the sync set, its account is locked and it needs the
            // other one.
            let me = &self.server.instance.me;
            let counts = counts_at(&self.server.record(), me, upstream);
            if !waits || counts != from.counts || Instant::now() >= deadline {
                tracing::info!(%upstream, ?link, "following the upstream");
                return Ok(link);
            }
            let refused = matches!(&link, ReplicationState::Connects(why) if !why.is_empty());
            if refused && asked.elapsed() >= RETRY_INTERVAL {
                session.connect_again().await?;
                asked = Instant::now();
            }
            sleep(POLL).await;
        }
    }

    async fn follow(&mut self, upstream: Option<MemberId>) -> Result<Outcome> {
        let mut session = self.server.session().await?;
        if let Some(upstream) = upstream {
            self.follow_with(&mut session, &upstream).await?;
            return Ok(self.done());
        }
        session.stop_receiving().await?;
        self.update(|applied| applied.upstream = None)?;
        match self.read_fence_with(&mut session).await {
            Ok(done) => Ok(Outcome { applied: Some(self.applied.clone()), ..done }),
            Err(error) => {
                tracing::warn!(
                    error = format!("{error:#}"),
                    "could not read the fenced position yet"
                );
                Ok(self.done())
            }
        }
    }

    /// Stops receiving, and reports the position.
    pub(crate) async fn read_fence(&self) -> Result<Outcome> {
        let mut session = self.server.session().await?;
        session.stop_receiving().await?;
        self.read_fence_with(&mut session).await
    }

    /// Applies the relay log, so that the binary log gives this member's position. A standby with
    /// errant transactions may be unable to apply it. That standby reports the received position,
    /// because it may have acknowledged those transactions.
    async fn read_fence_with(&self, session: &mut Session) -> Result<Outcome> {
        let instance = &self.server.instance;
        instance.check_standby(session).await?;
        let mut has_errant_transactions = instance.has_errant_transactions(session).await?
            && !self.server.forget_harmless(None).await;
        let mut propose = Vec::new();
        if !has_errant_transactions {
            self.apply_relay_log(session).await?;
            propose = self.take_last_commits(session).await?;
            // A client may have written in the meantime.
            has_errant_transactions = instance.has_errant_transactions(session).await?;
        }
        let history = match has_errant_transactions {
            true => instance.received(session).await?,
            false => session.history().await?,
        };
        let (timeline, lsn) = history.end();
        if has_errant_transactions {
            let position = self.record.engine().position_text(lsn);
            tracing::warn!(%timeline, %position, "this standby has errant transactions and will not be promoted");
        }
        let fenced = Fenced {
            member: instance.me.clone(),
            generation: self.record.generation,
            timeline,
            lsn,
            ancestors: history.ancestors(),
            apply_failed: false,
        };
        let other_domains = Some(history.count_in_other_domains());
        Ok(Outcome {
            fenced: Some(fenced),
            has_errant_transactions,
            other_domains,
            propose,
            ..Outcome::default()
        })
    }

    async fn promote(&mut self, generation: Generation, sync: SyncSet) -> Result<Outcome> {
        let lease = self.lease_for(generation)?;
        // The guard enforces the lease before the database can accept a write.
        self.server.guard.arm(lease, GUARD_TIMEOUT).await?;
        let password = self.password()?;
        let mut session = self.server.session().await?;
        let instance = self.server.instance.clone();
        session.stop_receiving().await?;
        self.apply_relay_log(&mut session).await?;
        instance.retire_removed_gtids(&mut session).await?;
        self.mark_data(true)?;
        let next = self.as_primary(generation, sync.clone());
        self.save(next)?;
        let history = instance.promote(&mut session, &password, generation, &sync).await?;
        let end = Some(history.end().1);
        self.server.record_takeover(&self.record, Position { history, galera: String::new() });
        let next =
            Applied { recovered: end, promoted: true, sync_since: end, ..self.applied.clone() };
        self.save(next)?;
        let observed = match self.server.watch().await {
            Ok(mut watch) => watch.observe().await.ok(),
            Err(_) => None,
        };
        Ok(Outcome { observed, ..self.done() })
    }

    pub(crate) async fn admit(&self, admitted: bool) -> Result<()> {
        if admitted {
            self.server.instance.forget_end()?;
        }
        let usual = self.record.parameters.get("init_connect").map_or("", String::as_str);
        Ok(self.server.session().await?.admit(admitted, usual).await?)
    }

    /// Applies the parameters, the accounts of all members, and this member's place in the sync
    /// set.
    async fn reload_settings(&mut self) -> Result<Outcome> {
        let postmaster = self.server.guard.status().borrow().postmaster.clone();
        let primary_of = postmaster.and_then(|process| process.generation);
        self.write_settings(primary_of, Recovery::Keep)?;
        let mut session = self.server.session().await?;
        let sync = Some(&self.applied.sync);
        let is_enforced = primary_of.is_some()
            && (self.applied.recovered.is_some() || self.record.pair().is_some())
            && session.locks_match(sync).await?;
        self.make_member_accounts(&mut session).await?;
        // New accounts are unlocked, and a change of the sync set that locks them may never follow.
        if is_enforced && !session.locks_match(sync).await? {
            session.enforce(&self.applied.sync).await?;
        }
        let instance = &self.server.instance;
        let upstream = self.applied.upstream.clone();
        let due = upstream.as_ref().map(|from| counts_at(&self.record, &instance.me, from));
        let is_standby = primary_of.is_none();
        if is_standby {
            session.unlock_accounts().await?;
        }
        if let Some(upstream) = upstream
            && instance.counts(&mut session).await? != due
        {
            tracing::info!(
                due,
                "this member entered or left the sync set; reconnecting to the upstream"
            );
            self.follow_with(&mut session, &upstream).await?;
        }
        if let Some(upstream) = self.applied.upstream.clone()
            && is_standby
            && self.server.must_reconnect(&upstream)
        {
            tracing::info!("reconnecting to the upstream with the new password");
            self.follow_with(&mut session, &upstream).await?;
        }
        if self.applied.admitted && !is_standby {
            self.admit(true).await?;
        }
        self.server.instance.load_certificate(&mut session).await?;
        let waiting = self.apply_parameters(&mut session).await?;
        Ok(Outcome {
            settings_written: Some(self.settings_change),
            pending_restart: Some(waiting),
            ..self.done()
        })
    }

    async fn demote(&mut self) -> Result<Outcome> {
        if let Some(refused) = self.refused_demotion().await {
            return Ok(refused);
        }
        let generation = self.record.generation;
        let data = self.server.dir.data();
        let began = Instant::now();
        let drain = async {
            match self.server.session().await {
                Ok(mut session) => self.drain(&mut session, began).await,
                Err(error) => self.postpone_or_fail(error).await,
            }
        };
        // On a full disk the server waits for space in the middle of a commit. That blocks all
        // later statements, and its own shutdown.
        let drained = tokio::select! {
            drained = drain => drained,
            () = disk::until_full(&data) => Err(anyhow!("the disk is full")),
        };
        match drained {
            Ok(true) => {}
            // The rule table admits clients again.
            Ok(false) => return Ok(self.done()),
            Err(error) => {
                tracing::warn!(error = format!("{error:#}"), "could not drain the clients");
            }
        }
        if let Some(refused) = self.refused_demotion().await {
            return Ok(refused);
        }
        self.stop(if disk::has_free_space(&data) { StopMode::Fast } else { StopMode::Kill })
            .await?;
        self.server.guard.fence(generation.next(), GUARD_TIMEOUT).await?;
        self.record_closed();
        Ok(Outcome { data: Some(self.server.inspect_data()), ..self.done() })
    }

    /// Records that the server no longer accepts clients.
    fn record_closed(&mut self) {
        if !std::mem::take(&mut self.applied.admitted) {
            return;
        }
        if let Err(error) = self.server.dir.set_applied(&self.applied) {
            // The next start writes the state again.
            tracing::warn!(%error, "could not record that the server refuses clients");
        }
    }

    /// Lets running transactions finish, refuses writes, and waits until the next primary has
    /// everything. The other standbys catch up from the new primary, so they do not delay the
    /// switchover. Returns false if the switchover was postponed.
    async fn drain(&mut self, session: &mut Session, began: Instant) -> Result<bool> {
        // Recorded first: if this agent exits now, the next one knows that it must accept clients
        // again. Routers are still learning of the demotion, so the write delays no client.
        self.record_closed();
        if !self.wait_until_idle(session, began).await? {
            return Ok(false);
        }
        self.server.restore_history(session).await?;
        self.record_events(session).await?;
        self.admit(false).await?;
        self.server.instance.mark_end(&session.history().await?)?;
        let has_caught_up = self.wait_for_target(session).await.is_ok();
        if self.verify_target(has_caught_up).await {
            session.skip_shutdown_flush().await?;
        }
        Ok(true)
    }

    /// Waits until the next primary has all transactions. Having sent them is not enough: a standby
    /// stops reading when the connection closes.
    async fn wait_for_target(&self, session: &mut Session) -> Result<()> {
        let Phase::HandingOver { to, .. } = &self.record.phase else { return Ok(()) };
        let own = session.history().await?;
        let caught_up = async {
            while !self.history_of(to).await?.has_all(&own) {
                sleep(POLL / 2).await;
            }
            anyhow::Ok(())
        };
        timeout(STANDBY_TIMEOUT, caught_up)
            .await
            .with_context(|| format!("{to} did not catch up in time"))?
    }

    pub(crate) fn finished(&self, propose: Vec<Change>) -> Outcome {
        Outcome { checked: true, propose, ..self.done() }
    }
}
