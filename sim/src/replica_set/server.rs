//! A model of MongoDB's replication protocol, with sempre's settings: no chaining and no catch-up.

use super::{World, faults::Fault};
use sempre_decide::replica_set::config::Reconfig;
use sempre_model::replica_set::ServerState::{self, *};
use std::collections::BTreeMap;

const HEARTBEAT_MS: u64 = 200;
const HEARTBEAT_TIMEOUT_MS: u64 = 2_000;
pub const ELECTION_TIMEOUT_MS: u64 = 5_000;
/// How long a secondary waits on a silent sync source, ms.
const FETCH_TIMEOUT_MS: u64 = 10_000;

/// The term of the newest oplog entry, and the number of entries.
pub type Position = (u64, usize);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rights {
    pub votes: bool,
    pub electable: bool,
    pub arbiter: bool,
}

#[derive(Clone, Debug, Default)]
pub struct Config {
    /// The term and the version, by which configurations are ordered.
    pub id: (u64, i64),
    pub members: BTreeMap<usize, Rights>,
}

impl Config {
    fn voters(&self) -> impl Iterator<Item = usize> {
        self.members.iter().filter(|(_, rights)| rights.votes).map(|(m, _)| *m)
    }

    fn has_majority(&self, counts: impl Fn(usize) -> bool) -> bool {
        self.voters().filter(|m| counts(*m)).count() > self.voters().count() / 2
    }

    fn is_electable(&self, m: usize) -> bool {
        self.members.get(&m).is_some_and(|rights| rights.electable)
    }
}

/// The contents of a data directory.
#[derive(Debug, Default)]
pub struct Data {
    pub term: u64,
    voted_in: u64,
    /// The term and the time of each entry. It is empty until the initial sync has ended.
    pub oplog: Vec<(u64, u64)>,
    /// The number of entries that were truncated from the front of the oplog.
    pub truncated: usize,
    pub config: Config,
}

/// The last heartbeat of another server.
#[derive(Clone, Copy, Debug)]
pub struct Peer {
    pub at: u64,
    pub state: ServerState,
    pub newest: (u64, u64),
    config: (u64, i64),
}

/// The state that ends with the process.
#[derive(Debug, Default)]
pub struct Process {
    /// The time from which it answers.
    pub ready_at: u64,
    pub state: ServerState,
    pub peers: BTreeMap<usize, Peer>,
    /// The sync source, and the time of its last answer.
    pub source: Option<(usize, u64)>,
    pub too_stale: bool,
    pub frozen_until: u64,
    /// It accepts no writes, because it is about to step down.
    pub blocks_writes: bool,
    pub elected_at: u64,
    /// Primary: the number of entries that are committed.
    pub committed: usize,
    /// Primary: the number of entries that each server has acknowledged.
    pub acknowledged: BTreeMap<usize, usize>,
    /// The entries that must be committed before the next reconfiguration.
    config_barrier: usize,
    /// The term for which it has passed the dry run.
    stands_in: Option<u64>,
    heartbeat_at: u64,
    election_at: u64,
    cloned_ticks: u64,
}

#[derive(Debug, Default)]
pub struct Server {
    pub has_directory: bool,
    pub data: Data,
    pub is_running: bool,
    pub process: Process,
    /// The ID of the last process.
    pub pid: i32,
    /// The last process exited unexpectedly.
    pub has_crashed: bool,
}

impl Server {
    pub fn new(is_first: bool) -> Self {
        let mut server = Self { has_directory: is_first, ..Self::default() };
        if is_first {
            let rights = Rights { votes: true, electable: true, arbiter: false };
            server.data.config = Config { id: (0, 1), members: [(0, rights)].into() };
            server.data.oplog.push((0, 0));
        }
        server
    }

    /// The term and the time of the newest oplog entry.
    pub fn newest(&self) -> (u64, u64) {
        self.data.oplog.last().copied().unwrap_or_default()
    }

    pub fn position(&self) -> Position {
        (self.newest().0, self.data.oplog.len())
    }

    pub fn is_primary(&self) -> bool {
        self.process.state == Primary
    }

    pub fn is_term_committed(&self) -> bool {
        self.data.oplog[..self.process.committed].last().is_some_and(|e| e.0 == self.data.term)
    }

    pub fn stop(&mut self) {
        (self.is_running, self.process) = (false, Process::default());
    }

