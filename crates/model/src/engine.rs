//! The database engines and their capabilities.
//!
//! Shared code reads [`Capabilities`] and never compares engines, so a new engine has to state
//! each capability.

use crate::Lsn;
use serde::{Deserialize, Serialize};

/// Lag limits are in bytes, so a position of MariaDB or MySQL counts this many for a transaction.
pub const BYTES_PER_TRANSACTION: u64 = 4096;

/// The database engine of a cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Engine {
    /// PostgreSQL, with physical streaming replication.
    #[default]
    Postgresql,
    /// MariaDB, with GTID replication and semi-synchronous commit.
    Mariadb,
    /// MySQL, with GTID replication and semi-synchronous commit.
    Mysql,
    /// MongoDB, as a replica set.
    Mongodb,
    /// MySQL NDB Cluster, which `--engine mysql --topology ndb` selects.
    Ndb,
    /// No database: the only member backs up files and disk images.
    None,
}

/// The facts about an engine on which decisions and validation depend.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Capabilities {
    /// The name in messages.
    pub name: &'static str,
    /// The name in `--engine`, and the prefix of database parameters.
    pub key: &'static str,
    /// The prefixes that name a database parameter in a request. Every engine accepts `postgresql`,
    /// which tools written for Patroni send.
    pub parameter_prefixes: &'static [&'static str],
    /// The one user as which all standbys replicate, if they share one.
    pub replication_user: Option<&'static str>,
    /// The parameter that sets the number of threads which apply transactions, if there is one.
    pub apply_threads_parameter: Option<&'static str>,
    /// The names of the server's processes. The guard finds orphaned servers by them.
    pub process_names: &'static [&'static str],
    /// The server makes the data directory its working directory by itself.
    pub enters_data_dir: bool,
    /// A file that every data directory has.
    pub data_file: &'static str,
    /// `sempre upgrade` converts the data to a new major version.
    pub major_upgrade: bool,
    /// The name of the transaction log in messages.
    pub log_name: &'static str,
    /// The log is archived, so a restore can reach any point in time.
    pub log_archive: bool,
    /// The members are the nodes of an NDB Cluster. The topology is then always
    /// [`Topology::Ndb`](crate::Topology).
    pub ndb: bool,
    /// A repository can replace a standby in the sync set.
    pub synchronous_archive: bool,
    /// The unit of log positions.
    pub positions: Positions,
    /// The engine supports the group topology.
    pub group: bool,
    /// The databases elect the primary, and a witness runs an arbiter. The topology is then always
    /// [`Topology::ReplicaSet`](crate::Topology).
    pub replica_set: bool,
    /// A commit can wait for the first standbys by priority (`durability = sync`).
    pub sync_by_priority: bool,
    /// The largest `sync_count`, if there is a limit.
    pub max_sync_count: Option<usize>,
    /// The server has host-based access rules (`pg_hba.conf`).
    pub hba: bool,
    /// The server has logical replication slots.
    pub logical_slots: bool,
    /// The server has physical replication slots.
    pub physical_slots: bool,
    /// A standby can keep a replay delay through failovers and restarts.
    pub delayed_standby: bool,
    /// The primary reports the names of its synchronous standbys, not only their number.
    pub sync_set_by_name: bool,
    /// A standby logs in differently while commits wait for it, so it reloads when that changes.
    pub sync_membership_needs_reload: bool,
    /// A promotion waits for positions that only the standbys' heartbeats carry.
    pub standbys_report_position: bool,
    /// A standby takes a second or more to leave a failed network, and commits would wait for it.
    /// The standbys therefore receive over different networks.
    pub spread_standbys_over_networks: bool,
    /// A server that starts on a full disk checks for space only once a minute.
    pub start_needs_free_space: bool,
    /// A new connection does not delay a server that shuts down. PostgreSQL starts a process even
    /// to refuse a connection, and waits for that process.
    pub probe_during_shutdown: bool,
    /// How far a standby can serve a cascading standby.
    pub cascade_position: CascadePosition,
    /// Members join a group one at a time, each over the network that the others use least.
    pub join_one_at_a_time: bool,
    /// A group moves to another network by itself. Otherwise it must be formed again there.
    pub group_changes_network: bool,
    /// A primary can hang when its standbys reconnect after a network failure.
    pub may_hang_at_reconnect: bool,
    /// Access can be limited by the address of a routed client.
    pub checks_client_address: bool,
    /// The scheme of connection strings.
    pub url_scheme: &'static str,
}

