//! The inputs of the agent's state: the status of Raft, of the guard and of the disk, the reports of
//! the database watcher, and the stored settings.

use crate::{clock::MS, database::Running, world::World};
use sempre_decide::{LeaderView, agent::Report};
use sempre_model::{
    Lsn, MemberId, Timeline,
    applied::Applied,
    guard::{BootTime, GuardStatus, Hold, ServerProcess, StopMode},
    observation::{Database, DiskState, Downstream},
    raft::RaftStatus,
};
use std::collections::BTreeSet;

/// A disk that is not healthy is noticed after this long, µs.
const PROBE_US: u64 = 500 * MS;

/// A time of a machine's clock, as its guard reports it.
fn boot_time(ms: u64) -> BootTime {
    BootTime(ms * 1_000_000)
}

/// A server process that is not a primary.
pub(crate) fn server_process(pid: i32, started_at_ms: u64) -> ServerProcess {
    ServerProcess {
        pid,
        data_dir: Default::default(),
        started_at: boot_time(started_at_ms),
        generation: None,
        deadline: None,
        hold: None,
        stopping: None,
        dying: false,
    }
}

/// The watcher's report on a server that does not answer. `silent_ms` is the time since the server
/// last answered, if it ever did.
pub(crate) fn unanswered(last: &Report, silent_ms: Option<u64>, hang_ms: u64, now: u64) -> Report {
    Report {
        asked_at: now,
        database: last.database.clone(),
        is_old: true,
        answers: silent_ms.is_some_and(|ms| ms < hang_ms),
        hung: silent_ms.is_some_and(|ms| ms >= hang_ms),
        control_error: None,
    }
}

impl World {
    /// The inputs of the leader's decision.
    pub fn view<'a>(&'a self, m: usize, voters: &'a BTreeSet<MemberId>) -> LeaderView<'a> {
        let view = self.members[m].agent.state.view(self.clock(m), voters);
        LeaderView { now_unix_ms: self.unix_ms(), ..view }
    }

    /// Passes the status of the Raft node to the agent. A change of the voters takes one entry
    /// here, and the leader sends its log to all members, so there are no learners.
    pub(crate) fn watch_raft(&mut self, m: usize) {
        let machine = &mut self.members[m];
        let (leader, voters) = (machine.raft.leader, machine.raft.voters().1);
        machine.agent.state.set_raft_status(RaftStatus { leader, voters, ..Default::default() });
    }

    /// Passes the status of the guard to the agent.
    pub(crate) fn watch_guard(&mut self, m: usize) {
        let now = self.clock(m);
        let machine = &mut self.members[m];
        let (guard, db) = (&machine.guard, &machine.db);
        let hold = guard.held_until.map(|until| match until {
            u64::MAX => Hold::Unlimited,
            _ => Hold::Limited { stop_at: boot_time(until), deadline: boot_time(until) },
        });
        let postmaster = (db.running != Running::Down).then(|| ServerProcess {
            generation: guard.armed.map(|(generation, _)| generation),
            hold,
            stopping: db.stopping.then_some(StopMode::Fast),
            ..server_process(db.life as i32, guard.started_at)
        });
        let status = GuardStatus {
            connected: guard.up,
            can_hold: true,
            postmaster,
            last_exit: guard.last_exit.clone(),
            fenced_below: guard.fenced_below,
            fence_saved: true,
            ..GuardStatus::default()
        };
        machine.agent.state.set_guard_status(status, String::new, now);
    }

    /// Passes the reports on the guard, the database, the disk and the archiver to the agent.
    pub(crate) fn watch_machine(&mut self, m: usize) {
        self.watch_guard(m);
        self.watch_database(m);
        let (archives, fenced) = (self.archive_views(m), self.archive_fences(m));
        let machine = &mut self.members[m];
        let noticed = self.now.saturating_sub(machine.disk.since) >= PROBE_US;
        let disk = if noticed { machine.disk.state.clone() } else { DiskState::Healthy };
        let state = &mut machine.agent.state;
        state.changed |= disk != state.disk || fenced != state.backups.fenced;
        (state.disk, state.backups.archives, state.backups.fenced) = (disk, archives, fenced);
    }

    fn watch_database(&mut self, m: usize) {
        let (now, db) = (self.clock(m), &self.members[m].db);
        if db.running == Running::Down {
            return;
        }
        let life = db.life;
        let answer = (db.running == Running::Up && db.hung_since.is_none()).then(|| self.query(m));
        let agent = &mut self.members[m].agent;
        let report = match answer {
            Some(database) => {
                agent.answered = Some((life, now));
                Report { asked_at: now, database, answers: true, ..Report::default() }
            }
            None => {
                let silent_ms =
                    agent.answered.filter(|(of, _)| *of == life).map(|(_, at)| now - at);
                unanswered(&agent.state.report, silent_ms, agent.state.record.policy.hang_ms, now)
            }
        };
        agent.state.receive_report(report, now);
    }

    /// The running database's answer to a query for its status.
    fn query(&self, m: usize) -> Database {
        let (now, machine) = (self.now, &self.members[m]);
        let (data, db) = (&machine.data, &machine.db);
        let mut report = Database {
            timeline: Timeline(data.timeline()),
            lsn: Lsn(data.flushed_lsn()),
            replay_lsn: Lsn(data.flushed_lsn()),
            redo_bytes: data.end_lsn() % 60_000_000,
            ..Database::default()
        };
        if self.makes_groups() {
            self.add_group_view(m, &mut report);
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
        report
    }

    /// The settings that the member's jobs have stored.
    pub(crate) fn applied(&self, m: usize) -> Applied {
        let (data, db) = (&self.members[m].data, &self.members[m].db);
        Applied {
            upstream: data.upstream.map(|upstream| self.names[upstream].clone()),
            sync: data.sync.clone(),
            sync_since: db.sync_since.map(Lsn),
            admitted: data.admitted,
            generation: data.group,
            recovered: db.is_primary().then_some(Lsn(db.recovered)),
            promoted: db.promoted,
            checked_for: data.checked_for,
            resting: data.resting,
            restored: data.restored,
            conversion: data.conversion.clone(),
            ..Applied::default()
        }
    }
}
