//! The shape of a seed's set, its faults and its operator requests.

use super::{World, agent::Agent};
use crate::rng::Rng;
use sempre_model::{cluster_state::Switchover, command::Change};

/// The kind of faults in a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Script {
    /// Only agents end. No election may follow.
    AgentsOnly,
    /// The primary crashes, hangs or is cut off once. Another must serve within a time limit.
    SingleFault,
    /// One secondary lags, another loses its data, and then the primary fails.
    LastCopy,
    /// Faults and requests of all kinds overlap.
    Mixed,
}

/// The parameters of a run.
#[derive(Clone, Copy, Debug)]
pub struct Scenario {
    /// The seed.
    pub seed: u64,
    /// The number of members with data.
    pub data_members: usize,
    /// A witness runs an arbiter.
    pub arbiter: bool,
    /// The faults.
    pub script: Script,
    /// `replSetStepUp` always fails.
    pub step_up_fails: bool,
    /// The share of the agents' heartbeats that is lost.
    pub loss_per_mille: u64,
    /// An injected bug: an agent starts a server whose data is lost, although it has a vote.
    pub starts_empty_servers: bool,
}

impl Scenario {
    /// The scenario of a seed.
    pub fn new(seed: u64) -> Self {
        use Script::*;
        let mut rng = Rng::new(!seed);
        let data_members = [2, 3, 3, 5][rng.index(4)];
        Self {
            seed,
            data_members,
            arbiter: data_members == 2,
            script: [AgentsOnly, SingleFault, LastCopy, Mixed, Mixed][rng.index(5)],
            step_up_fails: rng.chance(150),
            loss_per_mille: [0, 10, 50][rng.index(3)],
            starts_empty_servers: false,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    Crash,
    PowerLoss,
    Hang,
    Cut,
    /// Only the link to this member is cut.
    CutFrom(usize),
    FullDisk,
    StalledDisk,
    LostData,
    OplogRollover,
    AgentDown,
    AllAgentsDown,
    StepDown,
    Switchover,
    Restart,
    Reinit,
    Pause,
    Remove,
}

/// A fault that has not begun.
#[derive(Clone, Copy, Debug)]
pub struct Planned {
    at: u64,
    fault: Fault,
    /// `None` is the primary of that moment.
    member: Option<usize>,
    for_ms: u64,
}

/// A fault that has not ended.
#[derive(Clone, Copy, Debug)]
pub struct Active {
    pub fault: Fault,
    pub member: usize,
    pub began: u64,
    until: u64,
}

impl World {
    pub fn has(&self, m: usize, fault: Fault) -> bool {
        self.active.iter().any(|active| (active.fault, active.member) == (fault, m))
    }

    pub fn linked(&self, a: usize, b: usize) -> bool {
        let cuts = |active: &Active| match active.fault {
            Fault::Cut | Fault::PowerLoss => active.member == a || active.member == b,
            Fault::CutFrom(other) => [(a, b), (b, a)].contains(&(active.member, other)),
            _ => false,
        };
        a == b || !self.active.iter().any(cuts)
    }

    pub fn plan_faults(&mut self) {
        use Fault::*;
        let (rng, count, data) = (&mut self.rng, self.members.len(), self.scenario.data_members);
        let mut at = self.now + rng.range(1_000, 1_500);
        let mut plan = |at, fault, member, for_ms| {
            self.planned.push(Planned { at, fault, member, for_ms });
        };
        match self.scenario.script {
            Script::AgentsOnly => (0..6).for_each(|_| {
                let fault = if rng.chance(200) { AllAgentsDown } else { AgentDown };
                plan(at, fault, Some(rng.index(count)), rng.range(50, 7_000));
                at += rng.range(0, 2_000);
            }),
            Script::SingleFault => {
                let for_ms = if self.scenario.step_up_fails { 13_000 } else { 4_000 };
                plan(at, [Crash, PowerLoss, Hang, Cut][rng.index(4)], None, for_ms);
            }
            Script::LastCopy => {
                // The first member is the primary. With an arbiter, no secondary lags.
                let (loss_ms, stalls) = (rng.range(100, 1_500), rng.chance(500));
                let failure_ms = loss_ms + rng.range(0, 1_500);
                for lagging in data / 2 + 1..data {
                    match stalls {
                        true => plan(at, StalledDisk, Some(lagging), failure_ms),
                        false => plan(at, CutFrom(lagging), Some(0), failure_ms),
                    }
                }
                plan(at + loss_ms, LostData, Some(rng.index(2)), 0);
                plan(at + failure_ms, PowerLoss, Some(0), rng.range(2_000, 9_000));
            }
            Script::Mixed => (0..rng.range(3, 12)).for_each(|_| {
                let partial = CutFrom(rng.index(count));
                let faults =
                    [Crash, PowerLoss, Hang, Cut, partial, FullDisk, StalledDisk, LostData];
                let others = [OplogRollover, OplogRollover, AgentDown, AllAgentsDown, StepDown];
                let requests = [Switchover, Restart, Reinit, Pause, Remove];
                let fault = rng.pick(&[&faults[..], &others, &requests].concat()).unwrap_or(Cut);
                let member = rng.chance(600).then(|| rng.index(count));
                plan(at, fault, member, rng.range(100, 9_000));
                at += rng.range(0, 3_000);
            }),
        }
    }

    pub fn inject_faults(&mut self) {
        let now = self.now;
        for ended in self.active.extract_if(.., |a| a.until <= now).collect::<Vec<_>>() {
            self.log(format!("FAULT ends: {:?} of m{}", ended.fault, ended.member));
            if ended.fault == Fault::Pause {
                self.commit(Change::SetPaused(false));
            }
        }
        for due in self.planned.extract_if(.., |p| p.at <= now).collect::<Vec<_>>() {
            let member = due.member.or(self.primary()).unwrap_or(0);
            if self.is_allowed(due.fault, member) {
                self.log(format!("FAULT: {:?} of m{member}", due.fault));
                let until = now + due.for_ms;
                self.active.push(Active { fault: due.fault, member, began: now, until });
                self.begin(due.fault, member);
            }
        }
        for m in self.all() {
            let is_down = self.has(m, Fault::AgentDown)
                || self.has(m, Fault::PowerLoss)
                || self.active.iter().any(|active| active.fault == Fault::AllAgentsDown);
            if is_down {
                // The server ends a step-down that its client no longer waits for.
                (self.agents[m], self.servers[m].process.blocks_writes) = (None, false);
            } else {
                self.agents[m].get_or_insert_with(|| {
                    Agent::new(&self.members[m], self.applied[m].clone(), now)
                });
            }
        }
    }

    /// The set survives the loss of one copy of the data at a time.
    fn is_allowed(&self, fault: Fault, m: usize) -> bool {
        let is_whole = || self.primary().is_some_and(|p| self.completeness(p).is_ok());
        self.is_member(m)
            && match fault {
                Fault::LostData => is_whole(),
                Fault::Remove => is_whole() && self.record.data_members().count() > 2,
                _ => true,
            }
    }

    fn begin(&mut self, fault: Fault, m: usize) {
        let name = self.members[m].name.clone();
        self.note_fault(fault, m);
        match fault {
            Fault::Crash | Fault::PowerLoss => self.crash_server(m),
            Fault::LostData => {
                self.stats.count("data directory lost");
                self.crash_server(m);
                self.servers[m].erase();
            }
            Fault::OplogRollover => {
                let server = &mut self.servers[m];
                server.data.truncated = server.data.truncated.max(server.process.committed);
            }
            Fault::StepDown if self.answers(m) && self.servers[m].is_primary() => {
                self.hand_off(m, "an administrator asked for it");
                self.servers[m].process.frozen_until = self.now + 10_000;
            }
            Fault::Switchover => {
                let to = Some(name).filter(|name| self.record.primary.as_ref() != Some(name));
                self.commit(Change::RequestSwitchover(Switchover::now(to)));
                if self.rng.chance(300) {
                    let fault = [Fault::Crash, Fault::Cut, Fault::Hang][self.rng.index(3)];
                    let at = self.now + self.rng.range(0, 200);
                    self.planned.push(Planned { at, fault, member: Some(m), for_ms: 3_000 });
                }
            }
            Fault::Restart => self.commit(Change::RequestRestart(name)),
            Fault::Reinit => self.commit(Change::RequestReinit(name)),
            Fault::Pause => self.commit(Change::SetPaused(true)),
            Fault::Remove => self.commit(Change::RemoveMember { name, force: false }),
            _ => {}
        }
    }

    /// Ends a pause whose end found no Raft leader.
    pub fn end_requests(&mut self) {
        while self.record.paused && self.oracle.violation.is_none() {
            self.tick();
            self.commit(Change::SetPaused(false));
        }
    }
}
