//! The control loop, which owns the member's state: it receives an event, applies it, decides, and
//! starts work. The loop never waits for a disk, a database or a peer. Work runs in tasks that
//! report back with events.

mod hold;
mod hosts;
mod jobs;
mod liveness_log;
mod membership;
mod outcome;
mod receive_heartbeats;
mod repair;
mod send_heartbeats;
mod side_tasks;
mod site;
mod watches;

use crate::{
    event::Event,
    routing::{self, drain_acks::DrainAcks, warm_up::WarmUpTracker},
    state::{self, Notices, State},
};
use liveness_log::LivenessLog;
use membership::MembershipReconciler;
use sempre_consensus::Consensus;
use sempre_decide::{Millis, leader, member, upgrade};
use sempre_engine::{AgentSnapshot, Hint, Host, Instance, Job};
use sempre_member::{MemberIdentity, clock};
use sempre_model::{MemberId, command::Change};
use sempre_route::Table;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};
use tokio::{
    sync::{Semaphore, mpsc, watch},
    task::AbortHandle,
    time::MissedTickBehavior,
};

/// The capacity of the event queue. Each peer has only a few calls in flight, so the queue fills
/// only if the loop hangs. Senders then wait and heartbeats are missed, which is intended.
pub const EVENTS_MAX: usize = 1_024;
/// The most heartbeats in flight per member and network path. More would only queue up on a dead
/// network.
const HEARTBEATS_IN_FLIGHT_MAX: u32 = 3;
/// The minimum interval between heartbeats that announce a state change, ms. It is short because
/// the second change often matters most: the database exits, then the guard confirms the fence.
const CHANGE_PAUSE_MS: u64 = 2;
/// Routine heartbeats are processed in batches, at least this often, ms.
const ROUTINE_MS: u64 = 50;
/// The timeout of a heartbeat, as a multiple of the heartbeat interval.
const HEARTBEAT_TIMEOUT_FACTOR: u32 = 3;
/// The timeout of a lease renewal at the guard. A guard that exceeds it is replaced, because it
/// would kill the database without renewals.
const RENEW_WITHIN: Duration = Duration::from_secs(3);

/// The control loop, and the parts of the daemon with which it works.
pub struct ControlLoop {
    pub state: State,
    pub member_identity: MemberIdentity,
    pub notices: Notices,
    pub consensus: Arc<dyn Consensus>,
    pub host: Arc<Host>,
    pub instance: Option<Arc<dyn Instance>>,
    pub events: mpsc::Sender<Event>,
    pub snapshot: watch::Sender<Arc<AgentSnapshot>>,
    pub table: watch::Sender<Arc<Table>>,
    pub drain_acks: Arc<DrainAcks>,
    pub warm_up: WarmUpTracker,
    pub work: Work,
}

/// The work that the loop has started, and what it last sent.
#[derive(Default)]
pub struct Work {
    job: Option<(Job, AbortHandle)>,
    promising: bool,
    writing_longest: bool,
    proposing: bool,
    changing_hold: bool,
    preparing: bool,
    membership: MembershipReconciler,
    in_flight: BTreeMap<(MemberId, usize), u32>,
    /// The members that missed the last state change because too many heartbeats were in flight.
    missed: BTreeSet<MemberId>,
    last_heartbeat: Millis,
    acted: Millis,
    reconnecting: bool,
    table_key: Option<Table>,
    liveness_log: LivenessLog,
    /// Limits the reports in flight to each member of the other site.
    site_reports: BTreeMap<MemberId, Arc<Semaphore>>,
}

impl ControlLoop {
    /// Runs until the events end or `stop` fires.
    pub async fn run(
        mut self,
        mut events: mpsc::Receiver<Event>,
        mut stop: watch::Receiver<bool>,
    ) -> State {
        let mut record = self.consensus.record();
        let mut standing = self.consensus.standing();
        let mut guard = self.host.guard.status();
        self.state.standing = standing.borrow_and_update().clone();
        self.handle_guard_status(guard.borrow_and_update().clone());
        // The first heartbeat must say whether evidence is missing, and the rules read that heartbeat.
        self.state.track_history(clock::now_ms(), true);
        self.send_heartbeats();
        let mut interval_ms = self.state.record.policy.heartbeat_ms;
        let mut tick = ticker(interval_ms);
        loop {
            tokio::select! {
                event = events.recv() => match event {
                    Some(event) => {
                        let routine = event.is_routine();
                        self.handle(event);
                        // Routine events are frequent, so they are processed in batches.
                        let is_early = clock::now_ms() < self.work.acted + ROUTINE_MS;
                        if routine && !self.state.changed && is_early {
                            continue;
                        }
                    }
                    None => return self.state,
                },
                _ = tick.tick() => self.send_heartbeats(),
                // A state change that came too soon after a heartbeat is sent after the pause.
                () = tokio::time::sleep(self.change_pause()), if self.state.changed => {}
                Ok(()) = record.changed() => {
                    let next = record.borrow_and_update().clone();
                    self.handle_record(next);
                    if interval_ms != self.state.record.policy.heartbeat_ms {
                        interval_ms = self.state.record.policy.heartbeat_ms;
                        tick = ticker(interval_ms);
                    }
                }
                Ok(()) = standing.changed() => {
                    let status = standing.borrow_and_update().clone();
                    self.state.set_raft_status(status);
                }
                Ok(()) = guard.changed() => {
                    let status = guard.borrow_and_update().clone();
                    self.handle_guard_status(status);
                }
                _ = stop.changed() => return self.state,
            }
            self.act();
        }
    }

