//! The clients and the invariants. The oracle sees the whole cluster at one instant.

use super::{Script, World, faults::Fault, server::ELECTION_TIMEOUT_MS};
use crate::oracle::Violation;
use sempre_model::{Generation, Phase, replica_set::ServerState};
use std::collections::BTreeMap;

/// The time limit for an election and the first write, after a failure is detected, ms.
const FAILOVER_MS: u64 = 1_000;

#[derive(Debug, Default)]
pub struct Oracle {
    pub violation: Option<Violation>,
    /// The winner of each term.
    winners: BTreeMap<u64, usize>,
    /// For each term, the length of the oplog up to its last acknowledged write.
    acknowledged: BTreeMap<u64, usize>,
    /// When the newest acknowledged write was sent.
    written_at: u64,
    /// The term of the primary that had the single fault, and the deadline for its successor.
    deadline: Option<(u64, u64)>,
}

impl World {
    /// The primary of the newest term.
    pub fn primary(&self) -> Option<usize> {
        let primaries = self.all().filter(|m| self.servers[*m].is_primary());
        primaries.max_by_key(|m| self.servers[*m].data.term)
    }

    pub fn note_election(&mut self, m: usize, term: u64) {
        self.stats.failovers += u64::from(term > 1);
        if let Some(other) = self.oracle.winners.insert(term, m) {
            self.violated("one-primary-per-term", format!("m{other} and m{m} won term {term}"));
        }
    }

    pub fn note_fault(&mut self, fault: Fault, m: usize) {
        let policy = &self.record.policy;
        let detection_ms = match fault {
            // The first native election can split the votes.
            _ if self.scenario.step_up_fails => 2 * ELECTION_TIMEOUT_MS * 115 / 100,
            Fault::Crash => 0,
            Fault::Hang => policy.hang_ms,
            _ => policy.detect_ms,
        };
        if self.scenario.script == Script::SingleFault {
            let deadline = self.now + detection_ms + FAILOVER_MS;
            self.oracle.deadline = Some((self.servers[m].data.term, deadline));
        }
    }

    /// Checks a change of the cluster state.
    pub fn check_record(&mut self, before: Generation) {
        let generation = self.record.generation;
        let stored = self.record.primary.as_ref().map(|name| self.index_of(name));
        if generation < before {
            self.violated("generation-rises", format!("it fell from {before} to {generation}"));
        }
        if let Some(m) = stored.filter(|m| self.oracle.winners.get(&generation.0) != Some(m)) {
            self.violated("stores-the-winner", format!("m{m} did not win term {generation}"));
        }
    }

    /// Whether a client of some agent reaches this server.
    fn is_routed_to(&self, m: usize) -> bool {
        let routes = |via: usize| self.agents[via].as_ref().is_some_and(|a| a.route == Some(m));
        self.answers(m) && self.all().any(|via| routes(via) && self.linked(via, m))
    }

    /// Writes to every primary that has clients, and checks the invariants of a tick.
    pub fn check(&mut self) {
        for m in self.all() {
            if self.servers[m].is_primary() {
                self.write(m);
                self.check_writes(m);
            }
        }
        if self.scenario.script == Script::AgentsOnly
            && let Some(m) = self.all().find(|m| self.servers[*m].data.term > 1)
        {
            self.violated("no-needless-election", format!("m{m} is in a new term"));
        }
        let Some((term, deadline)) = self.oracle.deadline else { return };
        // With an arbiter, majority writes wait for the old primary.
        let serves = |m: usize| {
            let new = self.servers[m].data.term;
            let commits = self.scenario.arbiter || self.oracle.acknowledged.contains_key(&new);
            new > term && self.is_routed_to(m) && commits
        };
        if self.primary().is_some_and(serves) {
            self.oracle.deadline = None;
        } else if self.now > deadline {
            self.violated("failover-time", format!("no primary serves after term {term}"));
        }
    }

    fn write(&mut self, m: usize) {
        let has_client = self.is_routed_to(m);
        let server = &mut self.servers[m];
        let (term, committed) = (server.data.term, server.process.committed);
        // The first entry of a term is not a client's.
        let is_write = committed > 1 && server.data.oplog[committed - 2].0 == term;
        if is_write && self.oracle.acknowledged.insert(term, committed) != Some(committed) {
            self.stats.commits += 1;
            self.oracle.written_at = server.data.oplog[committed - 1].1;
        }
        if has_client && !server.process.blocks_writes && self.rng.chance(700) {
            server.data.oplog.push((term, self.now));
        }
    }

    /// A primary has the acknowledged writes of all terms up to its own.
    fn check_writes(&mut self, m: usize) {
        let data = &self.servers[m].data;
        let mut earlier = self.oracle.acknowledged.range(..=data.term);
        let lost =
            earlier.find(|(term, end)| data.oplog.get(**end - 1).is_none_or(|e| e.0 != **term));
        if let Some((term, end)) = lost {
            self.violated(
                "acknowledged",
                format!("the primary m{m} lacks entry {end} of term {term}"),
            );
        }
    }

    /// Whether exactly the cluster's members vote in the primary's configuration, and have data.
    pub fn completeness(&self, primary: usize) -> Result<(), String> {
        let config = &self.servers[primary].data.config;
        let needed = self.servers[primary].data.truncated.max(1);
        let is_complete = |m: &usize| match config.members.get(m) {
            None => !self.is_member(*m),
            Some(rights) => {
                let (own, name) = (&self.servers[*m], &self.members[*m].name);
                self.is_member(*m)
                    && own.data.config.id == config.id
                    && !self.record.reinits.contains_key(name)
                    && (rights.arbiter || rights.electable && own.data.oplog.len() >= needed)
            }
        };
        match self.all().find(|m| !is_complete(m)) {
            Some(m) => Err(format!("m{m} is incomplete: {config:?}, {:?}", self.record.reinits)),
            None => Ok(()),
        }
    }

    /// Whether all members follow one primary, which the cluster state names and clients reach.
    pub fn health(&self) -> Result<(), String> {
        let primary = self.primary().ok_or("there is no primary")?;
        self.completeness(primary)?;
        let (record, term) = (&self.record, self.servers[primary].data.term);
        let stored = (record.primary.as_ref(), record.generation.0, &record.phase);
        if stored != (Some(&self.members[primary].name), term, &Phase::Serving) {
            return Err(format!(
                "m{primary} won term {term}, but the cluster state has {stored:?}"
            ));
        }
        for m in self.all().filter(|m| self.is_member(*m)) {
            let process = &self.servers[m].process;
            let follows = match process.state {
                ServerState::Secondary => process.source.is_some_and(|(from, _)| from == primary),
                state => m == primary || state == ServerState::Arbiter,
            };
            if !follows || self.agents[m].as_ref().is_none_or(|a| a.route != Some(primary)) {
                return Err(format!("m{m} is {:?}, and does not follow m{primary}", process.state));
            }
        }
        if !record.restarts.is_empty()
            || record.sync.members.len() + 1 != record.data_members().count()
        {
            return Err(format!("restarts {:?}, sync set {:?}", record.restarts, record.sync));
        }
        match self.now - self.oracle.written_at < 300 {
            true => Ok(()),
            false => Err("no write is acknowledged".into()),
        }
    }
}
