//! The simulated cluster: members, network, clients and the event queue. Events are handled one at
//! a time, and nothing else advances time or draws random numbers.

mod first_log;

pub use first_log::{identity, member};

use crate::{
    agent::Agent,
    archive::{Archiver, Repository, archiver_name},
    clients::Client,
    clock::{Clock, MS, Micros},
    database::{Data, Database},
    event::{Event, Msg, Process, What},
    group::Groups,
    net::{Net, PATHS},
    oracle::Oracle,
    raft::{Entry, Payload, Raft},
    rng::Rng,
    scenario::Scenario,
    sites::{self, SiteOracle},
    stats::Stats,
    trace::Trace,
};
use first_log::{first_log, name};
use sempre_model::{ClusterState, Generation, MemberId, NodeId, observation::DiskState};
use std::{collections::BinaryHeap, sync::Arc};

/// The wall clock at the beginning of every run, ms since 1970.
pub const EPOCH_UNIX_MS: u64 = 1_700_000_000_000;

/// The guard: what it holds in memory, and `fenced_below` on disk.
#[derive(Debug, Default)]
pub struct Guard {
    /// It runs.
    pub up: bool,
    /// On disk: the lowest generation that may serve.
    pub fenced_below: Generation,
    /// It runs the database as primary of this generation until then (its clock).
    pub armed: Option<(Generation, u64)>,
    /// The site epoch in which it was last armed. Only the invariants read it.
    pub epoch: u64,
    /// The lease is held without renewals until then (its clock).
    pub held_until: Option<u64>,
    /// It was paused past its deadline, so the kill is late.
    pub late: bool,
    /// When it started the database, on the local clock.
    pub started_at: u64,
    /// How the database last exited.
    pub last_exit: Option<sempre_model::guard::LastExit>,
}

/// A disk.
#[derive(Debug)]
pub struct Disk {
    /// What a probe of it would find.
    pub state: DiskState,
    /// Since when it is not healthy.
    pub since: Micros,
    /// A flush takes up to this, µs.
    pub flush_us: Micros,
}

/// One member's machine, with all that runs on it.
pub struct Machine {
    /// Its monotonic clock.
    pub clock: Clock,
    /// It has power.
    pub powered: bool,
    /// Present Raft node id.
    pub node: NodeId,
    /// On disk: the voter's promise.
    pub promised: Generation,
    /// On disk: the limit on the length of grants, ms.
    pub longest_ms: u64,
    /// Raft.
    pub raft: Raft,
    /// The agent.
    pub agent: Agent,
    /// The guard.
    pub guard: Guard,
    /// The data directory.
    pub data: Data,
    /// The watermark on its disk, and its snapshot.
    pub(crate) memory: crate::faults::rollback::Memory,
    /// The database process.
    pub db: Database,
    /// The disk.
    pub disk: Disk,
    /// Paused: agent, guard, database.
    pub paused: [bool; 3],
    /// The events that wait for paused processes.
    pub deferred: Vec<Event>,
    /// It is not a witness.
    pub has_database: bool,
    /// The archiver process.
    pub archiver: Option<Archiver>,
}

impl Machine {
    /// Whether the process is paused.
    pub fn is_paused(&self, process: Process) -> bool {
        self.paused[process as usize]
    }
}