    /// Passes a hint to the engine, without waiting for it.
    fn notify(&self, hint: Hint) {
        let Some(instance) = self.instance.clone() else { return };
        tokio::spawn(async move { instance.notify(hint).await });
    }

    /// The time until the next heartbeat may be sent.
    fn change_pause(&self) -> Duration {
        let next = self.work.last_heartbeat + CHANGE_PAUSE_MS;
        Duration::from_millis(next.saturating_sub(clock::now_ms()))
    }

    fn handle(&mut self, event: Event) {
        let now = clock::now_ms();
        match event {
            Event::Heartbeat { from, heartbeat, reply } => {
                let _ = reply.send(self.receive_heartbeat(&from, *heartbeat, now));
            }
            Event::Answered { from, path, rtt_us, answer } => {
                if let Some(count) = self.work.in_flight.get_mut(&(from.clone(), path)) {
                    *count = count.saturating_sub(1);
                }
                // Only after an answer. Otherwise a dead member would cause endless resends to all.
                self.state.changed |= answer.is_some() && self.work.missed.remove(&from);
                let Some(answer) = answer else { return };
                let held = self.state.lease_until(now).is_some();
                if let Some(until) = self.state.receive_answer(&from, path, rtt_us, &answer, now) {
                    self.extend_lease(until);
                    if !held {
                        // A promotion may be waiting only for this lease, so act immediately.
                        self.work.acted = 0;
                    }
                }
            }
            Event::Site { from, message } => {
                self.state.changed |= self.state.receive_site_message(from, *message, now);
            }
            Event::Report(report) => self.state.receive_report(*report, now),
            Event::Audited(findings) => {
                self.state.changed |= findings != self.state.findings;
                self.state.findings = findings;
            }
            Event::Unreplicated(objects) => self.state.unreplicated = objects,
            Event::Integrity(report, replaced) => self.state.receive_integrity(*report, replaced),
            Event::Programs(found) => {
                self.state.changed = true;
                self.state.programs = found.map(|it| *it);
            }
            Event::Readiness(found) => {
                self.state.changed = true;
                self.state.readiness = found.map(|it| *it);
            }
            Event::Retire(node) => self.state.retire(node, now),
            Event::HookFailures(warnings) => self.notices.hook_warnings = warnings,
            Event::Served(warnings) => self.notices.served_warnings = warnings,
            Event::OldData(warnings) => self.notices.old_data_warnings = warnings,
            Event::Sessions(found) => self.notices.sessions = *found,
            Event::OpenWork(report) => {
                self.state.changed = true;
                self.notices.open_work = *report;
            }
            Event::OtherMachines(warnings) => self.notices.identity_warnings = warnings,
            Event::Disk(file_systems) => self.state.set_file_systems(file_systems),
            Event::Done { job, result } => self.handle_outcome(job, result, now),
            Event::Aborted(job) => self.handle_aborted(&job),
            Event::Stopping(stopping) => {
                self.state.stopping = Some(stopping);
                self.state.changed = true;
            }
            Event::HoldChanged { began, error } => {
                self.work.changing_hold = false;
                self.state.changed = true;
                if let Some(error) = &error {
                    tracing::warn!(%error, "could not begin or end the lease hold");
                }
                self.state.backoff.note(hold::HOLD, error.as_deref(), began, now);
                // The next step must see this step's effect on the cluster state and on the guard.
                let record = self.consensus.record().borrow().clone();
                let guard = self.host.guard.status().borrow().clone();
                self.handle_record(record);
                self.handle_guard_status(guard);
            }
            Event::Prepared(marked) => {
                self.work.preparing = false;
                self.state.changed = true;
                let error = marked.as_ref().err().map(String::as_str);
                self.state.backoff.note(side_tasks::PREPARE, error, now, now);
                self.state.prepared = marked.unwrap_or(self.state.prepared);
            }
            Event::Unmanaged(pid) => self.handle_unmanaged(pid),
            Event::Crashed(why) => self.state.crash_log = Some(why),
            Event::Proposed { rule, began, error } => {
                self.work.proposing = false;
                self.state.proposal_ended(rule, error.as_deref(), began, now);
                if let Some(error) = error {
                    tracing::warn!(rule, %error, "the proposal was not accepted");
                }
            }
            Event::Promised(generation) => {
                self.work.promising = false;
                self.state.voter.promise(generation);
                self.state.changed = true;
            }
            Event::LongestWritten(longest_ms) => {
                self.work.writing_longest = false;
                self.state.voter.written(longest_ms);
            }
            Event::Backups(view) => {
                // A failover may be waiting for the fence of a repository.
                self.state.changed |= view.fenced != self.state.backups.fenced;
                self.state.backups = *view;
            }
            Event::TieBreaker(report) => {
                self.state.tie_breaker.report = *report;
                self.state.changed = true;
            }
            Event::Busy(busy) => self.state.busy = busy,
            Event::VirtualIps(reports) => {
                self.state.virtual_ips = reports;
                self.state.changed = true;
            }
            Event::Rewrite => {
                self.state.member_parameters = self.host.member_parameters().into_keys().collect();
                self.state.settings_change += 1;
                self.state.settings_differ = true;
            }
        }
    }

