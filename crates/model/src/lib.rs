//! Data types shared by all crates of `sempre`.
//!
//! Nothing in this crate does I/O, reads a clock or generates random numbers.
//!
//! * [`ids`]: member names, generations, LSNs and timelines;
//! * [`policy`] and [`member`]: the settings of the cluster and of each member;
//! * [`incarnation`] and [`claim`]: the machine that holds a member's name;
//! * [`cluster_state`]: the state that Raft replicates;
//! * [`command`] and [`restart`]: the commands that change that state;
//! * [`codes`]: the table of error codes;
//! * [`compare`]: the known differences between the members' data;
//! * [`engine`]: the database engines and their capabilities;
//! * [`failback`]: the preferred place of the primary, and its return there;
//! * [`feature`] and [`hold`]: the feature level, lease holds and maintenance mode;
//! * [`group`]: the group topology (Galera, Group Replication);
//! * [`replay`]: the outcomes of transaction replay;
//! * [`replica_set`]: the replica set topology (MongoDB);
//! * [`rollback`]: the evidence of data that went backwards;
//! * [`topology`]: the replication topologies and their facts;
//! * [`site`]: a second cluster at another site;
//! * [`applied`], [`guard`] and [`raft`]: the local state of a member's database, guard and Raft node;
//! * [`observation`] and [`diagnostics`]: the contents of a heartbeat;
//! * [`storage`], [`integrity`] and [`readiness`]: the measured state of a member's disks, its pages
//!   and its ability to take over;
//! * [`condition`]: the table of conditions, and the warnings that report them;
//! * [`legacy`]: the classification of texts that older releases send or store;
//! * [`backup`]: repositories, backup jobs and their results;
//! * [`operation`]: long operations, their conflicts and their outcomes;
//! * [`webhook`]: webhooks and their queue of notifications;
//! * [`path_timeout`]: the adaptive timeout for declaring a network path down.

pub mod access;
pub mod applied;
pub mod backup;
pub mod claim;
pub mod cluster_state;
pub mod codes;
pub mod command;
pub mod compare;
pub mod condition;
pub mod diagnostics;
pub mod drain;
pub mod engine;
pub mod failback;
pub mod feature;
pub mod group;
pub mod guard;
pub mod hold;
pub mod host_port;
pub mod ids;
pub mod incarnation;
pub mod integrity;
mod joining;
pub mod legacy;
pub mod major_upgrade;
pub mod member;
pub mod ndb;
pub mod observation;
pub mod operation;
pub mod path_timeout;
mod physical_slots;
pub mod policy;
pub mod raft;
pub mod readiness;
mod refusal;
pub mod replay;
pub mod replica_set;
pub mod repository_maintenance;
pub mod restart;
pub mod retention;
pub mod rollback;
pub mod rotation;
pub mod sessions;
pub mod site;
pub mod software;
pub mod storage;
pub mod text;
pub mod tie_breaker;
pub mod topology;
pub mod unreplicated;
pub mod virtual_ip;
pub mod webhook;

pub use cluster_state::{ClusterState, Phase, SyncSet};
pub use command::{Command, Rejected};
pub use condition::{Condition, Warning};
pub use engine::{Capabilities, Engine};
pub use feature::FeatureLevel;
pub use group::GroupView;
pub use ids::{Generation, Lsn, MemberId, NodeId, Timeline};
pub use member::{Member, MemberKind, Path, Tags};
pub use observation::Observation;
pub use path_timeout::PathTimeout;
pub use policy::Policy;
pub use topology::Topology;

/// Whether serialization omits a field.
fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