/// The whole state of a run.
pub struct World {
    /// The parameters of the seed.
    pub scenario: Scenario,
    /// Real time.
    pub now: Micros,
    /// The generator.
    pub rng: Rng,
    /// Members' names.
    pub names: Vec<MemberId>,
    /// Members.
    pub members: Vec<Machine>,
    /// The archiver's name in the sync set.
    pub archiver_name: MemberId,
    /// The repository.
    pub repository: Repository,
    /// The tie-breaker's store.
    pub bucket: crate::tie_breaker::Bucket,
    /// Groups of databases.
    pub groups: Groups,
    /// The machines outside the cluster.
    pub outsiders: Vec<crate::outsiders::Outsider>,
    /// Network.
    pub net: Net,
    /// Clients.
    pub clients: Vec<Client>,
    /// Each committed entry of each site, with the cluster state after it.
    pub committed: Vec<Vec<(Entry, Arc<ClusterState>)>>,
    /// The state of the invariants.
    pub oracle: Oracle,
    /// The state of the invariants of a pair of sites.
    pub site_oracle: SiteOracle,
    /// Counts.
    pub stats: Stats,
    /// The trace.
    pub trace: Trace,
    /// Faults are being injected.
    pub storm: bool,
    /// The next commit's number.
    pub next_commit: u64,
    /// A primary's disk was lost.
    pub disk_lost: bool,
    /// How far the wall clocks have jumped, ms. For display only: nothing may depend on them.
    pub wall_jump_ms: i64,
    queue: BinaryHeap<Event>,
    seq: u64,
    started_at: Micros,
}

impl World {
    /// A cluster of one serving primary and empty others.
    pub fn new(scenario: Scenario, print: bool) -> Self {
        let mut rng = Rng::new(scenario.seed);
        let names: Vec<_> = (0..scenario.members).map(name).collect();
        let logs = match scenario.sites {
            Some(_) => sites::first_logs(&scenario),
            None => vec![first_log(&scenario, &names)],
        };
        let election = (scenario.policy.election_min_ms, scenario.policy.election_max_ms);
        let half = scenario.policy.clock_drift_ppm / 2;
        let members: Vec<Machine> = (0..names.len())
            .map(|m| {
                let drift = rng.range(0, 2 * half + 1) as i64 - half as i64;
                let clock = Clock::new(rng.range(10_000, 1_000_000), drift);
                let node = m as u64 + 1;
                Machine {
                    clock,
                    powered: true,
                    node,
                    promised: Generation(0),
                    longest_ms: 0,
                    raft: Raft::new(node, logs[scenario.site_of(m)].clone(), election),
                    agent: Agent::unborn(names[m].clone(), node, names.len()),
                    guard: Guard { up: true, ..Guard::default() },
                    data: Data::default(),
                    memory: Default::default(),
                    db: Database::default(),
                    disk: Disk { state: DiskState::Healthy, since: 0, flush_us: 3 * MS },
                    paused: [false; 3],
                    deferred: Vec::new(),
                    has_database: !(scenario.witness && m + 1 == names.len()),
                    archiver: None,
                }
            })
            .collect();
        let clients = (0..scenario.clients)
            .map(|i| Client { stubborn: i < scenario.stubborn, ..Client::default() })
            .collect();
        let mut world = Self {
            now: 0,
            net: Net::new(names.len()),
            trace: Trace::new(print),
            archiver_name: archiver_name(),
            repository: Repository::default(),
            groups: Groups::default(),
            bucket: Default::default(),
            outsiders: Vec::new(),
            names,
            members,
            clients,
            committed: vec![Vec::new(); logs.len()],
            site_oracle: SiteOracle::default(),
            oracle: Oracle::default(),
            stats: Stats::default(),
            storm: true,
            next_commit: 1,
            disk_lost: false,
            wall_jump_ms: 0,
            queue: BinaryHeap::new(),
            seq: 0,
            started_at: 0,
            rng,
            scenario,
        };
        world.begin(logs);
        world
    }

    fn begin(&mut self, logs: Vec<Vec<Entry>>) {
        for (site, log) in logs.into_iter().enumerate() {
            for entry in log {
                let record = self.record_after(site, &entry);
                self.committed[site].push((entry, record));
            }
        }
        let first = &mut self.members[0].data;
        first.present = true;
        first.was_primary = true;
        first.append(1, 1_000, 0);
        first.flushed = 1;
        if self.makes_groups() {
            let data = &mut self.members[0].data;
            (data.group, data.checked_for, data.history) = (Generation(1), Generation(1), 1);
            self.at(0, 0, What::GroupTick);
        }
        for m in 0..self.names.len() {
            self.at(0, m, What::AgentStarts);
        }
        for client in 0..self.clients.len() {
            let at = self.rng.range(0, 100) * MS;
            self.at(at, 0, What::Client { client });
        }
        let storm_end = 5_000 + self.scenario.storm_ms;
        self.at(5_000 * MS, 0, What::Fault);
        self.at(storm_end * MS, 0, What::Heal);
    }

