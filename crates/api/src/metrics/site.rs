//! Metrics of a pair of sites.

use super::Page;
use crate::{site::SiteRole, status::Status};

pub(super) fn write(status: &Status, page: &mut Page) {
    page.gauge(
        "sempre_site_standby",
        "1 if this cluster is the standby site, 0 if it is the primary site or is not paired.",
        u8::from(status.site.as_ref().is_some_and(|site| site.role == SiteRole::Standby)),
    );
    let Some(site) = &status.site else { return };
    page.gauge(
        "sempre_site_epoch",
        "The site epoch, which rises with every site switchover and site failover.",
        site.epoch,
    );
    let mut optional = |name: &str, help: &str, value: Option<f64>| {
        page.head(name, "gauge", help);
        if let Some(value) = value {
            page.sample(&[], value);
        }
    };
    optional(
        "sempre_site_lag_bytes",
        "How much of the primary's known log the standby site lacks. Absent while unknown.",
        site.lag_bytes.map(|bytes| bytes as f64),
    );
    optional(
        "sempre_site_lag_seconds",
        "The period whose commits a site failover would lose. Absent while unknown.",
        site.lag_seconds,
    );
    let Some(other) = &site.other else { return };
    for (name, help, value) in [
        (
            "sempre_site_other_reachable",
            "1 if the other site has reported within the last 3 s.",
            other.reachable,
        ),
        (
            "sempre_site_other_writable",
            "1 if the other site is reachable and its primary accepts writes.",
            other.writable,
        ),
    ] {
        page.head(name, "gauge", help);
        page.sample(&[("other", other.name.as_str())], u8::from(value));
    }
}
