//! The place of a server in a pair of sites.

use crate::Instance;
use sempre_model::ClusterState;

/// The site of a server.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Site {
    /// The site owns the even epochs. Each site numbers its nodes from 1, so this keeps the server
    /// ids of their standbys apart. It never changes, not even when a pair ends.
    pub owns_even: bool,
    /// The site follows the other one.
    pub is_standby: bool,
}

/// Returns the present [`Site`].
pub type SiteSource = Box<dyn Fn() -> Site + Send + Sync>;

impl From<&ClusterState> for Site {
    fn from(record: &ClusterState) -> Self {
        // A site without a pair owns its last epoch.
        let last_is_even = record.sites.epoch.max(1).is_multiple_of(2);
        let owns_even = record.pair().map_or(last_is_even, |pair| !pair.owns_odd);
        Self { owns_even, is_standby: record.is_standby_site() }
    }
}

impl Instance {
    pub(crate) fn site(&self) -> Site {
        self.shared.site.get().map(|source| source()).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use sempre_model::site::Pair;

    #[test]
    fn site_keeps_its_server_ids_when_a_pair_begins_and_ends() {
        let owns_even = |epoch, owns_odd: Option<bool>| {
            let mut record = ClusterState::default();
            record.sites.epoch = epoch;
            record.sites.pair = owns_odd.map(|owns_odd| Pair { owns_odd, ..Pair::default() });
            Site::from(&record).owns_even
        };
        let first = [(0, None), (1, Some(true)), (2, Some(true)), (3, None)];
        assert!(first.into_iter().all(|(epoch, pair)| !owns_even(epoch, pair)));
        let second = [(1, Some(false)), (2, Some(false)), (2, None)];
        assert!(second.into_iter().all(|(epoch, pair)| owns_even(epoch, pair)));
    }
}
