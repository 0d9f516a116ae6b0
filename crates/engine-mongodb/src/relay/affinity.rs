//! Keeps all connections from one host on the same server. A driver takes a port for one server, and
//! continues a cursor on any connection of its pool.

use sempre_model::MemberId;
use std::{
    collections::HashMap,
    net::IpAddr,
    sync::{Mutex, PoisonError},
};
use tokio::sync::watch;

/// The server of each host that has connections. Clients of the local socket have no address.
#[derive(Default)]
pub struct Affinities(Mutex<HashMap<Option<IpAddr>, watch::Sender<Option<MemberId>>>>);

/// The server of one connection's host.
pub struct Affinity(watch::Sender<Option<MemberId>>);

impl Affinities {
    /// The host keeps its server while that is `eligible`, and otherwise gets the first of those.
    pub fn of(&self, host: Option<IpAddr>, eligible: &[MemberId]) -> Affinity {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.retain(|_, server| server.sender_count() > 1);
        let affinity = Affinity(all.entry(host).or_default().clone());
        if let Some(best) = eligible.first()
            && affinity.member().is_none_or(|member| !eligible.contains(&member))
        {
            affinity.0.send_replace(Some(best.clone()));
        }
        affinity
    }
}

impl Affinity {
    pub fn member(&self) -> Option<MemberId> {
        self.0.borrow().clone()
    }

    /// Makes `member` the host's server. Returns when another connection has reached another one.
    pub async fn until_moved_from(&self, member: &MemberId) {
        self.0.send_if_modified(|it| it.replace(member.clone()).as_ref() != Some(member));
        // This value is a sender, so the channel stays open.
        let _ = self.0.subscribe().wait_for(|it| it.as_ref() != Some(member)).await;
    }
}