/// The unit of an engine's log positions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Positions {
    /// Byte offsets in the WAL.
    Bytes,
    /// Transaction counts, multiplied by [`BYTES_PER_TRANSACTION`].
    Transactions,
    /// Oplog timestamps: seconds in the upper half, and a counter in the lower. They are ordered,
    /// but their difference is no amount of data.
    Timestamps,
}

/// The part of its log that a standby sends to a cascading standby.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CascadePosition {
    /// All that it has received.
    Received,
    /// Only what it has applied, because it writes a log of its own.
    Applied,
}

const POSTGRESQL: Capabilities = Capabilities {
    name: "PostgreSQL",
    key: "postgresql",
    parameter_prefixes: &["postgresql"],
    replication_user: Some("sempre_replication"),
    apply_threads_parameter: None,
    process_names: &["postgres", "postmaster", "edb-postgres"],
    enters_data_dir: true,
    data_file: "PG_VERSION",
    major_upgrade: true,
    log_name: "WAL",
    log_archive: true,
    ndb: false,
    synchronous_archive: true,
    positions: Positions::Bytes,
    group: false,
    replica_set: false,
    sync_by_priority: true,
    max_sync_count: None,
    hba: true,
    logical_slots: true,
    physical_slots: true,
    delayed_standby: true,
    sync_set_by_name: true,
    sync_membership_needs_reload: false,
    standbys_report_position: false,
    spread_standbys_over_networks: false,
    start_needs_free_space: false,
    probe_during_shutdown: false,
    cascade_position: CascadePosition::Received,
    join_one_at_a_time: false,
    group_changes_network: false,
    may_hang_at_reconnect: false,
    checks_client_address: true,
    url_scheme: "postgresql",
};

const MYSQL: Capabilities = Capabilities {
    name: "MySQL",
    key: "mysql",
    parameter_prefixes: &["postgresql", "mariadb", "mysql"],
    replication_user: None,
    apply_threads_parameter: Some("replica_parallel_workers"),
    process_names: &["mysqld"],
    enters_data_dir: true,
    data_file: "ibdata1",
    major_upgrade: false,
    log_name: "binary log",
    log_archive: true,
    ndb: false,
    synchronous_archive: false,
    positions: Positions::Transactions,
    group: true,
    replica_set: false,
    sync_by_priority: false,
    max_sync_count: None,
    hba: false,
    logical_slots: false,
    physical_slots: false,
    delayed_standby: false,
    sync_set_by_name: false,
    sync_membership_needs_reload: true,
    standbys_report_position: false,
    spread_standbys_over_networks: true,
    start_needs_free_space: true,
    probe_during_shutdown: true,
    cascade_position: CascadePosition::Applied,
    join_one_at_a_time: false,
    group_changes_network: false,
    may_hang_at_reconnect: false,
    checks_client_address: false,
    url_scheme: "mysql",
};

const MARIADB: Capabilities = Capabilities {
    name: "MariaDB",
    key: "mariadb",
    apply_threads_parameter: Some("wsrep_slave_threads"),
    process_names: &["mariadbd", "mysqld"],
    max_sync_count: Some(1),
    standbys_report_position: true,
    join_one_at_a_time: true,
    group_changes_network: true,
    may_hang_at_reconnect: true,
    checks_client_address: true,
    url_scheme: "mysql",
    ..MYSQL
};

const NDB: Capabilities = Capabilities {
    name: "MySQL NDB Cluster",
    apply_threads_parameter: None,
    data_file: "sql/ibdata1",
    log_name: "log",
    log_archive: false,
    ndb: true,
    group: false,
    sync_membership_needs_reload: false,
    spread_standbys_over_networks: false,
    ..MYSQL
};

