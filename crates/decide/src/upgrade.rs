//! Decides when the cluster feature level rises.
//!
//! The rise has two steps, so that an older binary never opens a log that it cannot read. Each
//! member first marks its member directory, once it sees that all members support the level. The
//! Raft leader raises the level when all members report the mark.

use crate::{LeaderView, Reasons};
use sempre_model::{FeatureLevel, MemberId, command::Change, feature::Features};

/// The name of the rule that raises the level.
pub const RULE: &str = "raise-feature-level";

/// The lowest level of all members. An unreachable member may have been downgraded.
fn lowest(view: &LeaderView, level: fn(Features) -> FeatureLevel) -> FeatureLevel {
    let of = |name| view.observation(name).map(|o| level(o.features)).unwrap_or_default();
    view.record.members.keys().map(of).min().unwrap_or_default()
}

/// The level that this member's directory must be marked with.
pub fn level_to_prepare(view: &LeaderView) -> FeatureLevel {
    lowest(view, |features| features.supported).max(view.record.feature_level)
}

/// Raises the level when every member has prepared for it.
pub(crate) fn raise_level(view: &LeaderView, _: &mut Reasons) -> Option<Change> {
    let level = lowest(view, |features| features.prepared);
    (level > view.record.feature_level)
        .then_some(Change::RaiseFeatureLevel { level, expect_version: view.record.version })
}

/// The members that are not known to support `level`.
pub fn members_below<'a>(view: &LeaderView<'a>, level: FeatureLevel) -> Vec<&'a MemberId> {
    let supports = |name| view.observation(name).is_some_and(|o| o.features.supported >= level);
    view.record.members.keys().filter(|name| !supports(*name)).collect()
}
