//! Limits the connections that have not presented a member's certificate.

use sempre_fs_util::locked;
use std::{
    collections::HashMap,
    net::IpAddr,
    sync::{Arc, Mutex},
};

/// The total limit. A handshake takes a few milliseconds, so members need few permits.
const TOTAL_MAX: usize = 256;
/// The limit per address, so that one client cannot take all permits.
const PER_ADDRESS_MAX: usize = 32;

/// The number of unauthenticated connections per address.
#[derive(Clone, Debug, Default)]
pub struct UnauthenticatedLimit(Arc<Mutex<HashMap<IpAddr, usize>>>);

/// The permit for one unauthenticated connection. Dropping it releases it.
#[derive(Debug)]
pub struct ConnectionPermit {
    limit: UnauthenticatedLimit,
    address: IpAddr,
}

impl UnauthenticatedLimit {
    /// A permit for a connection from `address`, unless a limit is reached.
    pub fn admit(&self, address: IpAddr) -> Option<ConnectionPermit> {
        let mut counts = locked(&self.0);
        let taken: usize = counts.values().sum();
        let here = counts.get(&address).copied().unwrap_or(0);
        if taken >= TOTAL_MAX || here >= PER_ADDRESS_MAX {
            return None;
        }
        counts.insert(address, here + 1);
        Some(ConnectionPermit { limit: self.clone(), address })
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        let mut counts = locked(&self.limit.0);
        match counts.get_mut(&self.address) {
            Some(count) if *count > 1 => *count -= 1,
            _ => {
                counts.remove(&self.address);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_address_cannot_take_all_permits() {
        let limit = UnauthenticatedLimit::default();
        let greedy: IpAddr = [10, 0, 0, 1].into();
        let held: Vec<_> = (0..100).filter_map(|_| limit.admit(greedy)).collect();
        assert_eq!(held.len(), PER_ADDRESS_MAX);
        assert!(limit.admit([10, 0, 0, 2].into()).is_some());
        drop(held);
        assert!(limit.0.lock().unwrap().is_empty());
    }
}
