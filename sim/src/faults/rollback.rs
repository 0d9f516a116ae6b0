//! Returns a member to a snapshot, and simulates the agent's part in noticing that.

use crate::{
    Bug, Scenario,
    clock::{MS, Micros},
    database::Data,
    world::World,
};
use sempre_decide::rollback;
use sempre_model::{
    Generation, Lsn, Observation, Phase, Timeline, rollback::Watermark, site::LogPosition,
};

/// The time after the last fault at which an operator gives up the lost commits.
const OPERATOR_AFTER_US: Micros = 10_000 * MS;

/// A machine's watermark and its snapshot.
#[derive(Debug, Default)]
pub struct Memory {
    pub(crate) watermark: Option<Watermark>,
    snapshot: Option<Snapshot>,
    went_back: bool,
}

#[derive(Debug)]
struct Snapshot {
    data: Data,
    watermark: Option<Watermark>,
    /// The generation, the Raft term and the Raft node ID.
    epoch: (Generation, u64, u64),
    applied: u64,
}

impl World {
    /// Takes a snapshot of each machine, or returns the primary or a standby to its snapshot.
    ///
    /// One member goes back in a run, and only to a state that the others know to be old. It
    /// forgets no Raft vote. These are the limits that the manual states.
    pub(crate) fn rollback_fault(&mut self, m: usize) {
        let record = self.newest().clone();
        let Some(primary) = record.primary.as_ref().map(|name| self.index_of(name)) else { return };
        let entries = self.members[primary].raft.log.len();
        let is_settled = record.phase == Phase::Serving
            && self.takes_clients(primary)
            && self.members.iter().all(|x| x.raft.log.len() == entries && !x.memory.went_back);
        if !is_settled {
            return;
        }
        for x in &mut self.members {
            let epoch = (record.generation, x.raft.term, x.node);
            if x.memory.snapshot.as_ref().is_none_or(|old| old.epoch != epoch) {
                let (data, watermark) = (x.data.clone(), x.memory.watermark.clone());
                x.memory.snapshot =
                    Some(Snapshot { data, watermark, epoch, applied: x.raft.applied });
            }
        }
        let m = if record.sync.members.contains(&self.names[m]) { m } else { primary };
        let Some(old) = &self.members[m].memory.snapshot else { return };
        let knows = |mark: &Watermark| {
            let seen =
                if m == primary { Some(&mark.written) } else { mark.flushed.get(&self.names[m]) };
            mark.generation == record.generation && seen > Some(&Lsn(old.data.end_lsn()))
        };
        let mut marks = self.members.iter().map(|x| x.memory.watermark.as_ref().is_some_and(knows));
        let is_known = match self.scenario.bug {
            Some(Bug::KeepWatermarkLocal) => marks.any(|knows| knows),
            _ => marks.all(|knows| knows),
        };
        if is_known && (m == primary || old.data.checked_for == record.generation) {
            self.roll_back(m, primary);
        }
    }

    fn roll_back(&mut self, m: usize, primary: usize) {
        let is_whole = match self.scenario.bug {
            Some(bug) => bug == Bug::KeepWatermarkLocal,
            None => self.rng.chance(500),
        };
        self.stats.count(if is_whole {
            "fault: member rolled back"
        } else {
            "fault: data rolled back"
        });
        self.log(|| format!("m{m}: FAULT back to a snapshot; member directory too: {is_whole}"));
        if m != primary {
            // The failover then relies on the standby.
            self.power_cut_for(primary, 4_000, 8_000);
        }
        self.power_cut(m, 1_000);
        if self.rng.chance(400) {
            self.power_cut_all();
        }
        let machine = &mut self.members[m];
        let Some(snapshot) = machine.memory.snapshot.take() else { return };
        machine.memory.went_back = true;
        machine.data = snapshot.data;
        machine.data.lose_unflushed();
        if is_whole {
            machine.memory.watermark = snapshot.watermark;
            machine.raft.log.truncate(snapshot.applied as usize);
            (machine.raft.applied, machine.raft.commit) = (snapshot.applied, snapshot.applied);
        }
    }

    /// An operator continues with the best copy, if the cluster still waits.
    pub(crate) fn accept_rollback(&mut self) {
        let is_due = self.members.iter().any(|x| x.memory.went_back)
            && self.now - self.healing_since() > OPERATOR_AFTER_US
            && self.newest().pending_rollback().is_none();
        if !is_due {
            return;
        }
        let voters = self.voters(0);
        let view = self.view(0, &voters);
        if let Some(change) = rollback::best_copy(&view).and_then(|to| rollback::accept(&view, to))
        {
            self.stats.count("operator: rollback accepted");
            self.ask_any(change);
        }
    }

    /// Executes [`Step::ReadLogEnd`](sempre_decide::member::Step).
    pub(crate) fn read_log_end(&mut self, m: usize) {
        let data = &self.members[m].data;
        let timeline = Timeline(data.log.last().map_or(1, |last| last.timeline));
        let end = LogPosition { timeline, lsn: Lsn(data.end_lsn()) };
        let is_read = self.scenario.bug != Some(Bug::StartWithoutComparing);
        self.members[m].agent.outcome.log_end = is_read.then_some(end);
    }

    /// Updates the member's evidence, and stores its watermark.
    pub(crate) fn track_history(&mut self, m: usize) {
        if !self.scenario.compares {
            return;
        }
        let now = self.clock(m);
        let machine = &mut self.members[m];
        let (state, is_idle) = (&mut machine.agent.state, machine.agent.doing.is_none());
        state.changed |= state.track_history(now, is_idle);
        machine.memory.watermark.clone_from(&state.history.watermark);
    }
}

/// Removes the evidence that the agents of this scenario do not send.
pub(crate) fn alter_observation(scenario: &Scenario, own: &mut Observation) {
    own.history.take_if(|_| !scenario.compares);
    if let Some(history) = &mut own.history {
        history.watermark.take_if(|_| scenario.bug == Some(Bug::KeepWatermarkLocal));
    }
}
