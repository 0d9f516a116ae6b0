//! The status of an NDB Cluster.

use crate::units::{show_bytes, show_ms, show_time_short};
use sempre_decide::{LeaderView, ndb};
use sempre_model::{
    MemberId,
    ndb::{DataMemory, checkpoint_interval_ms, group_of},
};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The nodes of an NDB Cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct NdbStatus {
    /// The data nodes. The list is empty until enough members have joined.
    pub data_nodes: Vec<DataNodeStatus>,
    /// The number of node groups that hold data.
    pub node_groups: usize,
    /// The member that runs the management node.
    pub arbitrator: Option<MemberId>,
    /// Whether the data nodes are connected to it.
    pub arbitrator_is_ready: bool,
    /// The interval at which commits are written to disk. The loss of a whole node group loses the
    /// commits after the last complete checkpoint.
    pub checkpoint_interval_ms: u64,
    /// When all data nodes were last found stopped.
    pub last_down_unix_ms: Option<u64>,
}

/// One data node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DataNodeStatus {
    /// Its node ID.
    pub id: usize,
    /// Its member.
    pub member: MemberId,
    /// Its node group.
    pub node_group: usize,
    /// Its state.
    pub state: DataNodeState,
    /// Its process ID.
    pub pid: Option<u32>,
    /// Its data memory.
    pub data_memory: Option<DataMemory>,
    /// Why it does not start.
    pub failure: Option<String>,
}

/// The state of a data node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum DataNodeState {
    /// It serves.
    Started,
    /// It is in contact with other nodes, and recovers or shuts down.
    Restarting,
    /// It has no process.
    Stopped,
    /// No other node is in contact with it.
    Disconnected,
}

impl std::fmt::Display for DataNodeState {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.serialize(f)
    }
}

impl NdbStatus {
    pub(crate) fn of(view: &LeaderView) -> Option<Self> {
        let state = view.record.is_ndb().then_some(&view.record.ndb)?;
        let nodes = state.nodes().map(|(id, place)| {
            let own = ndb::node_report(view, id);
            let state = match own.map(|it| it.pid) {
                Some(None) => DataNodeState::Stopped,
                _ if ndb::is_started(view, id) => DataNodeState::Started,
                _ if ndb::is_connected(view, id) => DataNodeState::Restarting,
                _ => DataNodeState::Disconnected,
            };
            DataNodeStatus {
                id,
                member: place.member.clone(),
                node_group: group_of(id),
                state,
                pid: own.and_then(|it| it.pid),
                data_memory: ndb::memory(view, id).filter(|_| state == DataNodeState::Started),
                failure: own.and_then(|it| it.failure.clone()),
            }
        });
        let running = state
            .grouped()
            .filter_map(|id| ndb::node_report(view, id))
            .filter(|it| it.pid.is_some());
        let interval_ms = running.map(|it| checkpoint_interval_ms(&it.settings)).max();
        Some(Self {
            data_nodes: nodes.collect(),
            node_groups: state.groups,
            arbitrator: state.manager.as_ref().map(|it| it.member.clone()),
            arbitrator_is_ready: ndb::has_arbitrator(view),
            checkpoint_interval_ms: interval_ms
                .unwrap_or(checkpoint_interval_ms(&view.record.parameters)),
            last_down_unix_ms: state.last_down_unix_ms,
        })
    }

    /// The data nodes that belong to a node group and do not serve.
    pub fn missing(&self) -> impl Iterator<Item = &DataNodeStatus> {
        self.data_nodes
            .iter()
            .filter(|it| it.node_group < self.node_groups && it.state != DataNodeState::Started)
    }

    /// Why the cluster cannot spare a member.
    pub fn obstacle(&self) -> Option<String> {
        let node = self
            .missing()
            .next()
            .map(|it| format!("the data node of {} is {}", it.member, it.state));
        node.or_else(|| {
            (!self.arbitrator_is_ready).then(|| "the arbitrator is not connected".into())
        })
    }

    /// The lines of the status, one fact each.
    pub fn facts(&self) -> Vec<String> {
        let group = |(number, nodes): (usize, &[DataNodeStatus])| {
            let states =
                Vec::from_iter(nodes.iter().map(|it| format!("{} {}", it.member, it.state)));
            let fullest = nodes
                .iter()
                .filter_map(|it| it.data_memory)
                .min_by_key(|it| it.total_bytes.saturating_sub(it.used_bytes));
            let memory = fullest.map(|it| {
                format!(
                    "; data memory {} of {}",
                    show_bytes(it.used_bytes),
                    show_bytes(it.total_bytes)
                )
            });
            format!("node group {number}: {}{}", states.join(", "), memory.unwrap_or_default())
        };
        let mut facts = Vec::from_iter(self.data_nodes.chunks(2).enumerate().map(group));
        let state = if self.arbitrator_is_ready { "connected" } else { "not connected" };
        facts.extend(
            self.arbitrator.iter().map(|member| format!("arbitrator on {member}: {state}")),
        );
        facts.push(format!(
            "the loss of a whole node group loses the newest commits: those of {}, plus the time to write a checkpoint",
            show_ms(self.checkpoint_interval_ms)
        ));
        facts.extend(self.last_down_unix_ms.map(|at| {
            format!("all data nodes were down at {} UTC; unless they were shut down, such commits were lost", show_time_short(at))
        }));
        facts
    }
}
