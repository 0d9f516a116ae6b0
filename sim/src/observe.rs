//! Builds the simulated agent's observations, as `model::observation` documents them.

use crate::{Bug, clock::MS, database::Running, event::Process, world::World};
use sempre_decide::{
    LeaderView, Millis,
    member::{Local, Step},
};
use sempre_model::{
    Generation, Lsn, MemberId, Observation, Phase, Timeline,
    cluster_state::Fenced,
    observation::{
        Database, DiskState, Downstream, LeaseView, PathView, ProcessState, Role, Stopping,
    },
};
use std::collections::BTreeSet;

/// The number of failed starts after which a member reports its database as failing.
const START_FAILURES_MAX: u32 = 2;
/// A disk that is not healthy is noticed after this long, µs.
const PROBE_US: u64 = 500 * MS;

impl World {
    /// The inputs of the leader's decision.
    pub fn view<'a>(&'a self, m: usize, voters: &'a BTreeSet<MemberId>) -> LeaderView<'a> {
        let agent = &self.members[m].agent;
        LeaderView {
            record: &agent.record,
            me: &self.names[m],
            now: self.clock(m),
            now_unix_ms: self.unix_ms(),
            started: agent.started,
            since: agent.since,
            since_before_start: agent.since_before_start,
            voters,
            heard: &agent.heard,
        }
    }

