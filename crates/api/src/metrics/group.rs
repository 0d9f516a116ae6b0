//! Metrics of replication groups.

use super::Page;
use crate::snapshot::Snapshot;
use sempre_model::GroupView;

type Value = fn(&GroupView) -> f64;

/// Name, kind, help and value.
const ALL: [(&str, &str, &str, Value); 5] = [
    (
        "sempre_group_ready",
        "gauge",
        "1 if the member's database is in the majority partition of its replication group.",
        |group| f64::from(u8::from(group.ready)),
    ),
    (
        "sempre_group_size",
        "gauge",
        "Number of databases in the replication group, according to the member.",
        |group| f64::from(group.size),
    ),
    (
        "sempre_group_conflicts_total",
        "counter",
        "Transactions that failed because another member had changed the same rows.",
        |group| group.conflicts as f64,
    ),
    (
        "sempre_group_queue",
        "gauge",
        "Transactions that the member has received but not applied.",
        |group| group.queue as f64,
    ),
    (
        "sempre_group_held_up_ratio",
        "gauge",
        "Fraction of time during which flow control delays commits.",
        |group| group.held_up as f64 / 1_000.0,
    ),
];

pub(super) fn write(snapshot: &Snapshot, page: &mut Page) {
    let names = snapshot.record.data_members().map(|member| &member.name);
    let groups: Vec<_> =
        names.filter_map(|name| Some((name, snapshot.database(name)?.group.as_ref()?))).collect();
    if groups.is_empty() {
        return;
    }
    for (metric, kind, help, value) in ALL {
        page.head(metric, kind, help);
        for (name, group) in &groups {
            page.sample(&[("member", name.as_str())], value(group));
        }
    }
}
