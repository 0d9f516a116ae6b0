//! The NDB topology: MySQL NDB Cluster.
//!
//! Each data member runs a data node and an SQL node. The witness runs the management node, which is
//! the arbitrator. The data nodes decide which of them continue after a failure. The primary is only
//! the member to whose SQL node clients are routed.

mod placement;

use crate::{ClusterState, MemberId, Timeline, Topology, command::Rejected, refusal::stale};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

/// The ID of a data node. Nodes 1 and 2 are the first node group, and nodes 3 and 4 the second.
pub type DataNodeId = usize;

/// The prefix of the parameters of the data nodes.
pub const PARAMETER_PREFIX: &str = "ndbd.";
/// The key of [`Settings`] that has the number of data nodes.
pub const NODE_COUNT: &str = "the number of data nodes";
/// The default of `TimeBetweenGlobalCheckpoints`, ms.
pub const CHECKPOINT_INTERVAL_MS: u64 = 200;

/// The part of the configuration whose change needs a restart of the nodes.
pub type Settings = BTreeMap<String, String>;

/// The other node of a node's group.
pub fn partner(id: DataNodeId) -> DataNodeId {
    if id % 2 == 1 { id + 1 } else { id - 1 }
}

/// The number of a node's group.
pub fn group_of(id: DataNodeId) -> usize {
    (id - 1) / 2
}

/// The interval at which nodes with these settings write their commits to disk, ms.
pub fn checkpoint_interval_ms(settings: &Settings) -> u64 {
    let value = settings.get("ndbd.timebetweenglobalcheckpoints");
    value.and_then(|text| text.parse().ok()).unwrap_or(CHECKPOINT_INTERVAL_MS)
}

/// The address of a node. It outlasts its member, because running nodes cannot learn another one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Place {
    /// The member that runs the node, or that last ran it.
    pub member: MemberId,
    /// The member's first address.
    pub host: String,
    /// The node's TCP port.
    pub port: u16,
}

/// What the cluster state knows about the nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NdbState {
    /// The data nodes in the order of their IDs. It is empty until enough members have joined.
    pub data_nodes: Vec<Place>,
    /// The management node.
    pub manager: Option<Place>,
    /// The number of node groups that exist. Further data nodes are being added.
    pub groups: usize,
    /// The first member must load a backup before the cluster serves.
    pub loads_backup: bool,
    /// That backup does not fit into one node group.
    pub needs_two_groups: bool,
    /// The tables have yet to be spread over a new node group.
    pub redistributes: bool,
    /// The nodes without which their partners have continued. Such a node does not start, and the
    /// others do not wait for it when they all start.
    pub excluded: BTreeSet<DataNodeId>,
    /// No data node serves.
    pub is_down: bool,
    /// When that was last noticed, Unix ms.
    pub last_down_unix_ms: Option<u64>,
    /// It rises when an operator gives up commits. The checkpoints of two histories are unrelated.
    pub history: Timeline,
}

impl NdbState {
    /// The data nodes with their IDs.
    pub fn nodes(&self) -> impl Iterator<Item = (DataNodeId, &Place)> {
        (1..).zip(&self.data_nodes)
    }

    /// The data node of a member.
    pub fn id_of(&self, member: &MemberId) -> Option<DataNodeId> {
        self.nodes().find(|(_, place)| place.member == *member).map(|(id, _)| id)
    }

    /// The member of a data node.
    pub fn member_of(&self, id: DataNodeId) -> Option<&MemberId> {
        Some(&self.data_nodes.get(id.checked_sub(1)?)?.member)
    }

    /// The data nodes that belong to a node group.
    pub fn grouped(&self) -> std::ops::RangeInclusive<DataNodeId> {
        1..=2 * self.groups
    }

    /// Whether two data nodes wait for their node group.
    pub fn adds_group(&self) -> bool {
        self.data_nodes.len() > 2 * self.groups
    }

    /// The members of these nodes, for a message.
    pub fn names(&self, ids: impl IntoIterator<Item = DataNodeId>) -> String {
        let members = ids.into_iter().filter_map(|id| self.member_of(id));
        Vec::from_iter(members.map(MemberId::as_str)).join(", ")
    }
}

/// The data memory of a data node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct DataMemory {
    /// The part that holds rows and indexes.
    pub used_bytes: u64,
    /// The size.
    pub total_bytes: u64,
}

/// A global checkpoint. All checkpoints of a later history count as newer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Checkpoint {
    /// The [`NdbState::history`] in which it was written.
    pub history: Timeline,
    /// NDB's number for it.
    pub number: u64,
}

/// The data nodes, as the management node or an SQL node sees them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodesView {
    /// The nodes that serve.
    pub started: BTreeSet<DataNodeId>,
    /// Those, and the nodes that are starting or stopping.
    pub connected: BTreeSet<DataNodeId>,
    /// SQL node: the data nodes are connected to their arbitrator.
    pub has_arbitrator: bool,
    /// SQL node: the data memory of each node.
    pub memory: Vec<(DataNodeId, DataMemory)>,
}

/// A release series of NDB, such as 907 for 9.7.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Series(pub u32);

impl Series {
    /// The series of a version, such as 90704.
    pub fn of(version: u32) -> Self {
        Self(version / 100)
    }
}

impl fmt::Display for Series {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.0 / 100, self.0 % 100)
    }
}

/// A move of a node to another release series. Its text says why that is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SeriesChange {
    /// The series of the cluster.
    pub from: Series,
    /// The series of the installed program.
    pub to: Series,
}

impl SeriesChange {
    /// The advice for the operator.
    pub fn remedy(&self) -> String {
        let Self { from, to } = self;
        format!("install NDB {from} there; to move to {to}, create a new cluster from a backup")
    }
}

