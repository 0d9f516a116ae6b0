//! Connection pool metrics, under the names of pgbouncer_exporter.
//!
//! Pool metrics have the labels `database`, `user` and `port`. Database metrics omit `user`, and
//! port metrics have only `port`. The exporter labels `pgbouncer_stats_*` by database alone, and
//! `sum by (database)` gives the same values. These metrics are also written as
//! `pgbouncer_stats_totals_*`, the exporter's names since version 0.11.

use super::Page;
use crate::snapshot::PoolView;

/// The names and help texts of the pool, database and port metrics.
pub const POOLS: [(&str, &str); 38] = [
    (
        "pgbouncer_pools_client_active_connections",
        "Clients that are not waiting for a server connection.",
    ),
    ("pgbouncer_pools_client_waiting_connections", "Clients waiting for a server connection."),
    ("pgbouncer_pools_server_active_connections", "Server connections assigned to a client."),
    ("pgbouncer_pools_server_idle_connections", "Idle server connections."),
    ("pgbouncer_pools_client_maxwait_seconds", "Wait time of the oldest waiting client."),
    ("pgbouncer_stats_sql_transactions_pooled_total", "Transactions run."),
    ("pgbouncer_stats_queries_pooled_total", "Queries run."),
    ("pgbouncer_stats_received_bytes_total", "Bytes received from clients."),
    ("pgbouncer_stats_sent_bytes_total", "Bytes sent to clients."),
    ("pgbouncer_stats_server_in_transaction_seconds_total", "Time spent in transactions."),
    ("pgbouncer_stats_queries_duration_seconds_total", "Time spent in queries."),
    (
        "pgbouncer_stats_client_wait_seconds_total",
        "Time that clients waited for a server connection.",
    ),
    ("pgbouncer_stats_server_assignments_total", "Assignments of a server connection to a client."),
    (
        "pgbouncer_stats_client_parses_total",
        "Statements that clients prepared (transaction pooling, prepare_threshold).",
    ),
    (
        "pgbouncer_stats_server_parses_total",
        "Statements prepared on a server on behalf of clients.",
    ),
    ("pgbouncer_stats_binds_total", "Bind messages for statements that the pool tracks."),
    (
        "pgbouncer_pools_client_active_cancel_connections",
        "Always 0: cancel requests are not counted per pool.",
    ),
    (
        "pgbouncer_pools_client_waiting_cancel_connections",
        "Always 0: cancel requests are not counted per pool.",
    ),
    (
        "pgbouncer_pools_server_active_cancel_connections",
        "Always 0: cancel requests are not counted per pool.",
    ),
    (
        "pgbouncer_pools_server_being_canceled_connections",
        "Always 0: cancel requests are not counted per pool.",
    ),
    (
        "pgbouncer_pools_server_used_connections",
        "Always 0: idle server connections are all counted as idle.",
    ),
    (
        "pgbouncer_pools_server_testing_connections",
        "Always 0: server connections that are being reset are counted as active.",
    ),
    (
        "pgbouncer_pools_server_login_connections",
        "Always 0: server connections that are being opened are counted as active.",
    ),
    ("pgbouncer_databases_pool_size", "Maximum server connections per user; 0 if unlimited."),
    ("pgbouncer_databases_reserve_pool", "Always 0: sempre has no reserve pools."),
    (
        "pgbouncer_databases_max_connections",
        "Maximum server connections to the database; 0 if unlimited.",
    ),
    ("pgbouncer_databases_current_connections", "Open server connections to the database."),
    ("pgbouncer_databases_paused", "1 if the database is paused and its clients wait for RESUME."),
    ("pgbouncer_databases_disabled", "Always 0: databases cannot be disabled."),
    ("pgbouncer_up", "1 if the port provides session migration and pooling."),
    ("pgbouncer_databases", "Databases that have pools."),
    ("pgbouncer_users", "Users that have pools."),
    ("pgbouncer_pools", "Number of pools."),
    ("pgbouncer_free_clients", "Always 0: client slots are not preallocated."),
    ("pgbouncer_used_clients", "Clients that are logged in."),
    ("pgbouncer_login_clients", "Clients that wait for a server connection to log in."),
    ("pgbouncer_free_servers", "Always 0: server slots are not preallocated."),
    ("pgbouncer_used_servers", "Open server connections."),
];

pub(super) fn write(pools: &[PoolView], page: &mut Page) {
    if pools.is_empty() {
        return;
    }
    for (name, help) in POOLS {
        write_as(name, name, help, pools, page);
        if let Some(rest) = name.strip_prefix("pgbouncer_stats_") {
            write_as(&format!("pgbouncer_stats_totals_{rest}"), name, help, pools, page);
        }
    }
}

fn write_as(shown: &str, name: &str, help: &str, pools: &[PoolView], page: &mut Page) {
    let kind = if name.ends_with("_total") { "counter" } else { "gauge" };
    page.head(shown, kind, help);
    for pool in pools {
        let Some((_, value)) = pool.values.iter().find(|(of, _)| *of == name) else { continue };
        let (database, user) = (pool.database.as_deref(), pool.user.as_deref());
        let labels = [("database", database), ("user", user), ("port", Some(pool.port))];
        let labels: Vec<_> =
            labels.into_iter().filter_map(|(key, value)| Some((key, value?))).collect();
        page.sample(&labels, value);
    }
}
