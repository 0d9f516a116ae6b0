//! The SHOW commands of the admin database, with PgBouncer's column names.

use super::Answer;
use crate::{
    ADMIN_DATABASE, Proxy, ProxySettings,
    pool::{ClientState, Pools, ServerInfo, by_database},
};
use sempre_route::{CONNECTIONS_MAX, DatabaseInfo, PoolInfo, PoolSettings};
use sempre_wire::pg::write::ColumnType;
use std::{
    collections::BTreeMap, net::SocketAddr, sync::atomic::Ordering::Relaxed, time::SystemTime,
};

type Row = Vec<Option<String>>;

macro_rules! row {
    ($($value:expr),* $(,)?) => { vec![$(Some($value.to_string())),*] };
}

const POOLS: &[&str] = &[
    "database",
    "user",
    "cl_active",
    "cl_waiting",
    "cl_active_cancel_req",
    "cl_waiting_cancel_req",
    "sv_active",
    "sv_active_cancel",
    "sv_being_canceled",
    "sv_idle",
    "sv_used",
    "sv_tested",
    "sv_login",
    "maxwait",
    "maxwait_us",
    "pool_mode",
    "load_balance_hosts",
];
/// The columns of SHOW CLIENTS and SHOW SERVERS. PgBouncer has no `member` column.
const SOCKETS: &[&str] = &[
    "type",
    "user",
    "database",
    "replication",
    "state",
    "addr",
    "port",
    "local_addr",
    "local_port",
    "connect_time",
    "request_time",
    "wait",
    "wait_us",
    "close_needed",
    "ptr",
    "link",
    "remote_pid",
    "tls",
    "application_name",
    "prepared_statements",
    "id",
    "member",
];
const STATS: &[&str] = &[
    "database",
    "total_server_assignment_count",
    "total_xact_count",
    "total_query_count",
    "total_received",
    "total_sent",
    "total_xact_time",
    "total_query_time",
    "total_wait_time",
    "total_client_parse_count",
    "total_server_parse_count",
    "total_bind_count",
    "avg_server_assignment_count",
    "avg_xact_count",
    "avg_query_count",
    "avg_recv",
    "avg_sent",
    "avg_xact_time",
    "avg_query_time",
    "avg_wait_time",
    "avg_client_parse_count",
    "avg_server_parse_count",
    "avg_bind_count",
    "total_split_count",
];
/// PgBouncer's columns of SHOW STATS_TOTALS.
const STATS_TOTALS: &[&str] = &[
    "database",
    "server_assignment_count",
    "xact_count",
    "query_count",
    "bytes_received",
    "bytes_sent",
    "xact_time",
    "query_time",
    "wait_time",
    "client_parse_count",
    "server_parse_count",
    "bind_count",
];
/// PgBouncer's columns of SHOW STATS_AVERAGES.
const STATS_AVERAGES: &[&str] = &[
    "database",
    "server_assignment_count",
    "xact_count",
    "query_count",
    "bytes_received",
    "bytes_sent",
    "xact_time",
    "query_time",
    "wait_time",
    "avg_client_parse_count",
    "avg_server_parse_count",
    "avg_bind_count",
];
const LISTS: &[&str] = &["list", "items"];
const DATABASES: &[&str] = &[
    "name",
    "host",
    "port",
    "database",
    "force_user",
    "pool_size",
    "min_pool_size",
    "reserve_pool_size",
    "server_lifetime",
    "pool_mode",
    "load_balance_hosts",
    "max_connections",
    "current_connections",
    "max_client_connections",
    "current_client_connections",
    "paused",
    "disabled",
];
const CONFIG: &[&str] = &["key", "value", "default", "changeable"];
const HELP: &[&str] = &[
    "SHOW HELP|CONFIG|DATABASES|POOLS|CLIENTS|SERVERS|STATS|STATS_TOTALS|STATS_AVERAGES|LISTS|VERSION",
    "PAUSE [database]",
    "RESUME [database]",
    "RECONNECT [database]",
    "RELOAD",
];

