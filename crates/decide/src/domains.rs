//! Orders fenced standbys that differ only outside the main replication domain.
//!
//! A position counts the transactions of one domain. Each standby has a prefix of the primary's
//! log, so at equal positions the one with more transactions of other domains has the longer prefix.

use crate::LeaderView;
use sempre_model::{Lsn, cluster_state::Fenced};

/// Lowers each position by one for every standby that is at the same position and has more. One
/// transaction advances a position by far more than there are members.
pub(crate) fn break_ties(view: &LeaderView, fenced: &mut [Fenced]) {
    let more = |f: &Fenced| view.observation(&f.member).and_then(|o| o.fenced_other_domains);
    let all: Vec<_> = fenced.iter().map(|f| ((f.timeline, f.lsn), more(f))).collect();
    for (fence, (position, own)) in fenced.iter_mut().zip(&all) {
        // An older release does not report the number.
        let ahead = all.iter().filter(|(at, other)| at == position && own.is_some() && other > own);
        fence.lsn = Lsn(fence.lsn.0.saturating_sub(ahead.count() as u64));
    }
}
