//! Carries the reports between the sites.

use crate::{event::Msg, world::World};
use sempre_model::MemberId;
use std::rc::Rc;

/// The interval between proposals of a description, ms.
const INTERVAL_MS: u64 = 250;

impl World {
    /// Proposes the other site's description, and sends a report to that site, if they are due.
    pub(crate) fn report_to_other_site(&mut self, m: usize) {
        let now = self.clock(m);
        let agent = &mut self.members[m].agent;
        if now >= agent.described_at + INTERVAL_MS
            && let Some(change) = agent.state.other_site_change(now)
        {
            agent.described_at = now;
            self.ask_leader(m, change);
        }
        let state = &mut self.members[m].agent.state;
        let Some(message) = state.next_site_message(now).map(Rc::new) else { return };
        for member in state.record.clone().remote_members() {
            self.send_any(m, self.index_of(&member.name), Msg::Site(message.clone()));
        }
    }

    /// The member whose log `m` compares its own with. In a pair of sites, it is the followed
    /// primary, which must still run as a primary.
    pub(crate) fn rejoin_source(&self, m: usize, upstream: &MemberId) -> Option<usize> {
        if !self.has_sites() {
            return Some(self.index_of(upstream));
        }
        let source = self.index_of(self.members[m].agent.doing.as_ref()?.primary.as_ref()?);
        self.members[source].db.is_primary().then_some(source)
    }
}