/// The text columns. All others are numeric.
const WORDS: &[&str] = &[
    "addr",
    "application_name",
    "changeable",
    "command",
    "connect_time",
    "database",
    "default",
    "force_user",
    "host",
    "key",
    "link",
    "list",
    "load_balance_hosts",
    "local_addr",
    "member",
    "name",
    "pool_mode",
    "ptr",
    "replication",
    "request_time",
    "state",
    "tls",
    "type",
    "user",
    "value",
    "version",
];

/// The type of a column.
pub(super) fn type_of(column: &str) -> ColumnType {
    match WORDS.contains(&column) {
        true => ColumnType::Text,
        false => ColumnType::Int8,
    }
}

/// Runs SHOW. `None`: the subject is unknown.
pub(super) fn show(proxy: &Proxy, what: &str) -> Option<Answer> {
    let (columns, rows): (&'static [&'static str], Vec<Row>) = match what {
        "pools" => (POOLS, pools(proxy)),
        "clients" => (SOCKETS, clients(proxy)),
        "servers" => (SOCKETS, servers(proxy)),
        "stats" => (STATS, stats(proxy)),
        "stats_totals" => {
            let mut rows = stats(proxy);
            rows.iter_mut().for_each(|row| row.truncate(STATS_TOTALS.len()));
            (STATS_TOTALS, rows)
        }
        "stats_averages" => {
            let mut rows = stats(proxy);
            for row in &mut rows {
                row.drain(1..STATS_TOTALS.len());
                row.truncate(STATS_AVERAGES.len());
            }
            (STATS_AVERAGES, rows)
        }
        "lists" => (LISTS, lists(proxy)),
        "databases" => (DATABASES, databases(proxy)),
        "config" => (CONFIG, config(proxy)),
        "version" => (&["version"], vec![row![concat!("sempre ", env!("CARGO_PKG_VERSION"))]]),
        "help" => (&["command"], HELP.iter().map(|line| row![line]).collect()),
        _ => return None,
    };
    Some(Answer::Rows { columns, rows })
}

fn pools(proxy: &Proxy) -> Vec<Row> {
    let mode = proxy.pools.mode.as_str();
    let row = |pool: PoolInfo| {
        let mut row = row![
            pool.database,
            pool.user,
            // PgBouncer counts idle clients as active.
            pool.clients_active + pool.clients_idle,
            pool.clients_waiting,
            0,
            0,
            pool.servers_active,
            0,
            0,
            pool.servers_idle,
            0,
            0,
            0,
            pool.max_wait_us / 1_000_000,
            pool.max_wait_us % 1_000_000,
            mode,
        ];
        // PgBouncer shows NULL for a database with a single host.
        row.push(None);
        row
    };
    proxy.infos().into_iter().map(row).collect()
}

fn clients(proxy: &Proxy) -> Vec<Row> {
    let servers: BTreeMap<_, _> =
        all_servers(proxy).into_iter().map(|server| (server.number, server)).collect();
    let row = |client: &std::sync::Arc<crate::pool::ClientInfo>| {
        let server = servers.get(&client.server.load(Relaxed));
        let state = match client.state() {
            ClientState::Active => "active",
            ClientState::Waiting => "waiting",
            ClientState::Idle => "idle",
        };
        let waited = client.waited();
        row![
            "C",
            text(&client.user),
            text(&client.database),
            // Replication connections are not listed.
            "none",
            state,
            address(client.address),
            port(client.address),
            address(client.local),
            port(client.local),
            timestamp(client.times.connected),
            timestamp(client.times.requested()),
            waited.as_secs(),
            waited.subsec_micros(),
            // As in PgBouncer, `close_needed` applies only to servers.
            0,
            pointer(client.number),
            server.map(|server| pointer(server.number)).unwrap_or_default(),
            0,
            if client.tls { "on" } else { "" },
            text(&client.application_name),
            client.prepared.load(Relaxed),
            client.number,
            server.map(|server| server.member.to_string()).unwrap_or_default(),
        ]
    };
    proxy.pools.clients().iter().map(row).collect()
}

