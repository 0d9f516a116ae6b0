//! Requests, grants and releases the leases of virtual IPs over the peer network.

use bytes::Bytes;
use sempre_consensus::Consensus;
use sempre_decide::{
    Millis,
    virtual_ip::lease::{Grants, TERM_MS},
};
use sempre_fs_util::locked;
use sempre_member::clock;
use sempre_model::{ClusterState, MemberId, virtual_ip::LeaseRequest};
use sempre_net::Peers;
use std::{
    net::IpAddr,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};
use tokio::task::JoinSet;

/// The peer call that requests a lease.
pub const GRANT: &str = "virtual-ip/grant";
/// The peer call that releases a lease.
pub const RELEASE: &str = "virtual-ip/release";
/// The timeout of both calls. After it, the rest of the term is shorter than a kernel lifetime.
const CALL_TIMEOUT: Duration = Duration::from_millis(TERM_MS - 1_000);

/// This member's part in the leases, as a holder and as a voter.
pub struct Leases {
    pub consensus: Arc<dyn Consensus>,
    pub me: MemberId,
    peers: Arc<Peers>,
    grants: Mutex<Grants>,
}

impl Leases {
    pub fn new(me: MemberId, consensus: Arc<dyn Consensus>, peers: Arc<Peers>) -> Self {
        Self { me, consensus, peers, grants: Mutex::new(Grants::new(clock::now_ms())) }
    }

    pub fn record(&self) -> Arc<ClusterState> {
        self.consensus.record().borrow().clone()
    }

    fn grants(&self) -> MutexGuard<'_, Grants> {
        let mut grants = locked(&self.grants);
        grants.set_voters(&self.consensus.standing().borrow().voters, clock::now_ms());
        grants
    }

    /// Notes a change of the voters, after which a new holder must wait.
    pub fn track_voters(&self) {
        drop(self.grants());
    }

    /// Answers [`GRANT`].
    pub fn grant(&self, from: &MemberId, request: &LeaseRequest) -> bool {
        self.grants().grant(from, request, &self.record(), clock::now_ms())
    }

    /// Answers [`RELEASE`].
    pub fn release(&self, from: &MemberId, token: u64) {
        self.grants().release(from, token);
    }

    /// Asks all voters for the lease. Returns its end if a majority grants it. `until` is the end
    /// of the current lease.
    pub async fn request(
        &self,
        address: IpAddr,
        (epoch, token): (u64, u64),
        until: Millis,
    ) -> Option<Millis> {
        let (record, sent) = (self.record(), clock::now_ms());
        let voters = self.grants().electorate(sent < until, &record, sent)?;
        let request = LeaseRequest { address, epoch, token, voters };
        let body = Bytes::from(serde_json::to_vec(&request).ok()?);
        let (mut calls, mut granted) = (JoinSet::new(), 0);
        for voter in record.members.values().filter(|m| request.voters.contains(&m.node)) {
            if voter.name == self.me {
                granted += usize::from(self.grant(&self.me, &request));
            } else {
                calls.spawn(call(self.peers.clone(), voter.name.clone(), GRANT, body.clone()));
            }
        }
        while granted <= request.voters.len() / 2 {
            granted += usize::from(calls.join_next().await?.unwrap_or(false));
        }
        calls.detach_all();
        Some(sent + TERM_MS)
    }

    /// Tells all members that the grants with `token` are no longer used.
    pub fn send_release(&self, token: u64) {
        self.release(&self.me, token);
        for member in self.record().members.keys().filter(|member| **member != self.me) {
            tokio::spawn(call(
                self.peers.clone(),
                member.clone(),
                RELEASE,
                token.to_string().into(),
            ));
        }
    }
}

async fn call(peers: Arc<Peers>, to: MemberId, method: &'static str, body: Bytes) -> bool {
    let answer = peers.call(&to, method, body, CALL_TIMEOUT).await;
    answer.is_ok_and(|answer| serde_json::from_slice(&answer).unwrap_or(false))
}
