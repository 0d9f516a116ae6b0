//! The steps of the group topology.
//!
//! The servers transfer data, catch up and expel failed members themselves. The agent starts and
//! stops them, reports their positions, and controls which of them accept writes. The modules
//! `galera` and `group_replication` form and join a group.

mod galera;
mod group_replication;
pub(crate) mod lineage;
pub(crate) mod transfer;

use crate::MysqlJob;
use anyhow::{Context, Result, ensure};
use sempre_decide::{
    group::member::Step as GroupStep,
    member::{DataDir, Step},
};
use sempre_engine::{Job, Outcome, Program};
use sempre_guard::StopMode;
use sempre_model::{Generation, Lsn, Member, MemberId, Phase, Timeline, cluster_state::Fenced};
use sempre_mysql::{Flavour, GroupSettings, Peer, Prepared, Session};
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// A member that catches up with the group may apply nothing for this long. The step is then retried.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(10);
/// The interval at which a new primary that catches up looks for locks of clients.
const UNLOCK_INTERVAL: Duration = Duration::from_millis(250);
/// The signal for a clean shutdown.
const SIGTERM: i32 = 15;
/// MySQL expels a member after 5 s of silence. One that only this host cannot reach stays.
const EXPULSION_TIMEOUT: Duration = Duration::from_secs(30);
const EXPULSION_POLL: Duration = Duration::from_millis(200);
/// A server that is to leave and does not answer for this long is stopped without further checks.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
/// The time that a stopping server needs to tell the group that it leaves.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(1);
/// The time for the whole shutdown. If a member of a group of two is killed before it has left, the
/// other loses its majority.
const LEAVE_PAIR_TIMEOUT: Duration = Duration::from_secs(15);

impl MysqlJob {
    /// Executes a job in the group topology.
    pub(crate) async fn execute_in_group(mut self, job: &Job) -> Result<Outcome> {
        match job {
            Job::Bootstrap => {
                let done = self.bootstrap().await?;
                // The cluster state will name this as the first generation.
                let first = self.applied.generation.max(Generation(1));
                (self.applied.generation, self.applied.checked_for) = (first, first);
                self.server.dir.set_applied(&self.applied)?;
                Ok(Outcome { applied: Some(self.context.applied), ..done })
            }
            Job::Step(Step::Group(step)) => self.group_step(step).await,
            Job::Step(Step::RestoreInPlace(order)) => self.restore_in_place(order).await,
            Job::Step(Step::Reload) => self.reload_in_group().await,
            Job::Step(Step::Restart) => self.restart_in_group().await,
            // The other jobs do not apply to a group.
            _ => Ok(Outcome::default()),
        }
    }

    async fn group_step(&mut self, step: &GroupStep) -> Result<Outcome> {
        match step {
            GroupStep::Leave { cut } => {
                // Stop first: the state file may be on the stalled disk that is the reason for the
                // stop.
                match self.server.instance.flavour() {
                    Flavour::Mariadb => {
                        if self.leaves_on_request() {
                            self.wait_for_expulsion().await;
                        }
                        self.stop_promptly().await?;
                    }
                    Flavour::Mysql => self.leave_group_replication(*cut).await?,
                }
                self.update(|applied| applied.admitted = false)?;
                Ok(Outcome { data: Some(self.server.inspect_data()), ..self.done() })
            }
            GroupStep::Stand => self.report_position().await,
            GroupStep::Form { generation, anew } => match self.server.instance.flavour() {
                Flavour::Mariadb => self.form_galera(*generation, *anew).await,
                Flavour::Mysql => self.form_group_replication(*generation).await,
            },
            GroupStep::Join { group, discard } => self.join(*group, *discard).await,
            GroupStep::Open(open) => {
                self.record_joined()?;
                self.open(*open).await?;
                self.update(|applied| applied.admitted = *open)
            }
            GroupStep::HandOver => {
                if !self.drain_group().await? {
                    return Ok(self.done());
                }
                self.update(|applied| applied.admitted = false)
            }
        }
    }

