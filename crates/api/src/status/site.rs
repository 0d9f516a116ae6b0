//! Warnings about the other site.

use super::Status;
use crate::{site::SiteRole, snapshot::Snapshot, units::show_ms};
use sempre_decide::site::upgrade::differing_versions;
use sempre_model::{Condition, Warning};

/// A longer lag between the sites is reported, s.
const LAG_WARNING_SECONDS: f64 = 10.0;

pub(super) fn warnings(snapshot: &Snapshot, status: &Status, found: &mut Vec<Warning>) {
    let Some((site, other)) = status.site.as_ref().and_then(|s| Some((s, s.other.as_ref()?)))
    else {
        return;
    };
    let (name, is_standby) = (&other.name, site.role == SiteRole::Standby);
    if let Some(primary) = site.without_backups.as_ref().filter(|name| site.is_primary_site(name)) {
        found.push(Condition::SiteWithoutBackups.of(primary).warning(
            "the database is not backed up, and its log is not archived",
            format!("the primary site {primary} has no repository, and a standby site makes no backups"),
            format!("attach the other site's repository at {primary}, or create one there; see `sempre backup --help`"),
        ));
    }
    if snapshot.with_view(sempre_decide::site::is_removed) {
        found.push(Condition::SiteRemoved.warning(
            "this site was removed, and its databases stay stopped",
            format!("`sempre site remove` was run at the site {name}"),
            "delete its members; for a test copy, use `sempre init --from-backup`",
        ));
    } else if !other.reachable {
        let why = match other.last_contact_seconds {
            Some(seconds) => {
                format!("its last report arrived {} ago", show_ms((seconds * 1_000.0) as u64))
            }
            None => "no running agent of this site has received a report from it".into(),
        };
        found.push(match is_standby {
            true => Condition::PrimarySiteUnreachable.of(name).warning(
                format!("the primary site {name} is unreachable"),
                why,
                "restore that site or the network; if it is gone, run `sempre site failover`",
            ),
            false => Condition::StandbySiteUnreachable.of(name).warning(
                format!("the standby site {name} is unreachable, and may have taken over"),
                why,
                "restore that site or the network; if it is permanently gone, run `sempre site remove`",
            ),
        });
    } else if site.switchover || snapshot.record.upgrades.running().is_some() {
        // The status lists the operation.
    } else if let Some((own, theirs)) = snapshot.with_view(differing_versions) {
        found.push(Condition::SiteVersionsDiffer.warning(
            format!("the standby site does not follow: this site has version {own}, and {name} has {theirs}"),
            "only one site has committed a major upgrade; this is permanent if a site failover interrupted it",
            "if it persists, save what you need of the standby site's data, stop it, run `sempre site remove`, and pair a new site",
        ));
    } else if is_standby && !other.writable {
        found.push(Condition::PrimarySiteNotWritable.of(name).warning(
            format!("the primary site {name} accepts no writes"),
            "it has no serving primary",
            "run `sempre status` there; if it cannot recover, run `sempre site failover` here",
        ));
    } else if site.lag_seconds.is_some_and(|seconds| seconds > LAG_WARNING_SECONDS) {
        found.push(
            Condition::SiteLag.warning(
                format!("the standby site is behind by {}", site.lag_text()),
                site.not_ready
                    .as_deref()
                    .unwrap_or("it receives the log more slowly than it is written"),
                "check the network between the sites; a site failover would lose that much",
            ),
        );
    } else if let Some(why) = site
        .not_ready
        .as_ref()
        .filter(|_| snapshot.record.is_settled() && snapshot.record.unmanaged_source().is_none())
    {
        found.push(Condition::SiteSwitchoverNotReady.warning(
            "a site switchover is not possible now",
            why,
            "wait; if this persists, run `sempre status` at the standby site",
        ));
    }
}