    pub fn erase(&mut self) {
        *self = Self { pid: self.pid, has_crashed: self.has_crashed, ..Self::default() };
    }
}

impl World {
    pub fn start_server(&mut self, m: usize) {
        let ready_at = self.now + self.rng.range(200, 900);
        let election_at = ready_at + self.election_timeout();
        let server = &mut self.servers[m];
        (server.has_directory, server.is_running, server.has_crashed) = (true, true, false);
        server.pid += 1;
        server.process = Process { ready_at, election_at, ..Process::default() };
    }

    pub fn crash_server(&mut self, m: usize) {
        if self.servers[m].is_running {
            self.servers[m].stop();
            self.servers[m].has_crashed = true;
        }
        self.active.retain(|active| (active.fault, active.member) != (Fault::Hang, m));
    }

    pub fn answers(&self, m: usize) -> bool {
        let server = &self.servers[m];
        server.is_running && self.now >= server.process.ready_at && !self.has(m, Fault::Hang)
    }

    fn reaches(&self, from: usize, to: usize) -> bool {
        self.answers(to) && self.linked(from, to)
    }

    fn can_write(&self, m: usize) -> bool {
        !self.has(m, Fault::StalledDisk)
    }

    fn election_timeout(&mut self) -> u64 {
        self.rng.range(ELECTION_TIMEOUT_MS, ELECTION_TIMEOUT_MS * 115 / 100)
    }

    pub fn run_server(&mut self, m: usize) {
        if !self.answers(m) {
            return;
        }
        if self.has(m, Fault::FullDisk) && self.rng.chance(30) {
            self.log(format!("m{m}: aborts at a checkpoint"));
            return self.crash_server(m);
        }
        self.update_state(m);
        if self.now >= self.servers[m].process.heartbeat_at {
            self.exchange_heartbeats(m);
        }
        let process = &mut self.servers[m].process;
        if let Some(term) = process.stands_in.take() {
            return self.hold_election(m, term);
        }
        let (state, is_overdue) = (process.state, self.now >= process.election_at);
        match state {
            Primary => self.lead(m),
            Secondary if is_overdue || self.servers[m].data.config.voters().eq([m]) => {
                self.servers[m].process.election_at = self.now + self.election_timeout();
                self.stand(m, true);
            }
            Secondary | Recovering | Cloning => self.replicate(m),
            _ => {}
        }
    }

    fn update_state(&mut self, m: usize) {
        let Server { data, process, .. } = &mut self.servers[m];
        process.state = match data.config.members.get(&m) {
            None => Outside,
            Some(rights) if rights.arbiter => Arbiter,
            Some(_) if data.oplog.is_empty() => Cloning,
            Some(_) if process.too_stale => Recovering,
            Some(_) if process.state == Primary => Primary,
            Some(_) => Secondary,
        };
    }

    fn exchange_heartbeats(&mut self, m: usize) {
        self.servers[m].process.heartbeat_at = self.now + HEARTBEAT_MS;
        for other in self.all() {
            if other == m || !self.servers[m].data.config.members.contains_key(&other) {
                continue;
            }
            let is_refused = !self.servers[other].is_running && self.linked(m, other);
            if self.reaches(m, other) {
                self.hear(other, m);
                self.hear(m, other);
            } else if let Some(peer) = self.servers[m].process.peers.get_mut(&other)
                && (is_refused || self.now - peer.at >= HEARTBEAT_TIMEOUT_MS)
            {
                peer.state = Down;
            }
        }
    }

    fn hear(&mut self, m: usize, from: usize) {
        let sender = &self.servers[from];
        let (term, state, config) = (sender.data.term, sender.process.state, sender.data.config.id);
        let peer = Peer { at: self.now, state, newest: sender.newest(), config };
        self.learn_term(m, term);
        if config > self.servers[m].data.config.id && self.can_write(m) {
            self.servers[m].data.config = self.servers[from].data.config.clone();
            self.update_state(m);
        }
        if state == Primary && term == self.servers[m].data.term {
            self.servers[m].process.election_at = self.now + self.election_timeout();
        }
        self.servers[m].process.peers.insert(from, peer);
    }

    fn learn_term(&mut self, m: usize, term: u64) {
        if term > self.servers[m].data.term {
            self.servers[m].data.term = term;
            self.step_down(m, "it has seen a newer term");
        }
    }