fn servers(proxy: &Proxy) -> Vec<Row> {
    let clients: BTreeMap<_, _> =
        proxy.pools.clients().into_iter().map(|client| (client.number, client)).collect();
    let row = |pools: &Pools, server: &ServerInfo| {
        let client = clients.get(&server.client());
        row![
            "S",
            text(&server.user),
            text(&server.database),
            "none",
            if server.client() == 0 { "idle" } else { "active" },
            address(server.address),
            port(server.address),
            address(server.local),
            port(server.local),
            timestamp(server.times.connected),
            timestamp(server.times.requested()),
            // As in PgBouncer, only clients wait.
            0,
            0,
            u8::from(pools.is_outdated(server)),
            pointer(server.number),
            client.map(|client| pointer(client.number)).unwrap_or_default(),
            server.process,
            if server.tls { "on" } else { "" },
            client.map(|client| text(&client.application_name)).unwrap_or_default(),
            server.prepared.load(Relaxed),
            server.number,
            server.member,
        ]
    };
    let mut rows = Vec::new();
    for pools in proxy.all_pools() {
        rows.extend(pools.servers().iter().map(|server| row(pools, server)));
    }
    rows
}

/// All server connections, including those to standbys.
fn all_servers(proxy: &Proxy) -> Vec<std::sync::Arc<ServerInfo>> {
    proxy.all_pools().flat_map(|pools| pools.servers()).collect()
}

fn stats(proxy: &Proxy) -> Vec<Row> {
    let row = |(database, sum): (String, PoolInfo)| {
        let averages = proxy.pools.average_of(&database);
        let mut row = row![
            database,
            sum.assignments,
            sum.transactions,
            sum.queries,
            sum.received_bytes,
            sum.sent_bytes,
            sum.transaction_us,
            sum.query_us,
            sum.wait_us,
            sum.client_parses,
            sum.server_parses,
            sum.binds,
        ];
        row.extend(averages.map(|average| Some(average.to_string())));
        row.extend(row![sum.split_transactions]);
        row
    };
    by_database(proxy.infos()).into_iter().map(row).collect()
}

/// The rows of SHOW LISTS.
fn lists(proxy: &Proxy) -> Vec<Row> {
    let port = proxy.port();
    vec![
        row!["databases", port.databases.len()],
        row!["users", port.users],
        row!["pools", port.pools],
        row!["free_clients", 0],
        row!["used_clients", port.clients],
        row!["login_clients", port.clients_coming],
        row!["free_servers", 0],
        row!["used_servers", port.servers],
    ]
}

fn databases(proxy: &Proxy) -> Vec<Row> {
    let settings = proxy.current.borrow().pool.clone();
    let table = proxy.shared.table.borrow().clone();
    let (host, at) = match &table.primary {
        Some(primary) => (primary.hosts.first().cloned(), Some(primary.port.to_string())),
        None => (None, None),
    };
    let clients = proxy.pools.clients();
    let lifetime = settings.server_lifetime_ms / 1_000;
    let row = |info: DatabaseInfo| {
        let its = clients.iter().filter(|client| text(&client.database) == info.name).count();
        let mut row = row![info.name];
        row.extend([host.clone(), at.clone(), Some(info.name), None]);
        row.extend(row![info.pool_size, 0, 0, lifetime, proxy.pools.mode.as_str()]);
        row.push(None);
        row.extend(row![info.max_connections, info.connections, 0, its]);
        row.extend(row![u8::from(info.paused), 0]);
        row
    };
    let mut rows: Vec<_> = proxy.port().databases.into_iter().map(row).collect();
    let mut own = row![ADMIN_DATABASE];
    own.extend([None, None, Some(ADMIN_DATABASE.to_owned()), None]);
    own.extend(row![0, 0, 0, 0, "statement"]);
    own.push(None);
    own.extend(row![0, 0, 0, 0, 0, 0]);
    rows.push(own);
    rows
}

