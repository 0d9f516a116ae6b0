//! The group membership and replication state that a simulated Galera or Group Replication
//! server reports.

use super::{Make, State};
use crate::{clock::MS, world::World};
use sempre_model::{GroupView, Lsn, observation::Database};

/// How long a MySQL server tries to join the group, µs.
const TRIES_FOR_US: u64 = 20_000 * MS;
/// The time without a majority after which the group's network counts as down.
const CUT_AFTER_US: u64 = 1_500 * MS;

impl World {
    /// Adds the group view to the report of a database that answers.
    pub(crate) fn add_group_view(&self, m: usize, database: &mut Database) {
        let machine = &self.members[m];
        let (agent, data, db) = (&machine.agent, &machine.data, &machine.db);
        let Some(seat) = &db.seat else { return };
        let mysql = self.scenario.group == Some(Make::GroupReplication);
        let cut = mysql && seat.alone_since.is_some_and(|since| self.now - since >= CUT_AFTER_US);
        let (ready, size) = seat.says;
        let end = seat
            .group
            .map_or(0, |g| self.groups.all[g].log[..seat.received].last().map_or(0, |r| r.lsn));
        let looks = seat.state == State::Looking && self.now - seat.since < TRIES_FOR_US;
        let known =
            agent.group_since.filter(|(life, says, _)| (*life, *says) == (db.life, seat.says));
        database.lsn = Lsn(end.max(data.flushed_lsn()));
        database.group = Some(GroupView {
            ready,
            connected: !mysql || looks || matches!(seat.state, State::Copying(_) | State::In),
            cut,
            synced: ready && seat.received == data.log.len(),
            size,
            lasts_ms: known.map_or(0, |(_, _, since)| (self.now - since) / MS),
            queue: seat.received.saturating_sub(data.log.len()) as u64,
            ..GroupView::default()
        });
    }

    /// Tracks how long the database's group view has been unchanged.
    pub(crate) fn watch_group(&mut self, m: usize) {
        let now = self.now;
        let machine = &mut self.members[m];
        let Some(seat) = machine.db.seat.as_ref().filter(|_| machine.db.hung_since.is_none())
        else {
            machine.agent.group_since = None;
            return;
        };
        let known = machine.agent.group_since;
        let same =
            known.is_some_and(|(life, says, _)| (life, says) == (machine.db.life, seat.says));
        if !same {
            machine.agent.group_since = Some((machine.db.life, seat.says, now));
        }
    }
}