    pub fn step_down(&mut self, m: usize, why: &str) {
        if self.servers[m].is_primary() {
            self.log(format!("m{m}: steps down: {why}"));
            let election_at = self.now + self.election_timeout();
            let process = &mut self.servers[m].process;
            (process.state, process.election_at, process.committed) = (Secondary, election_at, 0);
        }
    }

    /// The secondary that may succeed a primary without loss, as `replSetStepDown` requires.
    pub fn successor(&self, m: usize) -> Option<usize> {
        let Server { data, process, .. } = &self.servers[m];
        let has_all = |other: usize| process.acknowledged.get(&other) == Some(&data.oplog.len());
        let able = |o: &usize| *o != m && has_all(*o) && data.config.is_electable(*o);
        self.all().find(able).filter(|_| process.committed == data.oplog.len())
    }

    /// Steps down, and asks a secondary that has caught up to stand.
    pub fn hand_off(&mut self, m: usize, why: &str) {
        let successor = self.successor(m).filter(|_| self.servers[m].is_primary());
        self.step_down(m, why);
        if let Some(successor) = successor.filter(|to| self.reaches(m, *to)) {
            self.stand(successor, false);
        }
    }

    /// Closes the connections to a server.
    pub fn disconnect(&mut self, m: usize, from: usize) {
        let process = &mut self.servers[m].process;
        process.source.take_if(|(source, _)| *source == from);
        process.peers.entry(from).and_modify(|peer| peer.state = Down);
    }

    /// The peers that a server believes to be primaries.
    fn known_primaries(&self, m: usize) -> impl Iterator<Item = (usize, &Peer)> {
        let peers = self.servers[m].process.peers.iter();
        peers.filter(|(_, peer)| peer.state == Primary).map(|(other, peer)| (*other, peer))
    }

    fn would_vote(&self, voter: usize, candidate: usize, term: u64) -> bool {
        let (own, other) = (&self.servers[voter], &self.servers[candidate]);
        let sees_primary = self.known_primaries(voter).any(|(primary, _)| primary != candidate);
        self.reaches(candidate, voter)
            && own.process.state != Outside
            && term >= own.data.term
            && other.data.config.id >= own.data.config.id
            && other.position() >= own.position()
            && !(own.process.state == Arbiter && sees_primary)
    }

    /// Begins an election. The votes are counted in the next tick, so candidates can split them.
    pub fn stand(&mut self, m: usize, dry_run: bool) {
        let Server { data, process, .. } = &self.servers[m];
        let may = process.state == Secondary
            && process.stands_in.is_none()
            && self.now >= process.frozen_until
            && data.config.is_electable(m)
            && self.can_write(m);
        if may && (!dry_run || data.config.has_majority(|v| self.would_vote(v, m, data.term))) {
            let Server { data, process, .. } = &mut self.servers[m];
            data.term += 1;
            (data.voted_in, process.stands_in) = (data.term, Some(data.term));
        }
    }

    fn hold_election(&mut self, m: usize, term: u64) {
        let (config, mut votes) = (self.servers[m].data.config.clone(), vec![m]);
        for voter in config.voters() {
            if !self.reaches(m, voter) {
                continue;
            }
            self.learn_term(voter, term);
            self.learn_term(m, self.servers[voter].data.term);
            let is_free = self.servers[voter].data.voted_in < term && self.can_write(voter);
            if is_free && self.would_vote(voter, m, term) {
                self.servers[voter].data.voted_in = term;
                votes.push(voter);
            }
        }
        let Server { data, process, .. } = &mut self.servers[m];
        if data.term != term || !config.has_majority(|voter| votes.contains(&voter)) {
            return self.log(format!("m{m}: loses the election of term {term}"));
        }
        data.oplog.push((term, self.now));
        data.config.id.0 = term;
        (process.state, process.source, process.elected_at) = (Primary, None, self.now);
        (process.config_barrier, process.blocks_writes) = (data.oplog.len(), false);
        process.acknowledged.clear();
        self.log(format!("m{m}: wins the election of term {term} with the votes of {votes:?}"));
        self.note_election(m, term);
        self.exchange_heartbeats(m);
    }

    /// The number of entries that a write majority of the current configuration has.
    fn majority_position(&self, m: usize) -> usize {
        let Server { data: Data { config, .. }, process, .. } = &self.servers[m];
        let data_voters = config.voters().filter(|voter| !config.members[voter].arbiter);
        let mut ends: Vec<_> =
            data_voters.map(|v| process.acknowledged.get(&v).copied().unwrap_or(0)).collect();
        ends.sort_unstable();
        ends[ends.len().saturating_sub(config.voters().count() / 2 + 1)]
    }