    /// The inputs of the member's decision.
    pub fn local<'a>(
        &'a self,
        m: usize,
        voters: &'a BTreeSet<MemberId>,
        database: &'a Database,
    ) -> Local<'a> {
        let machine = &self.members[m];
        let agent = &machine.agent;
        Local {
            view: self.view(m, voters),
            promised: machine.promised,
            lease_until: self.lease_until(m),
            running: machine.db.running != Running::Down,
            armed: machine.guard.armed.map(|(g, _)| g),
            fenced_below: machine.guard.fenced_below,
            crashed_at: machine.guard.crashed_at,
            data: machine.data.dir(),
            database,
            upstream: machine.data.upstream.map(|u| self.names[u].clone()),
            sync: machine.data.sync.clone(),
            admitted: machine.data.admitted,
            fenced: match self.makes_groups() {
                true => agent.stands.clone(),
                false => self.held_still(m).filter(|_| !machine.data.astray),
            },
            not_streaming_since: agent.not_streaming_since,
            hangs_since: self.hangs_since(m),
            checked_for: match self.scenario.bug {
                Some(Bug::FollowUnseen) => agent.record.generation,
                _ => machine.data.checked_for,
            },
            retry_at: agent.retry_at,
            settings_differ: !agent.reloaded || machine.data.parameters != agent.record.parameters,
            restarted_for: None,
            resting: machine.data.resting,
            timers: Default::default(),
            restored: machine.data.restored,
            conversion: machine.data.conversion.clone(),
        }
    }

    /// The time since which the disk or the database has not responded.
    fn hangs_since(&self, m: usize) -> Option<Millis> {
        let machine = &self.members[m];
        let stalled = (machine.disk.state == DiskState::Stalled).then_some(machine.disk.since);
        let since = stalled.into_iter().chain(machine.db.hung_since).min()?;
        Some(self.clock(m).saturating_sub((self.now - since) / MS))
    }

    /// Tracks how long a standby has failed to stream.
    pub fn watch_streaming(&mut self, m: usize) {
        let now = self.clock(m);
        let machine = &mut self.members[m];
        let should = machine.db.running == Running::Up
            && machine.db.role == Role::Standby
            && machine.data.upstream.is_some();
        let streams = machine.db.receiver.as_ref().is_some_and(|r| r.streaming);
        if !should || streams && !machine.data.astray {
            machine.agent.not_streaming_since = None;
        } else if machine.agent.not_streaming_since.is_none() {
            machine.agent.not_streaming_since = Some(now);
        }
    }

    fn process(&self, m: usize) -> ProcessState {
        let machine = &self.members[m];
        let hang = machine.agent.record.policy.hang_ms * MS;
        match machine.db.running {
            Running::Up if machine.db.hung_since.is_some_and(|s| self.now - s >= hang) => {
                ProcessState::Hung
            }
            Running::Up => ProcessState::Running,
            Running::Starting => ProcessState::Starting,
            Running::Down if machine.agent.failures > START_FAILURES_MAX => {
                ProcessState::Failing("it does not start".into())
            }
            Running::Down if machine.guard.crashed_at.is_some() => ProcessState::Crashed,
            Running::Down => ProcessState::Stopped,
        }
    }

    /// What the agent knows of its database.
    pub fn report(&self, m: usize) -> Database {
        let (now, machine) = (self.now, &self.members[m]);
        let (data, db) = (&machine.data, &machine.db);
        let answers = db.running == Running::Up && db.hung_since.is_none();
        let mut report = Database {
            process: self.process(m),
            has_data: data.present,
            system_identifier: data.present.then_some(1),
            timeline: Timeline(data.timeline()),
            lsn: Lsn(data.flushed_lsn()),
            replay_lsn: Lsn(data.flushed_lsn()),
            redo_bytes: data.end_lsn() % 60_000_000,
            generation: machine.guard.armed.map(|(g, _)| g).unwrap_or_default(),
            clean_end_lsn: data.clean_end.map(Lsn),
            fits: data.checked_for,
            repair: machine.agent.repair_turn.claim(),
            ..Database::default()
        };
        if self.makes_groups() {
            self.complete_in_group(m, &mut report);
            return report;
        }
        if !answers {
            return report;
        }
        report.role = db.role;
        if let Some(receiver) = db.receiver.as_ref().filter(|r| r.streaming && !data.astray) {
            report.streaming_from = Some(self.names[receiver.upstream].clone());
            report.receiver_age_ms = Some((now - receiver.heard_at) / MS);
        }
        for (standby, sender) in &db.senders {
            let flushed = Lsn(sender.flushed.unwrap_or(0));
            let downstream = Downstream {
                state: if sender.flushed.is_some() { "streaming" } else { "catchup" }.into(),
                flush_lsn: flushed,
                replay_lsn: flushed,
                sync_state: "quorum".into(),
                reply_age_ms: (now - sender.replied_at) / MS,
                client_addr: None,
            };
            report.downstreams.insert(self.sender_name(*standby).clone(), downstream);
        }
        if db.role == Role::Primary {
            report.sync = Some(data.sync.clone());
            // From the start of a change, the enforced set is unknown.
            let doing = self.members[m].agent.doing.as_ref();
            let changing = doing.is_some_and(|d| matches!(d.step, Step::SetSync { .. }));
            let since = db.sync_since.filter(|_| !changing);
            report.sync_since_lsn = Lsn(since.unwrap_or(u64::MAX));
            report.recovered_lsn = Lsn(db.recovered);
            report.promoted = db.promoted;
            report.admitted = data.admitted && self.lease_until(m).is_some();
        }
        report
    }

    /// The fence that the member reports, if any.
    pub fn fenced(&self, m: usize) -> Option<Fenced> {
        if self.makes_groups() {
            return self.stands(m);
        }
        let machine = &self.members[m];
        let fencing = matches!(machine.agent.record.phase, Phase::Fencing { .. });
        self.held_still(m).filter(|_| fencing)
    }

    /// The position of a standby without an upstream.
    fn held_still(&self, m: usize) -> Option<Fenced> {
        let machine = &self.members[m];
        let (data, db, record) = (&machine.data, &machine.db, &machine.agent.record);
        let stopped = db.upstream.is_none() && data.upstream.is_none() && db.receiver.is_none();
        let fenced = db.running == Running::Up
            && db.hung_since.is_none()
            && db.role == Role::Standby
            && stopped
            && machine.guard.armed.is_none()
            // A read-only former primary is not a candidate.
            && !data.resting
            && machine.promised >= record.generation;
        fenced.then(|| Fenced {
            member: self.names[m].clone(),
            generation: record.generation,
            timeline: Timeline(data.timeline()),
            lsn: Lsn(data.flushed_lsn()),
            ancestors: data.ancestors(),
        })
    }

    /// The member's observation.
    pub fn observe(&mut self, m: usize) -> Observation {
        let now = self.clock(m);
        self.members[m].agent.seq += 1;
        let database = self.members[m].has_database.then(|| self.report(m));
        let fenced = self.fenced(m);
        let history = self.history_report(m, now);
        let lease = self.lease_until(m);
        let machine = &self.members[m];
        let astray = machine.data.astray && self.scenario.bug != Some(Bug::HideWriting);
        let (agent, guard) = (&machine.agent, &machine.guard);
        let generation = agent.record.generation;
        let voter = agent.voter.as_ref().expect("a running agent votes");
        let view = |at: &Option<Millis>| PathView {
            age_ms: at.map(|at| now.saturating_sub(at)),
            rtt_us: None,
        };
        let heard = self
            .names
            .iter()
            .enumerate()
            .filter(|(p, name)| *p != m && agent.record.members.contains_key(*name))
            .map(|(p, name)| (name.clone(), agent.paths[p].iter().map(view).collect()))
            .collect();
        let answers = guard.up && !machine.is_paused(Process::Guard);
        let busy = agent.doing.as_ref().is_some_and(|d| {
            matches!(
                d.step,
                Step::Rejoin { .. }
                    | Step::Clone { .. }
                    | Step::Recover { .. }
                    | Step::RestoreInPlace(_)
            )
        });
        let noticed = self.now.saturating_sub(machine.disk.since) >= PROBE_US;
        let own = Observation {
            incarnation: agent.life,
            seq: agent.seq,
            record_version: agent.record.version,
            generation,
            raft_leader: machine.raft.leader,
            database,
            disk: if noticed { machine.disk.state.clone() } else { Default::default() },
            fenced: fenced.clone().filter(|_| !astray),
            fenced_astray: fenced.filter(|_| astray),
            history,
            attests_below: if answers { guard.fenced_below } else { Generation(0) },
            voters: machine.raft.voters().1,
            promised: voter.promised(),
            old_grant_ms: voter.old_grant_ms(now),
            grant_ms: voter.grant_ms(generation, now),
            hand_over_ready: agent.hand_over_ready || self.makes_groups(),
            warming: false,
            stopping: agent.stopping.then_some(Stopping::Agent),
            lease: lease
                .map(|until| LeaseView { generation, remaining_ms: until.saturating_sub(now) }),
            heard,
            busy: busy.then(|| "copying".to_owned()),
            archives: self.archive_views(m),
            fenced_archives: self.archive_fences(m),
            restored: self.members[m].data.restored,
            conversion: machine.data.conversion.clone(),
            site: agent.inbox.contact(now),
            ..Observation::empty(self.names[m].clone(), machine.node)
        };
        self.with_tie_report(m, own)
    }
}