    /// Makes the decisions that are due and starts their work.
    fn act(&mut self) {
        let now = clock::now_ms();
        self.work.acted = now;
        self.state.now_unix_ms = clock::now_unix_ms();
        self.state.configuration_error =
            self.instance.as_ref().and_then(|it| it.configuration_error());
        self.state.ndb = self.instance.as_ref().and_then(|it| it.ndb_report());
        self.work.liveness_log.update(&self.state, now);
        self.advance_repair_turn(now);
        self.warm_up(now);
        if self.state.changed && now >= self.work.last_heartbeat + CHANGE_PAUSE_MS {
            self.send_heartbeats();
        }
        self.state.changed |= self.state.track_history(now, self.work.job.is_none());
        self.state.changed |= self.state.track_vacancy(now);
        self.store_promise();
        self.store_longest_grant(now);
        self.reconnect_guard();
        self.reconcile_hold(now);
        self.prepare_level(now);
        self.kill_hung_standby(now);
        self.step(now);
        self.lead(now);
        self.describe_other_site(now);
        self.publish(now);
        self.report_to_other_site(now);
    }

    /// Tracks the warm-up before a switchover.
    fn warm_up(&mut self, now: Millis) {
        let voters = self.state.voters();
        let warming = self.warm_up.update(&self.state, &voters, now);
        self.state.checkpoint_ahead &= self.state.record.switchover.is_some();
        if warming != self.state.warming {
            self.state.changed = true;
            let begins = warming.in_progress && !self.state.warming.in_progress;
            let leads = self.state.record.primary.as_ref() == Some(&self.state.me);
            if begins && leads && !std::mem::replace(&mut self.state.checkpoint_ahead, true) {
                // An early checkpoint shortens the one that the demotion waits for.
                self.notify(Hint::SwitchoverPlanned);
            }
            if !warming.in_progress && self.state.warming.in_progress && warming.target.is_some() {
                // Logins take CPU time, which would delay clients during the demotion.
                self.notify(Hint::DemotionImminent);
            }
            self.state.warming = warming;
        }
    }

    /// Promises a newer generation as soon as it is known. The promise takes effect once it is on
    /// disk.
    fn store_promise(&mut self) {
        let generation = self.state.record.generation;
        if self.work.promising || generation <= self.state.voter.promised() {
            return;
        }
        self.work.promising = true;
        let (consensus, events) = (self.consensus.clone(), self.events.clone());
        tokio::spawn(async move {
            while let Err(error) = consensus.promise(generation).await {
                tracing::error!(%error, "could not store the promised generation; retrying");
                tokio::time::sleep(Duration::from_millis(200)).await;
            }
            let _ = events.send(Event::Promised(generation)).await;
        });
    }

    /// Stores the longest lease that the policy allows, because no grant may exceed the stored
    /// value.
    fn store_longest_grant(&mut self, now: Millis) {
        if self.work.writing_longest {
            return;
        }
        let Some(longest_ms) = self.state.grant_limit_to_write(now) else { return };
        self.work.writing_longest = true;
        let (consensus, events) = (self.consensus.clone(), self.events.clone());
        tokio::spawn(async move {
            while let Err(error) = consensus.set_longest_grant_ms(longest_ms).await {
                tracing::error!(%error, "could not store the longest lease term; retrying");
                tokio::time::sleep(Duration::from_millis(200)).await;
            }
            let _ = events.send(Event::LongestWritten(longest_ms)).await;
        });
    }