    fn lead(&mut self, m: usize) {
        if self.can_write(m) {
            let end = self.servers[m].data.oplog.len();
            self.servers[m].process.acknowledged.insert(m, end);
        }
        let (end, now) = (self.majority_position(m), self.now);
        let Server { data, process, .. } = &mut self.servers[m];
        if end > process.committed && data.oplog[end - 1].0 == data.term {
            process.committed = end;
        }
        let heard_at = |v| process.peers.get(&v).map_or(0, |peer| peer.at).max(process.elected_at);
        if !data.config.has_majority(|v| v == m || now - heard_at(v) < ELECTION_TIMEOUT_MS) {
            self.step_down(m, "it has no majority");
        }
    }

    fn replicate(&mut self, m: usize) {
        let newest = self.known_primaries(m).max_by_key(|(_, peer)| peer.newest).map(|(p, _)| p);
        let chosen = newest.filter(|primary| self.reaches(m, *primary)).map(|p| (p, self.now));
        let Some((source, answered_at)) = self.servers[m].process.source.or(chosen) else { return };
        if !self.reaches(m, source) {
            let is_refused = !self.servers[source].is_running && self.linked(m, source);
            let gives_up = is_refused || self.now - answered_at >= FETCH_TIMEOUT_MS;
            self.servers[m].process.source.take_if(|_| gives_up);
            return;
        }
        let (own, theirs) = (&self.servers[m], &self.servers[source]);
        let is_usable = theirs.is_primary() && theirs.position() >= own.position();
        self.servers[m].process.source = is_usable.then_some((source, self.now));
        if is_usable && self.can_write(m) && self.rng.chance(700) {
            self.fetch(m, source);
        }
    }

    fn fetch(&mut self, m: usize, source: usize) {
        let [own, theirs] = self.servers.get_disjoint_mut([m, source]).expect("two servers");
        let (oplog, full) = (&mut own.data.oplog, &theirs.data.oplog);
        let common = (0..oplog.len()).rfind(|i| full.get(*i) == oplog.get(*i)).map_or(0, |i| i + 1);
        if oplog.is_empty() {
            own.process.cloned_ticks += 1;
            if own.process.cloned_ticks < 15 {
                return;
            }
        } else if common < theirs.data.truncated {
            (own.process.too_stale, own.process.source) = (true, None);
            return;
        } else if common < oplog.len() {
            self.stats.count("rollback");
        }
        oplog.truncate(common);
        oplog.extend(&full[common..]);
        own.process.too_stale = false;
        // The report of the position carries the term, and a newer one deposes the primary.
        let term = own.data.term;
        theirs.process.acknowledged.insert(m, oplog.len());
        self.learn_term(source, term);
        self.learn_term(m, self.servers[source].data.term);
    }

    /// A reconfiguration that is not forced. Returns whether the server accepted it.
    pub fn reconfigure(&mut self, m: usize, version: i64, change: &Reconfig) -> bool {
        let Server { data: Data { config, .. }, process, .. } = &self.servers[m];
        let mut next = Config { id: (config.id.0, version + 1), members: config.members.clone() };
        match change {
            Reconfig::Settings { .. } => None,
            Reconfig::Remove(host) => next.members.remove(&self.index_at(host)),
            Reconfig::Add { host, arbiter } => {
                let rights = Rights { votes: *arbiter, electable: false, arbiter: *arbiter };
                next.members.insert(self.index_at(host), rights)
            }
            Reconfig::Rights { host, votes, electable, .. } => {
                let rights = Rights { votes: *votes, electable: *electable, arbiter: false };
                next.members.insert(self.index_at(host), rights)
            }
        };
        let has_config = |v| v == m || process.peers.get(&v).is_some_and(|p| p.config == config.id);
        let is_safe = process.state == Primary
            && config.id.1 == version
            && self.can_write(m)
            && config.has_majority(has_config)
            && self.majority_position(m) >= process.config_barrier
            && next.is_electable(m)
            && next.has_majority(|voter| self.reaches(m, voter));
        if is_safe {
            let Server { data, process, .. } = &mut self.servers[m];
            (data.config, process.config_barrier) = (next, process.committed);
        }
        is_safe
    }
}
