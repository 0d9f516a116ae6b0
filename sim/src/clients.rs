//! Simulated clients. Most connect through routing, and some use any database that accepts them.

use crate::{
    clock::{MS, Micros},
    database::{Running, Waiting},
    event::What,
    world::World,
};
use sempre_model::{Phase, observation::DiskState};

/// A client's timeout.
const TIMEOUT_US: Micros = 2_000 * MS;

/// A client.
#[derive(Clone, Debug, Default)]
pub struct Client {
    /// The client bypasses routing and uses any database that accepts it.
    pub stubborn: bool,
    /// The member whose response it awaits.
    pub at: Option<usize>,
    /// The start of the wait.
    pub since: Micros,
}

impl World {
    /// A client's next action.
    pub fn on_client(&mut self, client: usize) {
        let pause = self.rng.range(5, 60) * MS;
        self.at(pause, 0, What::Client { client });
        let state = &self.clients[client];
        if state.at.is_some() && self.now - state.since < TIMEOUT_US {
            return;
        }
        let able: Vec<usize> = (0..self.members.len())
            .filter(|m| self.takes_clients(*m) && (state.stubborn || self.routed(*m)))
            .collect();
        let Some(m) = self.rng.pick(&able) else { return };
        if !self.makes_groups() && self.rng.chance(250) {
            self.read(m);
        } else {
            self.write(m, client);
        }
    }

    /// Whether the database accepts clients.
    pub fn takes_clients(&self, m: usize) -> bool {
        let machine = &self.members[m];
        if let Some(seat) = &machine.db.seat {
            let answers = machine.db.running == Running::Up && machine.db.hung_since.is_none();
            return answers && seat.open && seat.says.0;
        }
        machine.db.is_primary()
            && machine.data.admitted
            && machine.db.hung_since.is_none()
            && !machine.db.stopping
    }

    /// Whether routing leads to `m`: the lease holder or, in a group, the primary of the cluster
    /// state.
    pub fn routed(&self, m: usize) -> bool {
        let machine = &self.members[m];
        if self.makes_groups() {
            let record = &machine.agent.state.record;
            let named = record.primary.as_ref() == Some(&self.names[m]);
            return machine.agent.up && record.phase == Phase::Serving && named;
        }
        machine.agent.up
            && machine.agent.state.record.phase == Phase::Serving
            && self.lease_until(m).is_some()
    }

    fn write(&mut self, m: usize, client: usize) {
        if self.members[m].disk.state == DiskState::Full {
            return;
        }
        let bytes = if self.rng.chance(5) { 20 << 20 } else { self.rng.range(100, 8_000) };
        let commit = self.next_commit;
        self.next_commit += 1;
        let now = self.now;
        if self.makes_groups() {
            self.clients[client].at = Some(m);
            self.clients[client].since = now;
            let (life, delay) = (self.members[m].db.life, self.rng.range(200, 5_000));
            self.at(delay, m, What::Order { life, client, commit });
            return;
        }
        let machine = &mut self.members[m];
        debug_assert!(machine.db.running == Running::Up);
        let timeline = machine.data.timeline();
        let record = machine.data.append(timeline, bytes, commit);
        let waiting = Waiting { lsn: record.lsn, hash: record.hash, client, commit };
        machine.db.waiting.push(waiting);
        self.clients[client].at = Some(m);
        self.clients[client].since = now;
        self.flush_soon(m);
    }

    /// A client reads from `m`. The data that it sees must never be lost.
    fn read(&mut self, m: usize) {
        let machine = &self.members[m];
        let waits_from = machine.db.waiting.first().map_or(u64::MAX, |w| w.lsn);
        let log = &machine.data.log;
        let visible = log.partition_point(|r| r.lsn < waits_from).min(machine.data.flushed);
        // The newest visible commit implies all earlier ones.
        let Some(newest) = log[..visible].iter().rev().find(|r| r.commit != 0).copied() else {
            return;
        };
        self.stats.reads += 1;
        self.client_knows(m, newest.lsn, newest.hash, "read");
    }
}