    fn reconnect_guard(&mut self) {
        if self.state.guard.connected || self.work.reconnecting {
            if self.state.guard.connected {
                self.work.reconnecting = false;
            }
            return;
        }
        self.work.reconnecting = true;
        let guard = self.host.guard.clone();
        tokio::spawn(async move {
            while let Err(error) = guard.reconnect_or_spawn().await {
                tracing::error!(%error, "could not connect to the guard or start it; retrying");
                tokio::time::sleep(Duration::from_millis(200)).await;
            }
        });
    }

    fn step(&mut self, now: Millis) {
        let mut next = self.state.next_step(now);
        // A fence runs concurrently with other jobs, and neither waits for the other.
        if let Some(member::Next { rule, step: member::Step::Fence { below } }) = next {
            if self.state.fencing.is_none()
                && self.state.may_start(&Job::Step(member::Step::Fence { below }), now)
            {
                tracing::info!(rule, %below, "fence");
                self.start(Job::Step(member::Step::Fence { below }));
            }
            next = self
                .state
                .next_step(now)
                .filter(|next| !matches!(next.step, member::Step::Fence { .. }));
        }
        if let Some(next) = next {
            let job = Job::Step(next.step.clone());
            if self.work.job.is_some() || self.state.inspect_due {
                self.abort_obsolete_step(&next.step, now);
            } else if self.state.may_start(&job, now) {
                let step = self.state.record.engine().debug_text(&next.step);
                tracing::info!(rule = next.rule, %step, "step");
                self.start(job);
            }
            self.inspect(now);
            return;
        }
        self.inspect(now);
        if self.work.job.is_none()
            && let Some(job) = self
                .state
                .maintenance_job(self.host.upstream_host(), now)
                .filter(|job| self.state.may_start(job, now))
        {
            self.start(job);
        }
    }

    fn inspect(&mut self, now: Millis) {
        if self.state.takes_inspection(self.work.job.is_none(), now) {
            self.start(Job::Inspect);
        }
    }

    /// Runs the Raft leader's rules and membership changes.
    fn lead(&mut self, now: Millis) {
        // Every member proposes it, because a Raft leader of 0.4.0 would wait for a member that is lost.
        if let Some(change) = self.state.record.raise_to_oldest_level() {
            let is_due = self.state.standing.leader.is_some()
                && self.state.rejected.allows(upgrade::RULE, now);
            if is_due && !self.work.proposing {
                self.propose(upgrade::RULE, change);
            }
            return;
        }
        if !self.state.leads() || self.state.record.cluster.is_none() {
            self.state.why_not = Default::default();
            return;
        }
        let voters = self.state.voters();
        // A new leader decides only after it has applied all earlier log entries.
        let standing = &self.state.standing;
        let caught_up = standing.applied_index >= standing.last_log_index;
        if !self.work.proposing && caught_up {
            let decision = leader::decide(&self.state.view(now, &voters));
            self.state.why_not = decision.why_not;
            let is_due =
                |proposal: &leader::Proposal| self.state.rejected.allows(proposal.rule, now);
            if let Some(proposal) = decision.proposal.filter(is_due) {
                let change = self.state.record.engine().debug_text(&proposal.change);
                tracing::info!(rule = proposal.rule, %change, "propose");
                self.propose(proposal.rule, proposal.change);
            }
        }
        self.work.membership.check(&self.state, &self.consensus, now);
    }

    fn propose(&mut self, rule: &'static str, change: Change) {
        self.work.proposing = true;
        let (consensus, events) = (self.consensus.clone(), self.events.clone());
        tokio::spawn(async move {
            let command = clock::stamp(change);
            let began = clock::now_ms();
            let error = consensus.propose(command).await.err().map(|e| e.to_string());
            let _ = events.send(Event::Proposed { rule, began, error }).await;
        });
    }

    fn publish(&mut self, now: Millis) {
        self.snapshot.send_replace(Arc::new(state::snapshot(&self.state, now)));
        let presents_certificate = self.notices.sessions.presents_certificate;
        let mut table =
            routing::table::table(&self.state, presents_certificate, &self.hosts(), now);
        table.dead_hosts = self.dead_hosts(now);
        if self.work.table_key.as_ref() != Some(&table) {
            self.work.table_key = Some(table.clone());
            let version = self.table.borrow().version + 1;
            self.table.send_replace(Arc::new(Table { version, ..table }));
        }
    }
}

fn ticker(interval_ms: u64) -> tokio::time::Interval {
    let mut tick = tokio::time::interval(Duration::from_millis(interval_ms));
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    tick
}
