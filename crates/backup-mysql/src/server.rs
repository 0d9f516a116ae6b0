//! The description of a server that the agent gives to a worker.

use sempre_model::{Engine, MemberId, NodeId, Topology};
use sempre_mysql::Layout;
use serde::{Deserialize, Serialize};
use std::path::PathBuf;

/// The content of a [`ServerSpec`](sempre_backup_jobs::ServerSpec) for MariaDB and MySQL.
///
/// The agent restarts a job whose description changes, so every field is stable within a generation.
#[derive(Clone, Serialize, Deserialize)]
pub struct MysqlServer {
    /// MariaDB or MySQL.
    pub engine: Engine,
    /// The topology of the cluster.
    pub topology: Topology,
    /// The member that runs the job. A witness has no server, and may lack the binaries.
    pub me: MemberId,
    /// The member's number.
    pub node: NodeId,
    /// The `bin_dir` of the member's config file.
    pub bin_dir: Option<PathBuf>,
    /// The paths of the local server, and of the member's certificates.
    pub layout: Layout,
    /// The TCP port of the local server.
    pub port: u16,
    /// The password of the agent's account. It is empty for a worker that does not log in locally.
    pub admin_password: String,
    /// The password of the replication accounts.
    pub replication_password: String,
    /// The primary, if it is another member.
    pub primary: Option<Primary>,
}

/// The address of the primary.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Primary {
    /// The member.
    pub name: MemberId,
    /// Its address on each network.
    pub hosts: Vec<String>,
    /// The TCP port of its server.
    pub port: u16,
}
