//! The reports that the sites exchange during a major upgrade.

use super::{current_report, partner, report};
use crate::{
    LeaderView,
    major_upgrade::{check_members, ready_for, site_failure, site_ready_for},
};
use sempre_model::{major_upgrade::MajorUpgrade, operation::Kind};

/// Why this standby site cannot take part in an upgrade.
pub(super) fn obstacle(view: &LeaderView) -> Option<String> {
    let paused = view.record.paused.then_some("it is paused");
    let busy = paused.or(view.record.conflicting_operation(Kind::Upgrade));
    busy.map(str::to_owned).or_else(|| check_members(view).err())
}

/// Checks that the standby site, if there is one, can take part in an upgrade.
pub(crate) fn check_other_site(view: &LeaderView) -> Result<(), String> {
    let Some((name, other)) = partner(view)? else { return Ok(()) };
    if let Some(why) = other.not_upgradable {
        return Err(format!("the site {name} cannot be upgraded: {why}"));
    }
    let lag = report::progress(view).map(|(end, received)| end.bytes_since(received));
    match lag.is_some_and(|lag| lag <= view.record.policy.switchover_max_lag_bytes) {
        true => Ok(()),
        false => Err(format!("the site {name} is further behind than switchover_max_lag_bytes")),
    }
}

/// The result of this site's conversion, for its report.
pub(super) fn own_conversion(view: &LeaderView) -> Option<(u64, Result<u64, String>)> {
    let upgrade = view.record.upgrades.running()?;
    let result = match site_failure(view, upgrade) {
        Some(why) => Err(why),
        None if view.record.is_standby_site() => Ok(site_ready_for(view, upgrade)?),
        None => Ok(ready_for(view, &upgrade.primary, upgrade)?),
    };
    Some((upgrade.pair.as_ref()?.version, result.map(|ms| ms / 1_000)))
}

/// The age of the other site's complete conversion in ms, or why it cannot be expected.
pub(crate) fn other_conversion(
    view: &LeaderView,
    upgrade: &MajorUpgrade,
) -> Option<Result<u64, String>> {
    let (part, name) = (upgrade.pair.as_ref()?, &view.record.pair()?.other.name);
    let Some(other) = current_report(view) else {
        return Some(Err(format!("the site {name} is unreachable")));
    };
    let (_, result) = other.conversion.filter(|(version, _)| *version == part.version)?;
    Some(result.map(|seconds| seconds.saturating_mul(1_000)))
}

/// The major versions of this site and of the other one, if they differ. After a site failover that
/// interrupted an upgrade, they differ permanently.
pub fn differing_versions(view: &LeaderView) -> Option<(u32, u32)> {
    let own = view.record.cluster.as_ref()?.major_version?;
    let other = current_report(view)?.major_version?;
    (own != other).then_some((own, other))
}
