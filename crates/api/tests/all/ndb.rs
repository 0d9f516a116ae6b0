//! The status and the metrics of an NDB Cluster.

use crate::{
    common::{change_record, change_seen, id},
    repositories::with_repository,
};
use sempre_api::{Snapshot, metrics, status::status};
use sempre_model::{
    Engine, SyncSet, Topology,
    ndb::{Checkpoint, DataMemory, NdbReport, NodesView, Place},
};
use std::collections::BTreeSet;

/// `m1` and `m2` have the data nodes, of which these serve.
pub fn serving(nodes: &[usize], used_percent: u64) -> Snapshot {
    let mut snapshot = with_repository();
    let place = |name: &str| Place { member: id(name), host: name.into(), port: 1 };
    change_record(&mut snapshot, |state| {
        let cluster = state.cluster.as_mut().unwrap();
        (cluster.engine, cluster.topology) = (Engine::Ndb, Topology::Ndb);
        state.members.remove(&id("m3"));
        state.sync = SyncSet::default();
        state.ndb.data_nodes = vec![place("m1"), place("m2")];
        (state.ndb.manager, state.ndb.groups) = (Some(place("w1")), 1);
    });
    let started = BTreeSet::from_iter(nodes.iter().copied());
    let memory = DataMemory { used_bytes: used_percent << 20, total_bytes: 100 << 20 };
    let view = NodesView {
        connected: started.clone(),
        started,
        has_arbitrator: true,
        memory: vec![(1, memory), (2, memory)],
    };
    let report = NdbReport {
        pid: Some(7),
        has_data: true,
        checkpoint: Some(Checkpoint { history: Default::default(), number: 9 }),
        view: Some(view),
        can_write: true,
        ..NdbReport::default()
    };
    for name in ["m1", "m2", "w1"] {
        change_seen(&mut snapshot, name, |it| it.ndb = Some(Box::new(report.clone())));
    }
    snapshot
}

#[test]
fn status_shows_a_single_copy_and_full_memory() {
    let text = |snapshot| serde_json::to_string(&status(&snapshot)).unwrap();
    let (healthy, weak) = (text(serving(&[1, 2], 79)), text(serving(&[1], 80)));
    for finding in
        ["node group 0 has one copy", "the data memory of m1 is nearly full", "would have no copy"]
    {
        assert!(weak.contains(finding) && !healthy.contains(finding), "{finding}: {weak}");
    }
}

#[test]
fn status_names_an_unreadable_checkpoint_and_the_cause_of_a_waiting_restart() {
    let mut snapshot = serving(&[1, 2], 10);
    let healthy = serde_json::to_string(&status(&snapshot)).unwrap();
    change_record(&mut snapshot, |state| state.restarts.extend([(id("m1"), 5)]));
    change_seen(&mut snapshot, "m2", |it| {
        let report = it.ndb.as_mut().unwrap();
        (report.checkpoint, report.can_write) = (None, false);
    });
    let text = serde_json::to_string(&status(&snapshot)).unwrap();
    for finding in ["m2 to a snapshot would not be noticed", "restarts wait for it"] {
        assert!(text.contains(finding) && !healthy.contains(finding), "{finding}: {text}");
    }
}

#[test]
fn absent_archive_raises_no_alert() {
    assert!(!metrics::render(&serving(&[1, 2], 10), &[]).contains("sempre_archive_running{"));
}