    /// The cluster state after one more entry.
    pub fn record_after(&mut self, site: usize, entry: &Entry) -> Arc<ClusterState> {
        let last = self.committed[site].last().map(|(_, r)| r.clone()).unwrap_or_default();
        let Payload::Command(command) = &*entry.payload else { return last };
        let mut next = ClusterState::clone(&last);
        // The trace has all events. Only a site switchover reads one, the time of its request.
        next.events.retain(|event| self.has_sites() && event.rule == "switchover");
        let kept = next.events.len();
        match next.apply(command) {
            Ok(()) => {
                if let Some(event) = next.events[kept..].last() {
                    let text = event.text.clone();
                    let of = if site == 0 { "record" } else { "second record" };
                    self.log(|| format!("{of} v{}: {} {text}", next.version, event.rule));
                }
                Arc::new(next)
            }
            Err(why) => {
                self.log(|| format!("record refuses: {why}"));
                self.stats.count("command-refused");
                last
            }
        }
    }

    /// The newest cluster state that any member has applied.
    pub fn newest(&self) -> &Arc<ClusterState> {
        self.newest_of(0)
    }

    /// A member's name as an index.
    pub fn index_of(&self, name: &MemberId) -> usize {
        self.names.iter().position(|n| n == name).expect("only known names are used")
    }

    /// Real milliseconds.
    pub fn now_ms(&self) -> u64 {
        self.now / MS
    }

    /// A member's clock, ms.
    pub fn clock(&self, m: usize) -> u64 {
        self.members[m].clock.ms(self.now)
    }

    /// The wall clock, ms since 1970.
    pub fn unix_ms(&self) -> u64 {
        (EPOCH_UNIX_MS + self.now / MS).saturating_add_signed(self.wall_jump_ms)
    }

    /// A line for the trace.
    pub fn log(&mut self, line: impl FnOnce() -> String) {
        let now = self.now;
        self.trace.line(now, line);
    }

    /// Schedules an event for `member` after `delay`.
    pub fn at(&mut self, delay: Micros, member: usize, what: What) {
        self.seq += 1;
        self.queue.push(Event { at: self.now + delay, seq: self.seq, member, what });
    }

    /// Schedules an event at a real time.
    pub fn at_real(&mut self, at: Micros, member: usize, what: What) {
        let delay = at.saturating_sub(self.now);
        self.at(delay, member, what);
    }

    /// Sends a message on one path; the network may lose, delay or double it.
    pub fn send(&mut self, from: usize, to: usize, path: usize, msg: Msg) {
        if !self.net.open(from, to, path) || self.rng.chance(self.net.loss) {
            self.stats.lost += 1;
            return;
        }
        let is_far = self.scenario.site_of(from) != self.scenario.site_of(to);
        let distance_ms = self.scenario.sites.filter(|_| is_far).map_or(0, |s| s.distance_ms);
        let delay = self.net.delay(from, to, &mut self.rng) + distance_ms * MS;
        if self.net.twice > 0 && self.rng.chance(self.net.twice) {
            let again = self.net.delay(from, to, &mut self.rng) * 3;
            self.at(again, to, What::Deliver { from, path, msg: msg.clone() });
        }
        self.at(delay, to, What::Deliver { from, path, msg });
    }

    /// Sends on the path that the sender believes to work.
    pub fn send_any(&mut self, from: usize, to: usize, msg: Msg) {
        let path = self.path_to(from, to);
        self.send(from, to, path, msg);
    }

    /// The path on which `to` was last seen, or any path.
    pub fn path_to(&mut self, from: usize, to: usize) -> usize {
        let heard = &self.members[from].agent.paths[to];
        match (heard[0], heard[1]) {
            (Some(a), Some(b)) if a.abs_diff(b) > 300 => usize::from(b > a),
            (Some(_), None) => 0,
            (None, Some(_)) => 1,
            _ => self.rng.index(PATHS),
        }
    }

