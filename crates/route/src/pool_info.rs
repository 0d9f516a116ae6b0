//! Snapshots of a port, its databases and its pools, for the REST API and for metrics.

/// A snapshot of a port, with the counts of `SHOW LISTS`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PortInfo {
    /// The databases that clients have requested.
    pub databases: Vec<DatabaseInfo>,
    /// Users that have a pool.
    pub users: usize,
    /// Pools: one for each user of each database.
    pub pools: usize,
    /// Authenticated clients.
    pub clients: usize,
    /// Clients that need a server connection to log in.
    pub clients_coming: usize,
    /// Server connections, including those to standbys.
    pub servers: usize,
}

/// A snapshot of a database on a port, as in `SHOW DATABASES`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DatabaseInfo {
    /// The database name.
    pub name: String,
    /// Maximum server connections per user; 0 for no limit.
    pub pool_size: usize,
    /// Maximum server connections of all users together; 0 for no limit.
    pub max_connections: usize,
    /// Current server connections.
    pub connections: u64,
    /// Whether its clients wait for RESUME.
    pub paused: bool,
}

impl PortInfo {
    /// The metrics, with the names of pgbouncer_exporter.
    pub fn metrics(&self) -> [(&'static str, f64); 9] {
        [
            ("pgbouncer_up", 1.0),
            ("pgbouncer_databases", self.databases.len() as f64),
            ("pgbouncer_users", self.users as f64),
            ("pgbouncer_pools", self.pools as f64),
            ("pgbouncer_free_clients", 0.0),
            ("pgbouncer_used_clients", self.clients as f64),
            ("pgbouncer_login_clients", self.clients_coming as f64),
            ("pgbouncer_free_servers", 0.0),
            ("pgbouncer_used_servers", self.servers as f64),
        ]
    }
}

impl DatabaseInfo {
    /// The metrics, with the names of pgbouncer_exporter. The label is `database`.
    pub fn metrics(&self) -> [(&'static str, f64); 6] {
        [
            ("pgbouncer_databases_pool_size", self.pool_size as f64),
            ("pgbouncer_databases_reserve_pool", 0.0),
            ("pgbouncer_databases_max_connections", self.max_connections as f64),
            ("pgbouncer_databases_current_connections", self.connections as f64),
            ("pgbouncer_databases_paused", f64::from(u8::from(self.paused))),
            ("pgbouncer_databases_disabled", 0.0),
        ]
    }
}

/// A snapshot of a pool.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct PoolInfo {
    /// The database's name.
    pub database: String,
    /// The user's name.
    pub user: String,
    /// Clients that have a server connection (`cl_active`).
    pub clients_active: u64,
    /// Clients that wait for a server connection (`cl_waiting`).
    pub clients_waiting: u64,
    /// Idle clients without a server connection.
    pub clients_idle: u64,
    /// Server connections assigned to a client (`sv_active`).
    pub servers_active: u64,
    /// Unassigned server connections (`sv_idle`).
    pub servers_idle: u64,
    /// Wait time of the oldest waiting client, in microseconds (`maxwait`, `maxwait_us`).
    pub max_wait_us: u64,
    /// Server connection assignments (`total_server_assignment_count`).
    pub assignments: u64,
    /// Transactions, including statements outside a block (`total_xact_count`).
    pub transactions: u64,
    /// Simple queries and extended query cycles (`total_query_count`).
    pub queries: u64,
    /// Bytes from clients (`total_received`).
    pub received_bytes: u64,
    /// Bytes to clients (`total_sent`).
    pub sent_bytes: u64,
    /// Time in transactions, in microseconds (`total_xact_time`).
    pub transaction_us: u64,
    /// Time in queries, in microseconds (`total_query_time`).
    pub query_us: u64,
    /// Time that clients waited for a server connection, in microseconds (`total_wait_time`).
    pub wait_us: u64,
    /// Client statements that the router manages: named statements on shared connections, and
    /// statements that reached `prepare_threshold` (`total_client_parse_count`).
    pub client_parses: u64,
    /// How often those statements were prepared on a server (`total_server_parse_count`).
    pub server_parses: u64,
    /// How often parameters were bound to those statements (`total_bind_count`).
    pub binds: u64,
    /// Transactions that standbys served (read/write split).
    pub split_transactions: u64,
}

impl PoolInfo {
    /// The metrics, with the names of pgbouncer_exporter. The labels are `database` and `user`. The
    /// exporter labels its `pgbouncer_stats_` metrics only by `database`, so those are sums of
    /// these.
    pub fn metrics(&self) -> [(&'static str, f64); 23] {
        let seconds = |us: u64| us as f64 / 1e6;
        [
            (
                "pgbouncer_pools_client_active_connections",
                (self.clients_active + self.clients_idle) as f64,
            ),
            ("pgbouncer_pools_client_waiting_connections", self.clients_waiting as f64),
            ("pgbouncer_pools_server_active_connections", self.servers_active as f64),
            ("pgbouncer_pools_server_idle_connections", self.servers_idle as f64),
            ("pgbouncer_pools_client_maxwait_seconds", seconds(self.max_wait_us)),
            ("pgbouncer_stats_sql_transactions_pooled_total", self.transactions as f64),
            ("pgbouncer_stats_queries_pooled_total", self.queries as f64),
            ("pgbouncer_stats_received_bytes_total", self.received_bytes as f64),
            ("pgbouncer_stats_sent_bytes_total", self.sent_bytes as f64),
            ("pgbouncer_stats_server_in_transaction_seconds_total", seconds(self.transaction_us)),
            ("pgbouncer_stats_queries_duration_seconds_total", seconds(self.query_us)),
            ("pgbouncer_stats_client_wait_seconds_total", seconds(self.wait_us)),
            ("pgbouncer_stats_server_assignments_total", self.assignments as f64),
            ("pgbouncer_stats_client_parses_total", self.client_parses as f64),
            ("pgbouncer_stats_server_parses_total", self.server_parses as f64),
            ("pgbouncer_stats_binds_total", self.binds as f64),
            // As in SHOW POOLS, these are always zero.
            ("pgbouncer_pools_client_active_cancel_connections", 0.0),
            ("pgbouncer_pools_client_waiting_cancel_connections", 0.0),
            ("pgbouncer_pools_server_active_cancel_connections", 0.0),
            ("pgbouncer_pools_server_being_canceled_connections", 0.0),
            ("pgbouncer_pools_server_used_connections", 0.0),
            ("pgbouncer_pools_server_testing_connections", 0.0),
            ("pgbouncer_pools_server_login_connections", 0.0),
        ]
    }
}