    /// Joins the group. A member that is to be seeded restores its data, and joins in the next step.
    async fn join(&mut self, group: Generation, discard: bool) -> Result<Outcome> {
        let needs_data = discard || self.server.inspect_data().0 == DataDir::Missing;
        let requested = self.record.backups.fills.get(&self.server.instance.me).cloned();
        let mut failure = None;
        if let Some(repository) = requested.filter(|_| needs_data) {
            match self.seed(&repository, discard, None).await {
                Ok(done) => return Ok(done),
                Err(error) => failure = Some(self.seeding_failed(&error, "the group")),
            }
        }
        let mut done = match self.server.instance.flavour() {
            Flavour::Mariadb => self.join_galera(group, discard).await?,
            Flavour::Mysql => self.join_group_replication(group, discard).await?,
        };
        done.propose.extend(failure);
        Ok(done)
    }

    /// Records that this member forms the group of `generation` and has all its data. The
    /// generation is used up from here on, even if the start fails.
    pub(crate) fn record_formed(&mut self, generation: Generation) -> Result<()> {
        self.update(|applied| {
            applied.generation = generation;
            applied.checked_for = generation;
            applied.admitted = false;
        })
        .map(drop)
    }

    /// Records that the data belong to the current group, after the member has joined it. During
    /// the join they may still be those of another group, with a higher position. After a power
    /// loss they must not count as the newest.
    fn record_joined(&mut self) -> Result<()> {
        let checked_for = self.applied.generation;
        // Until the group of a restored member serves, the cluster may return to the old data.
        let is_forming = matches!(self.record.phase, Phase::Promoting { .. });
        let restored = self.applied.restored.filter(|_| is_forming);
        self.server.instance.mark_in_group()?;
        if (checked_for, restored) == (self.applied.checked_for, self.applied.restored) {
            return Ok(());
        }
        self.update(|applied| (applied.checked_for, applied.restored) = (checked_for, restored))
            .map(drop)
    }

    async fn report_position(&mut self) -> Result<Outcome> {
        let data = self.server.inspect_data();
        let (last, apply_failed) = match (&data.0, self.server.instance.flavour()) {
            (DataDir::Present { .. }, Flavour::Mariadb) => {
                let apply_failed = self.server.instance.failed_to_apply()?;
                (Some(self.galera_position().await?), apply_failed)
            }
            (DataDir::Present { .. }, Flavour::Mysql) => {
                let Prepared { received, failure, .. } = self.settle_group_replication().await?;
                // Two members may each have transactions that the other lacks. The log shows
                // afterwards which were kept.
                tracing::info!(%received, ?failure, "read this member's position for forming a group");
                (Some(received.stand()), failure.is_some())
            }
            _ => (None, false),
        };
        let group = u32::try_from(self.applied.checked_for.0).unwrap_or(u32::MAX);
        let fenced = Fenced {
            member: self.server.instance.me.clone(),
            generation: self.record.generation,
            // A member without data belongs to no group.
            timeline: Timeline(if last.is_some() { group } else { 0 }),
            lsn: last.unwrap_or(Lsn(0)),
            ancestors: Vec::new(),
            apply_failed,
        };
        Ok(Outcome { data: Some(data), fenced: Some(fenced), ..self.done() })
    }

    /// Starts the server without waiting for it. The server answers only after it has caught up
    /// with the group, which may take long.
    pub(crate) async fn start_in_group(&self, more: Vec<String>) -> Result<Outcome> {
        let instance = &self.server.instance;
        let command = instance.start_command()?;
        let program = Program {
            program: command.program,
            args: command.args.into_iter().chain(more).collect(),
            env: instance.installation.environment(),
            // A clean shutdown spares the other members the failure detection.
            stop_signal: Some(SIGTERM),
        };
        self.start_program(program, None).await?;
        self.server.configuration.starting();
        Ok(self.done())
    }