fn config(proxy: &Proxy) -> Vec<Row> {
    let entries = |settings: &PoolSettings| {
        let seconds = |ms: u64| (ms as f64 / 1_000.0).to_string();
        [
            ("pool_mode", settings.mode.unwrap_or_default().as_str().to_owned()),
            ("default_pool_size", settings.size.to_string()),
            ("max_db_connections", settings.max_db_connections.to_string()),
            ("max_user_connections", settings.max_user_connections.to_string()),
            ("query_wait_timeout", seconds(settings.query_wait_timeout_ms)),
            ("server_idle_timeout", seconds(settings.server_idle_timeout_ms)),
            ("server_lifetime", seconds(settings.server_lifetime_ms)),
            ("server_reset_query", settings.server_reset.clone()),
            ("max_prepared_statements", settings.max_prepared_statements.to_string()),
        ]
    };
    let limits = proxy.shared.table.borrow().limits.clone();
    let current = proxy.current.borrow().clone();
    let (now, default) = (entries(&current.pool), entries(&PoolSettings::default()));
    // The settings are changeable if RELOAD can read them again.
    let can = if proxy.settings.reload.is_some() { "yes" } else { "no" };
    let mut rows: Vec<Row> = now
        .into_iter()
        .zip(default)
        .map(|((key, value), (_, default))| {
            row![key, value, default, if key == "pool_mode" { "no" } else { can }]
        })
        .collect();
    let held = sempre_route::Limits::default();
    let (split, off) = (&current.split, sempre_route::SplitSettings::default());
    rows.push(row!["split", split.split.as_str(), off.split.as_str(), "no"]);
    rows.push(row!["read_your_writes", split.read_your_writes, off.read_your_writes, can]);
    let (limit, usual) = (split.read_your_writes_timeout_ms, off.read_your_writes_timeout_ms);
    rows.push(row!["read_your_writes_timeout_ms", limit, usual, can]);
    let (resolves, usual) =
        (proxy.settings.resolve_autocommit, ProxySettings::default().resolve_autocommit);
    rows.push(row!["resolve_autocommit", resolves, usual, "no"]);
    let (threshold, usual) =
        (proxy.settings.prepare_threshold, ProxySettings::default().prepare_threshold);
    rows.push(row!["prepare_threshold", threshold, usual, "no"]);
    rows.push(row!["max_client_conn", CONNECTIONS_MAX, CONNECTIONS_MAX, "no"]);
    rows.push(row!["admin_users", current.admin_users.join(","), "", can]);
    rows.push(row!["route_hold_max", limits.hold_max, held.hold_max, "yes"]);
    rows.push(row!["route_hold_timeout_ms", limits.hold_timeout_ms, held.hold_timeout_ms, "yes"]);
    rows
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// A connection without an address uses a Unix-domain socket, which PgBouncer shows as `unix`.
fn address(of: Option<SocketAddr>) -> String {
    of.map_or("unix".into(), |of| of.ip().to_string())
}

fn port(of: Option<SocketAddr>) -> u16 {
    of.map_or(0, |of| of.port())
}

fn pointer(number: u64) -> String {
    format!("0x{number:x}")
}

/// Formats a timestamp in UTC.
fn timestamp(at: SystemTime) -> String {
    jiff::Timestamp::try_from(at).unwrap_or_default().strftime("%F %T UTC").to_string()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::{Duration, UNIX_EPOCH};

    #[test]
    fn timestamp_formats_utc_dates() {
        for (seconds, want) in [
            (0, "1970-01-01 00:00:00 UTC"),
            (951_782_399, "2000-02-28 23:59:59 UTC"),
            (951_782_400, "2000-02-29 00:00:00 UTC"),
            (1_709_251_199, "2024-02-29 23:59:59 UTC"),
            (4_107_542_400, "2100-03-01 00:00:00 UTC"),
        ] {
            assert_eq!(timestamp(UNIX_EPOCH + Duration::from_secs(seconds)), want);
        }
    }
}
