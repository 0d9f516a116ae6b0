//! Metrics of an NDB Cluster.

use super::Page;
use crate::{
    Status,
    ndb::{DataNodeState, DataNodeStatus},
};

type Value = fn(&DataNodeStatus) -> Option<u64>;

const OF_NODES: [(&str, &str, Value); 3] = [
    ("sempre_ndb_data_node_started", "1 if the member's NDB data node serves.", |node| {
        Some((node.state == DataNodeState::Started).into())
    }),
    (
        "sempre_ndb_data_memory_used_bytes",
        "Data memory that the member's NDB data node uses.",
        |node| Some(node.data_memory?.used_bytes),
    ),
    ("sempre_ndb_data_memory_bytes", "Data memory of the member's NDB data node.", |node| {
        Some(node.data_memory?.total_bytes)
    }),
];

pub(super) fn write(status: &Status, page: &mut Page) {
    let Some(ndb) = &status.ndb else { return };
    page.gauge("sempre_ndb_node_groups", "Number of NDB node groups.", ndb.node_groups);
    page.gauge(
        "sempre_ndb_arbitrator_ready",
        "1 if the NDB data nodes are connected to their arbitrator.",
        usize::from(ndb.arbitrator_is_ready),
    );
    page.gauge(
        "sempre_ndb_checkpoint_interval_seconds",
        "Interval at which NDB writes its commits to disk.",
        ndb.checkpoint_interval_ms as f64 / 1_000.0,
    );
    for (metric, help, value) in OF_NODES {
        page.head(metric, "gauge", help);
        for (node, value) in ndb.data_nodes.iter().filter_map(|node| Some((node, value(node)?))) {
            page.sample(
                &[("member", node.member.as_str()), ("node_group", &node.node_group.to_string())],
                value,
            );
        }
    }
}