    /// Handles one event. Returns false if the queue is empty.
    pub fn step(&mut self) -> bool {
        let Some(event) = self.queue.pop() else { return false };
        self.now = event.at;
        self.handle(event);
        self.check();
        true
    }

    /// When the run began to heal (0: not yet), for liveness.
    pub fn healing_since(&self) -> Micros {
        self.started_at
    }

    /// Marks the end of the fault phase.
    pub fn set_healing(&mut self) {
        self.storm = false;
        self.started_at = self.now;
    }

    fn handle(&mut self, event: Event) {
        let m = event.member;
        if let Some(process) = event.process()
            && self.members[m].is_paused(process)
        {
            self.members[m].deferred.push(event);
            return;
        }
        match event.what {
            What::Deliver { from, path, msg } => self.deliver(m, from, path, msg),
            What::Beat { life } => self.on_beat(m, life),
            What::Wake { life } => self.on_wake(m, life),
            What::RaftTick { life } => self.on_raft_tick(m, life),
            What::Apply { life } => self.on_apply(m, life),
            What::Written { life, write } => self.on_written(m, life, write),
            What::Step { life, id } => self.on_step(m, life, id),
            What::Fence { life, below } => self.on_fence(m, life, below),
            What::AgentStarts => self.agent_starts(m),
            What::Extend { generation, until } => self.on_extend(m, generation, until),
            What::Deadline => self.on_deadline(m),
            What::Killed { life } => self.on_killed(m, life),
            What::Flush { life, upto } => self.on_flush(m, life, upto),
            What::DatabaseTick { life } => self.on_database_tick(m, life),
            What::Reloaded { life, sender } => self.on_reloaded(m, life, sender),
            What::ArchiverTick { session } => self.on_archiver_tick(m, session),
            What::Archived { session, upto, durable } => {
                self.on_archived(m, session, upto, durable);
            }
            What::FenceArchive { life, generation, put } => {
                self.on_fence_archive(m, life, generation, put);
            }
            What::Order { life, client, commit } => self.on_order(m, life, client, commit),
            What::GroupTick => self.on_group_tick(),
            What::Client { client } => self.on_client(client),
            What::Tie(life, event) => self.on_tie_event(m, life, event),
            What::Fault => self.on_fault(),
            What::Mend(mend) => self.on_mend(m, mend),
            What::Heal => self.heal(),
            What::Resume(process) => self.resume(m, process),
        }
    }

    fn deliver(&mut self, m: usize, from: usize, path: usize, msg: Msg) {
        if !self.net.open(from, m, path) || !self.members[m].powered {
            return;
        }
        match msg.process() {
            Some(Process::Agent) if self.members[m].agent.up => {
                self.agent_hears(m, from, path, msg);
            }
            Some(Process::Database) => self.database_hears(m, from, path, msg),
            _ => {
                if let Msg::ArchiveWal { session, start, records, timeline } = msg {
                    self.archiver_hears(m, session, start, &records, timeline);
                }
            }
        }
    }

    /// Resumes a paused process, and delivers its deferred events in order.
    pub fn resume(&mut self, m: usize, process: Process) {
        if !self.members[m].is_paused(process) {
            return;
        }
        self.log(|| format!("m{m}: {process:?} goes on"));
        self.members[m].paused[process as usize] = false;
        match process {
            // The first thing it does on any wake-up.
            Process::Guard => {
                let now = self.clock(m);
                let guard = &mut self.members[m].guard;
                guard.late = guard.deadline().is_some_and(|deadline| now >= deadline);
                self.on_deadline(m);
            }
            Process::Database => self.members[m].db.hung_since = None,
            Process::Agent => {}
        }
        let (mine, rest) = std::mem::take(&mut self.members[m].deferred)
            .into_iter()
            .partition(|e: &Event| e.process() == Some(process));
        self.members[m].deferred = rest;
        let mine: Vec<Event> = mine;
        for event in mine {
            self.at(0, m, event.what);
        }
    }
}
