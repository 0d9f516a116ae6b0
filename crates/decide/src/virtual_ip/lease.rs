//! The lease of a virtual IP, which keeps the address from being on two hosts.
//!
//! A member has the address for [`TERM_MS`] from the time at which it sent a request that a
//! majority of the voters granted. A voter grants nothing to another member until its grants have
//! ended or were released. The times are constants, so a policy change cannot shorten a grant.

use crate::Millis;
use sempre_model::{ClusterState, MemberId, NodeId, virtual_ip::LeaseRequest};
use std::{collections::BTreeSet, net::IpAddr};

/// How long a member keeps an address after a request, ms.
pub const TERM_MS: u64 = 1_400;
/// How late the kernel may remove an expired address, ms. Linux checks lifetimes at most once a
/// second, on a coarse timer.
pub const KERNEL_DELAY_MS: u64 = 1_100;

fn grant_ms(record: &ClusterState) -> u64 {
    record.policy.lease_as_voter_ms(TERM_MS + KERNEL_DELAY_MS)
}

#[derive(Clone, Debug)]
struct Grant {
    address: IpAddr,
    member: MemberId,
    token: u64,
    until: Millis,
}

/// A member's outstanding grants, and its knowledge of the voters.
#[derive(Clone, Debug)]
pub struct Grants {
    started: Millis,
    voters: BTreeSet<NodeId>,
    voters_since: Millis,
    grants: Vec<Grant>,
}

impl Grants {
    /// The state of an agent that starts at `now`. It grants nothing until its predecessor's grants
    /// have ended.
    pub fn new(now: Millis) -> Self {
        Self { started: now, voters: BTreeSet::new(), voters_since: now, grants: Vec::new() }
    }

    /// Records the current Raft voters.
    pub fn set_voters(&mut self, voters: &BTreeSet<NodeId>, now: Millis) {
        if self.voters != *voters {
            // Each of two voters has granted every lease, so it knows when they end.
            let knows_all =
                self.voters.len() == 2 && voters.len() == 1 && voters.is_subset(&self.voters);
            self.voters_since = if knows_all { self.voters_since } else { now };
            self.voters = voters.clone();
        }
    }

    /// The voters among which this member may count a majority. A member that has no lease first
    /// waits for the end of leases that were granted by other sets of voters.
    pub fn electorate(
        &self,
        has_lease: bool,
        record: &ClusterState,
        now: Millis,
    ) -> Option<BTreeSet<NodeId>> {
        (has_lease || now >= self.voters_since + grant_ms(record)).then(|| self.voters.clone())
    }

    /// Handles a request of `from`. Returns whether it is granted.
    pub fn grant(
        &mut self,
        from: &MemberId,
        request: &LeaseRequest,
        record: &ClusterState,
        now: Millis,
    ) -> bool {
        let LeaseRequest { address, epoch, token, .. } = *request;
        self.grants.retain(|grant| grant.until > now);
        let placement = record.virtual_ips.get(&address);
        let is_granted = placement.is_some_and(|p| p.member == *from && p.epoch == epoch)
            && request.voters == self.voters
            && now >= self.started + grant_ms(record)
            && self.grants.iter().all(|grant| grant.address != address || grant.member == *from);
        if is_granted {
            self.release(from, token);
            let until = now + grant_ms(record);
            self.grants.push(Grant { address, member: from.clone(), token, until });
        }
        is_granted
    }

    /// Ends the grant with `token`. The sender has removed the address, and never uses the token
    /// again.
    pub fn release(&mut self, from: &MemberId, token: u64) {
        self.grants.retain(|grant| grant.member != *from || grant.token != token);
    }
}