    /// Stops the server. It tells the group immediately that it leaves. The rest of MySQL's
    /// shutdown takes up to 15 s and is not needed. A server that is `cut` off from the majority
    /// cannot tell the group, and is not asked to.
    pub(crate) async fn stop_in_group(&self, cut: bool) -> Result<()> {
        let mut status = self.server.guard.status();
        if status.borrow().nothing_runs() {
            return Ok(());
        }
        if self.server.instance.flavour() == Flavour::Mariadb {
            return self.stop(StopMode::Fast).await;
        }
        if !cut {
            let size = self.wait_for_expulsion().await.unwrap_or(self.record.sync.members.len());
            self.ask_to_stop(StopMode::Fast).await?;
            let is_pair = self.record.phase == Phase::Serving && size == 2;
            let limit = if is_pair { LEAVE_PAIR_TIMEOUT } else { LEAVE_TIMEOUT };
            let _ = timeout(limit, status.wait_for(|s| s.nothing_runs())).await;
        }
        self.stop(StopMode::Immediate).await
    }

    /// Whether a reinit or a restore of this member is requested.
    fn leaves_on_request(&self) -> bool {
        let me = &self.server.instance.me;
        self.record.reinits.contains_key(me)
            || self.record.backups.in_place.as_ref().is_some_and(|order| order.member == *me)
    }

    /// Waits while a serving group needs this member's vote to expel a failed member. The
    /// others would lose their majority if it left. Returns the size of the group, if it is known.
    pub(crate) async fn wait_for_expulsion(&self) -> Option<usize> {
        if self.record.phase != Phase::Serving {
            return None;
        }
        let deadline = Instant::now() + EXPULSION_TIMEOUT;
        let mut session = timeout(ANSWER_TIMEOUT, self.server.session()).await.ok()?.ok()?;
        if session.flavour() == Flavour::Mariadb {
            // A causal read ends when every member has acknowledged a message, or was expelled.
            let _ = timeout(CATCH_UP_TIMEOUT, session.catch_up()).await;
            return None;
        }
        loop {
            let size = timeout(ANSWER_TIMEOUT, session.group_size()).await;
            let (members, reachable) = size.ok()?.ok()??;
            let is_needed = reachable < members && reachable == members / 2 + 1;
            if !is_needed || Instant::now() >= deadline {
                return Some(members);
            }
            tokio::time::sleep(EXPULSION_POLL).await;
        }
    }