const MONGODB: Capabilities = Capabilities {
    name: "MongoDB",
    key: "mongodb",
    parameter_prefixes: &["postgresql", "mongodb"],
    replication_user: None,
    apply_threads_parameter: None,
    process_names: &["mongod"],
    enters_data_dir: false,
    data_file: "WiredTiger",
    major_upgrade: false,
    log_name: "oplog",
    log_archive: true,
    ndb: false,
    synchronous_archive: false,
    positions: Positions::Timestamps,
    group: false,
    replica_set: true,
    sync_by_priority: false,
    max_sync_count: None,
    hba: false,
    logical_slots: false,
    physical_slots: false,
    delayed_standby: false,
    sync_set_by_name: false,
    sync_membership_needs_reload: false,
    standbys_report_position: false,
    spread_standbys_over_networks: false,
    start_needs_free_space: true,
    probe_during_shutdown: false,
    cascade_position: CascadePosition::Applied,
    join_one_at_a_time: false,
    group_changes_network: false,
    may_hang_at_reconnect: false,
    checks_client_address: false,
    url_scheme: "mongodb",
};

const NONE: Capabilities = Capabilities {
    name: "a machine without a database",
    key: "none",
    parameter_prefixes: &[],
    process_names: &[],
    log_name: "log",
    log_archive: false,
    replica_set: false,
    url_scheme: "",
    ..MONGODB
};

impl Engine {
    /// The database engines that `--engine` names.
    pub const ALL: [Engine; 4] =
        [Engine::Postgresql, Engine::Mariadb, Engine::Mysql, Engine::Mongodb];

    /// What the engine can do.
    pub fn capabilities(self) -> &'static Capabilities {
        match self {
            Engine::Postgresql => &POSTGRESQL,
            Engine::Mariadb => &MARIADB,
            Engine::Mysql => &MYSQL,
            Engine::Mongodb => &MONGODB,
            Engine::Ndb => &NDB,
            Engine::None => &NONE,
        }
    }

    /// The engine that runs this one's database in a topology.
    pub fn in_topology(self, topology: crate::Topology) -> Self {
        if (self, topology) == (Engine::Mysql, crate::Topology::Ndb) { Engine::Ndb } else { self }
    }

    /// Whether the members run a database.
    pub fn has_database(self) -> bool {
        self != Engine::None
    }

    /// Whether a parameter of this engine may be named `PREFIX.NAME`.
    pub fn accepts_prefix(self, prefix: &str) -> bool {
        self.capabilities().parameter_prefixes.contains(&prefix)
    }

    /// The name in messages.
    pub fn name(self) -> &'static str {
        self.capabilities().name
    }

    /// The number of transactions in a distance between positions. `None` if positions do not
    /// count them.
    pub fn transactions(self, distance: u64) -> Option<u64> {
        match self.capabilities().positions {
            Positions::Bytes | Positions::Timestamps => None,
            Positions::Transactions => Some(distance / BYTES_PER_TRANSACTION),
        }
    }

    /// How far `own` is behind `ahead`, as the limits in bytes count it. `None` for timestamps,
    /// whose lag is measured in time.
    pub fn lag_bytes(self, ahead: Lsn, own: Lsn) -> Option<u64> {
        (self.capabilities().positions != Positions::Timestamps).then(|| ahead.bytes_since(own))
    }

    /// A position for messages: an LSN, the number of a transaction, or an oplog timestamp.
    pub fn position_text(self, position: Lsn) -> String {
        match self.capabilities().positions {
            Positions::Bytes => position.to_string(),
            Positions::Transactions => {
                format!("transaction {}", position.0 / BYTES_PER_TRANSACTION)
            }
            Positions::Timestamps => format!("{}:{}", position.0 >> 32, position.0 as u32),
        }
    }

    /// The `Debug` form of a value for the log, with each position as [`Self::position_text`].
    pub fn debug_text(self, value: &impl std::fmt::Debug) -> String {
        if self.capabilities().positions == Positions::Bytes {
            return format!("{value:?}");
        }
        let text = format!("{value:?}");
        let words = text.split_inclusive([' ', ',', '(', ')']).map(|word| {
            let (start, separator) = word.split_at(word.trim_end_matches([' ', ',', ')']).len());
            start
                .parse()
                .map_or_else(|_| word.to_owned(), |lsn| self.position_text(lsn) + separator)
        });
        words.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_shows_transactions_instead_of_lsns_for_mariadb() {
        let value = (Lsn(2 * BYTES_PER_TRANSACTION), Some(Lsn(0)), "logs/a");
        let text = Engine::Mariadb.debug_text(&value);
        assert_eq!(text, r#"(transaction 2, Some(transaction 0), "logs/a")"#);
        assert_eq!(Engine::Postgresql.debug_text(&value), format!("{value:?}"));
    }
}