impl fmt::Display for SeriesChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { from, to } = self;
        write!(
            f,
            "NDB {to} is installed, and sempre does not move a cluster of NDB {from} to another release series"
        )
    }
}

/// What a member reports about its nodes in each heartbeat.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NdbReport {
    /// The process of the data node, or on the witness that of the management node.
    pub pid: Option<u32>,
    /// The settings with which it was started.
    pub settings: Settings,
    /// Its program was replaced since then.
    pub has_new_program: bool,
    /// The release series in which it last served.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub series: Option<Series>,
    /// Planned restarts are refused, because the installed program is of another series than the cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub refused_series: Option<SeriesChange>,
    /// Why its recent starts have failed.
    pub failure: Option<String>,
    /// The data node has files from which it can recover.
    pub has_data: bool,
    /// The newest global checkpoint in those files.
    pub checkpoint: Option<Checkpoint>,
    /// The number of the newest one that the partner has stored, according to those files.
    pub partner_checkpoint: Option<u64>,
    /// The view of the SQL node or the management node, if it has one.
    pub view: Option<NodesView>,
    /// The SQL node has its copy of the views and stored programs.
    pub is_prepared: bool,
    /// The SQL node has recently written to an NDB table, or only a client's lock has kept it from
    /// that.
    pub can_write: bool,
    /// Such a lock has blocked its last write.
    #[serde(skip_serializing_if = "crate::is_default")]
    pub is_locked: bool,
    /// Some accounts or stored programs cannot be copied to it, or a local table hides an NDB table.
    #[serde(skip_serializing_if = "crate::is_default")]
    pub lacks_objects: bool,
    /// Why its last write failed.
    pub write_error: Option<String>,
    /// For how long its writes have failed, ms.
    pub failing_ms: u64,
    /// The memory of the machine.
    pub machine_bytes: Option<u64>,
}

/// A change of [`NdbState`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NdbChange {
    /// The cluster is created from a backup.
    LoadBackup {
        /// It must not form with fewer than four data members.
        needs_two_groups: bool,
    },
    /// The two waiting members get data nodes.
    AddNodes,
    /// Those nodes have become a node group.
    GroupCreated,
    /// All tables are spread over both groups.
    Redistributed,
    /// Replaces [`NdbState::excluded`].
    Exclude {
        /// The version of the cluster state on which the decision was based.
        expect_version: u64,
        /// The nodes.
        nodes: BTreeSet<DataNodeId>,
        /// The next [`NdbState::history`], if an operator gives up commits. The nodes may have some
        /// of them, so they must be reinitialized.
        new_history: Option<Timeline>,
    },
    /// Sets [`NdbState::is_down`].
    SetDown(bool),
}

impl ClusterState {
    /// Whether the cluster is an NDB Cluster.
    pub fn is_ndb(&self) -> bool {
        self.topology() == Topology::Ndb
    }

    /// The settings that the nodes should have.
    pub fn ndb_settings(&self) -> Settings {
        let mut all = self.parameters.clone();
        all.retain(|name, _| name.starts_with(PARAMETER_PREFIX));
        all.insert(NODE_COUNT.into(), self.ndb.data_nodes.len().to_string());
        all
    }

    /// Applies a change, and returns the text of its event.
    pub(crate) fn change_ndb(&mut self, at: u64, change: &NdbChange) -> Result<String, Rejected> {
        Ok(match change {
            NdbChange::LoadBackup { needs_two_groups } => {
                (self.ndb.loads_backup, self.ndb.needs_two_groups) = (true, *needs_two_groups);
                "the backup is loaded when all members have joined".into()
            }
            NdbChange::AddNodes if self.ndb.groups == 1 && self.ndb_waiting().len() == 2 => {
                self.place_waiting();
                format!("adding a node group on {}", self.ndb.names(3..=4))
            }
            NdbChange::GroupCreated if self.ndb.adds_group() => {
                (self.ndb.groups, self.ndb.redistributes) = (2, true);
                "node group 1 was created".into()
            }
            NdbChange::Redistributed if self.ndb.redistributes => {
                self.ndb.redistributes = false;
                "all tables are spread over both node groups".into()
            }
            NdbChange::Exclude { expect_version, nodes, new_history }
                if *expect_version == self.version =>
            {
                self.ndb.excluded = nodes.clone();
                let names = self.ndb.names(nodes.clone());
                if let Some(history) = new_history {
                    self.ndb.history = *history;
                    // The other nodes have the data that count from now on.
                    self.reinits.clear();
                    let members =
                        nodes.iter().filter_map(|id| self.members.get(self.ndb.member_of(*id)?));
                    self.reinits
                        .extend(members.map(|member| (member.name.clone(), expect_version + 1)));
                    format!(
                        "an operator gave up the newest commits, and the data nodes start without {names}"
                    )
                } else if nodes.is_empty() {
                    "all data nodes may start".into()
                } else {
                    format!("the data nodes continue without {names}")
                }
            }
            NdbChange::SetDown(true) if !self.ndb.is_down => {
                (self.ndb.is_down, self.ndb.last_down_unix_ms) = (true, Some(at));
                format!(
                    "all data nodes have stopped; unless they were shut down, the commits after \
                     the last checkpoint (one every {} ms) are lost",
                    checkpoint_interval_ms(&self.parameters)
                )
            }
            NdbChange::SetDown(false) if self.ndb.is_down => {
                self.ndb.is_down = false;
                "the data nodes have recovered from their disks".into()
            }
            _ => return Err(stale("the state of the data nodes has changed")),
        })
    }
}