    /// The members in the order in which they serve a clone: this member's zone first, and the
    /// primary after the standbys.
    fn donors<'a>(&self, others: &'a [Member]) -> Vec<&'a Member> {
        let (record, me) = (&self.record, &self.server.instance.me);
        let mut donors: Vec<&Member> = others.iter().collect();
        let failures = self.clone_failures();
        donors.sort_by_key(|Member { name, .. }| {
            let place =
                (record.in_different_zones(me, name), record.primary.as_ref() == Some(name));
            (self.is_damaged(name), failures.get(name).copied().unwrap_or(0), place)
        });
        donors
    }

    /// Writes the configuration for the group of generation `formed`.
    pub(crate) fn write_group(&self, formed: Generation, others: &[Member]) -> Result<()> {
        let cluster = self.record.cluster.as_ref().context("the cluster is not initialized")?;
        let instance = &self.server.instance;
        let me =
            self.record.member(&instance.me).context("this node is not a member of the cluster")?;
        let is_primary = |m: &MemberId| self.record.primary.as_ref() == Some(m);
        // Without zones, the primary serves only if no listed donor can, unless one of them is worse.
        let mut donors = self.donors(others);
        donors.pop_if(|m| me.zone.is_none() && is_primary(&m.name));
        let settings = GroupSettings {
            cluster: cluster.id.clone(),
            formed,
            me: self.peer(me),
            others: others.iter().map(|m| self.peer(m)).collect(),
            donors: donors.iter().map(|m| m.name.to_string()).collect(),
            password: cluster.secrets.admin.clone(),
            parameters: self.file_parameters()?,
        };
        Ok(instance.write_group_config(&settings)?)
    }

    /// All other data members.
    pub(crate) fn others_in_group(&self) -> Result<Vec<Member>> {
        let me = &self.server.instance.me;
        Ok(self.record.data_members().filter(|m| m.name != *me).cloned().collect())
    }

    /// The addresses at which the group reaches a member.
    pub(crate) fn peer(&self, member: &Member) -> Peer {
        let is_me = self.server.instance.me == member.name;
        // This member uses the network on which it reaches the others.
        let path = if is_me { self.network() } else { self.path_to(member) };
        let hosts: Vec<String> = member.paths.iter().map(|path| path.host.clone()).collect();
        let host = hosts.get(path).or(hosts.first()).cloned().unwrap_or_default();
        let name = member.name.to_string();
        Peer { name, host, hosts, port: member.ports.database, agent_port: member.ports.peer }
    }

    /// The index of the preferred working network path to a member.
    fn path_to(&self, member: &Member) -> usize {
        let preferred = self.hosts.get(&member.name).and_then(|hosts| hosts.first());
        let path =
            preferred.and_then(|host| member.paths.iter().position(|path| path.host == *host));
        path.unwrap_or(0)
    }

    /// The network on which most other members are reachable. All members list their addresses in
    /// the same order.
    fn network(&self) -> usize {
        let me = &self.server.instance.me;
        let others = self.record.data_members().filter(|m| m.name != *me);
        let mut found: Vec<usize> = others.map(|member| self.path_to(member)).collect();
        found.sort_unstable();
        found.get(found.len().saturating_sub(1) / 2).copied().unwrap_or(0)
    }

    async fn open(&self, open: bool) -> Result<()> {
        let mut session = self.server.session().await?;
        if !open {
            self.stop_scheduler(&mut session).await?;
            return Ok(session.close_in_group().await?);
        }
        let catch_up = self.server.session().await?.catch_up();
        let mut caught_up = std::pin::pin!(async {
            tokio::select! {
                result = catch_up => anyhow::Ok(result?),
                error = self.keep_unlocked() => Err(error),
            }
        });
        let mut applied = Some(session.committed().await?);
        loop {
            if let Ok(result) = timeout(CATCH_UP_TIMEOUT, &mut caught_up).await {
                break result?;
            }
            let now = session.committed().await?;
            ensure!(
                applied.replace(now.clone()) != Some(now)
                    && self.server.record().generation == self.record.generation,
                "timed out waiting for the server to catch up with the group"
            );
            (self.progress)("catching up with the group".into());
        }
        self.unlock(&mut session).await?;
        let position = crate::takeover_position::Position::read(&mut session, &self.record).await?;
        self.server.record_takeover(&self.record, position);
        Ok(session.open_in_group(true).await?)
    }

    /// Ends the sessions that block writes, if this member is the primary.
    async fn unlock(&self, session: &mut Session) -> Result<()> {
        let instance = &self.server.instance;
        if self.record.primary.as_ref() == Some(&instance.me)
            && session.end_blocking_sessions().await?
        {
            let text = format!(
                "{} disconnected clients, because their lock kept it from taking over",
                instance.me
            );
            instance.shared.repairs.report("lock", text);
        }
        Ok(())
    }

    /// Repeats that until an error occurs.
    async fn keep_unlocked(&self) -> anyhow::Error {
        loop {
            tokio::time::sleep(UNLOCK_INTERVAL).await;
            if let Err(error) = async { self.unlock(&mut self.server.session().await?).await }.await
            {
                return error;
            }
        }
    }

    /// Lets running transactions finish, and then refuses writes. Returns false if the switchover was
    /// postponed.
    async fn drain_group(&self) -> Result<bool> {
        let mut session = self.server.session().await?;
        if !self.wait_until_idle(&mut session, Instant::now()).await? {
            return Ok(false);
        }
        self.record_events(&mut session).await?;
        self.open(false).await.map(|()| true)
    }

    async fn reload_in_group(&mut self) -> Result<Outcome> {
        self.record_joined()?;
        self.write_group(self.applied.generation, &self.others_in_group()?)?;
        let mut session = self.server.session().await?;
        // If commits hang, the server must be stopped, and that job would wait for this one.
        session.wait_briefly().await?;
        self.server.instance.load_certificate(&mut session).await?;
        if session.flavour() == Flavour::Mysql {
            self.configure_group_member(&mut session).await?;
        }
        // An interrupted agent may have changed the server without recording the change.
        session.open_in_group(self.applied.admitted).await?;
        let waiting = self.apply_parameters(&mut session).await?;
        Ok(Outcome {
            settings_written: Some(self.settings_change),
            pending_restart: Some(waiting),
            ..self.done()
        })
    }
}
