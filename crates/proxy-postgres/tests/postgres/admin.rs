//! The admin database, with psql.

use crate::common::*;
use sempre_proxy_postgres::{ADMIN_DATABASE, ProxySettings};
use sempre_route::{Mode, PoolMode, PoolSettings, Reload, ReloadableSettings, SplitSettings};
use std::sync::{Arc, Mutex, OnceLock, Weak};
use tokio_postgres::SimpleQueryMessage;

fn with_admin(pair: &Pair, mode: PoolMode) -> Routed {
    let settings = ProxySettings {
        pool: PoolSettings { mode: Some(mode), ..PoolSettings::default() },
        admin_users: vec!["postgres".into()],
        ..ProxySettings::default()
    };
    let style = settings;
    Routed::start_in(style, Mode::ReadWrite, table(1, Some(pair.old.target())))
}

/// The value of one column in a row of `SHOW CLIENTS` or `SHOW SERVERS`.
fn column<'a>(row: &'a str, name: &str) -> &'a str {
    let names = [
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
    ];
    let at = names.iter().position(|known| *known == name).unwrap();
    row.split('|').nth(9 + at).unwrap()
}

fn admin_dsn(routed: &Routed) -> String {
    routed.plain().replace("dbname=postgres", &format!("dbname={ADMIN_DATABASE}"))
}

async fn admin(routed: &Routed, sql: &str) -> String {
    stdout(&psql(&admin_dsn(routed), sql).await)
}

/// A source of reloadable settings.
struct Source {
    /// The result of the next reload.
    text: Mutex<Result<ReloadableSettings, String>>,
    routed: OnceLock<Weak<Routed>>,
}

#[async_trait::async_trait]
impl Reload for Source {
    async fn reload(&self) -> Result<Vec<&'static str>, String> {
        let settings = self.text.lock().unwrap().clone()?;
        let routed = self.routed.get().and_then(Weak::upgrade).expect("a router");
        routed.router.change(&settings);
        Ok(vec!["split"])
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn show_commands_work_with_psql() {
    let pair = pair();
    let routed = with_admin(&pair, PoolMode::Session);
    let (client, _connection) = connect(&routed.plain()).await.unwrap();
    let pid = simple(&client, "select pg_backend_pid()").await;
    let (waits, _connection) = connect(&routed.plain()).await.unwrap();
    assert_eq!(
        admin(&routed, "show pools").await,
        "postgres|postgres|2|0|0|0|1|0|0|0|0|0|0|0|0|session|"
    );
    let servers = admin(&routed, "SHOW SERVERS;").await;
    assert!(servers.starts_with("S|postgres|postgres|none|active|127.0.0.1|"), "{servers}");
    assert!(servers.contains(&format!("|{pid}|")) && servers.ends_with("|old"), "{servers}");
    assert!(column(&servers, "request_time") >= column(&servers, "connect_time"), "{servers}");
    assert_eq!(column(&servers, "close_needed"), "0", "{servers}");
    let clients = admin(&routed, "show clients").await;
    assert!(clients.lines().all(|client| column(client, "wait_us") == "0"), "{clients}");
    assert_eq!((clients.matches("|active|").count(), clients.matches("|idle|").count()), (1, 1));
    let stats = admin(&routed, "show stats").await;
    let numbers: Vec<_> = stats.split('|').collect();
    assert!(numbers[1] != "0" && numbers[2..4] == ["1", "1"], "{stats}");
    let totals = admin(&routed, "show stats_totals").await;
    assert!(stats.starts_with(&totals[..12]) && totals.matches('|').count() == 11, "{totals}");
    let lists = admin(&routed, "show lists").await;
    assert_eq!(
        lists,
        "databases|1\nusers|1\npools|1\nfree_clients|0\nused_clients|2\nlogin_clients|0\nfree_servers|0\nused_servers|1"
    );
    let databases = admin(&routed, "show databases").await;
    assert!(databases.contains(&format!("postgres|127.0.0.1|{}|", pair.old.port)), "{databases}");
    let config = admin(&routed, "show config").await;
    assert!(config.contains("server_reset_query|DISCARD ALL|DISCARD ALL|no"), "{config}");
    assert!(config.contains("resolve_autocommit|true|true|no"), "{config}");
    assert!(config.contains("prepare_threshold|0|0|no"), "{config}");
    assert!(config.contains("max_client_conn|30000|"), "{config}");
    assert!(admin(&routed, "show version").await.starts_with("sempre "));
    assert!(admin(&routed, "show help; show version").await.contains("PAUSE"));
    let dsn = routed.plain().replace("dbname=postgres", "dbname=sempre");
    assert!(stderr(&psql(&dsn, "drop table t").await).contains("there is no command"));
    let (extended, _connection) = connect(&dsn).await.unwrap();
    let error = extended.query("show pools", &[]).await.unwrap_err();
    let message = error.as_db_error().map_or("", |error| error.message());
    assert!(message.contains("simple queries only"), "{error:?}");
    extended.simple_query("show pools").await.unwrap();
    // Only listed users are admitted. Without any, the database does not exist.
    client.batch_execute("drop role if exists stranger; create role stranger login").await.unwrap();
    let refused = stderr(&psql(&dsn.replace("user=postgres", "user=stranger"), "show pools").await);
    assert!(refused.contains("may not use the admin database"), "{refused}");
    let none = Routed::proxy(table(1, Some(pair.old.target())));
    let dsn = none.plain().replace("dbname=postgres", "dbname=sempre");
    assert!(stderr(&psql(&dsn, "show pools").await).contains("does not exist"));
    drop(waits);
}

/// Tools that read PgBouncer's tables select columns by name.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn columns_match_pgbouncer() {
    let pair = pair();
    let routed = with_admin(&pair, PoolMode::Session);
    let (client, _connection) = connect(&routed.plain()).await.unwrap();
    simple(&client, "select 1").await;
    let (console, _connection) = connect(&admin_dsn(&routed)).await.unwrap();
    // PgBouncer has no `member` and no `total_split_count`.
    let sockets = "type user database replication state addr port local_addr local_port connect_time request_time \
        wait wait_us close_needed ptr link remote_pid tls application_name prepared_statements id member";
    for (table, want) in [
        (
            "pools",
            "database user cl_active cl_waiting cl_active_cancel_req cl_waiting_cancel_req sv_active \
             sv_active_cancel sv_being_canceled sv_idle sv_used sv_tested sv_login maxwait maxwait_us pool_mode \
             load_balance_hosts",
        ),
        ("clients", sockets),
        ("servers", sockets),
        (
            "stats",
            "database total_server_assignment_count total_xact_count total_query_count total_received total_sent \
             total_xact_time total_query_time total_wait_time total_client_parse_count total_server_parse_count \
             total_bind_count avg_server_assignment_count avg_xact_count avg_query_count avg_recv avg_sent \
             avg_xact_time avg_query_time avg_wait_time avg_client_parse_count avg_server_parse_count \
             avg_bind_count total_split_count",
        ),
        (
            "stats_totals",
            "database server_assignment_count xact_count query_count bytes_received bytes_sent xact_time \
             query_time wait_time client_parse_count server_parse_count bind_count",
        ),
        (
            "stats_averages",
            "database server_assignment_count xact_count query_count bytes_received bytes_sent xact_time \
             query_time wait_time avg_client_parse_count avg_server_parse_count avg_bind_count",
        ),
        ("lists", "list items"),
        (
            "databases",
            "name host port database force_user pool_size min_pool_size reserve_pool_size server_lifetime \
             pool_mode load_balance_hosts max_connections current_connections max_client_connections \
             current_client_connections paused disabled",
        ),
    ] {
        let messages = console.simple_query(&format!("show {table}")).await.unwrap();
        let names = messages.iter().find_map(|message| match message {
            SimpleQueryMessage::RowDescription(columns) => {
                Some(columns.iter().map(|column| column.name()).collect::<Vec<_>>())
            }
            _ => None,
        });
        let names = names.expect(table);
        assert_eq!(names.join(" "), want, "{table}");
    }
}

/// Like PgBouncer, the router counts named statements of clients that share connections.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn prepared_statements_are_counted() {
    let pair = pair();
    let routed = with_admin(&pair, PoolMode::Transaction);
    let (client, _connection) = connect(&routed.plain()).await.unwrap();
    let statement = client.prepare("select $1::int").await.unwrap();
    for turn in 0..3_i32 {
        client.query_one(&statement, &[&turn]).await.unwrap();
    }
    // The next connection must prepare the statement.
    admin(&routed, "reconnect").await;
    client.query_one(&statement, &[&3_i32]).await.unwrap();
    let totals = admin(&routed, "show stats_totals").await;
    // The first connection has also prepared it with the parameter types of its description.
    assert!(totals.ends_with("|1|3|4"), "{totals}");
    for table in ["clients", "servers"] {
        let rows = admin(&routed, &format!("show {table}")).await;
        assert_eq!(column(&rows, "prepared_statements"), "1", "{rows}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pause_of_one_database_does_not_affect_another() {
    let pair = pair();
    direct(&pair.old).await.batch_execute("create database shop").await.unwrap();
    for mode in [PoolMode::Session, PoolMode::Transaction] {
        let routed = with_admin(&pair, mode);
        let shop = routed.plain().replace("dbname=postgres", "dbname=shop");
        let (waits, _connection) = connect(&shop).await.unwrap();
        let (goes_on, _connection) = connect(&routed.plain()).await.unwrap();
        simple(&waits, "select 1").await;
        let paused = || {
            let databases = routed.router.port().unwrap().databases;
            databases.into_iter().filter(|of| of.paused).map(|of| of.name).collect::<Vec<_>>()
        };
        admin(&routed, "pause shop").await;
        assert_eq!(paused(), ["shop"]);
        let waits = tokio::spawn(async move { simple(&waits, "select 2").await });
        let is_waiting = || {
            let pools = routed.router.pools();
            pools.iter().any(|pool| pool.database == "shop" && pool.clients_waiting == 1)
        };
        until("it waits", is_waiting).await;
        assert_eq!(simple(&goes_on, "select 3").await, "3");
        // RESUME of another database does not wake the client.
        admin(&routed, "resume postgres").await;
        assert!(is_waiting() && paused() == ["shop"]);
        admin(&routed, "resume shop").await;
        assert_eq!(waits.await.unwrap(), "2");
        assert!(paused().is_empty());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pause_waits_for_transactions_and_sessions_continue_after_resume() {
    let pair = pair();
    for mode in [PoolMode::Session, PoolMode::Transaction] {
        let routed = with_admin(&pair, mode);
        let (idle, _connection) = connect(&routed.plain()).await.unwrap();
        // The second setting keeps a pooled connection with its client.
        idle.batch_execute("set work_mem = '7MB'; set temp_buffers = '9MB'").await.unwrap();
        let (busy, _connection) = connect(&routed.plain()).await.unwrap();
        busy.batch_execute("begin").await.unwrap();
        let in_use = || routed.router.pools().iter().map(|p| p.servers_active).sum::<u64>();
        assert_eq!(in_use(), 2);
        let paused = admin(&routed, "pause");
        let rest = async {
            until("the idle one has left", || in_use() == 1).await;
            busy.batch_execute("select 1").await.unwrap();
            busy.batch_execute("commit").await.unwrap();
        };
        tokio::join!(paused, rest);
        assert_eq!(in_use(), 0);
        assert!(admin(&routed, "show databases").await.contains("|1|0\n"));
        let waits = tokio::spawn(async move { simple(&idle, "show work_mem").await });
        until("it waits", || routed.router.pools()[0].clients_waiting == 1).await;
        let clients = admin(&routed, "show clients").await;
        let waiting = clients.lines().find(|line| line.contains("|waiting|")).unwrap();
        let waited = (column(waiting, "wait"), column(waiting, "wait_us"));
        assert_ne!(waited, ("0", "0"), "{clients}");
        // No login with these parameters is cached, so a server is needed.
        let new = format!("{} options='-c work_mem=3MB'", routed.plain());
        let new = tokio::spawn(async move { stdout(&psql(&new, "show work_mem").await) });
        until("both wait", || routed.router.pools()[0].clients_waiting == 2).await;
        assert_eq!(in_use(), 0);
        admin(&routed, "resume").await;
        assert_eq!(waits.await.unwrap(), "7MB");
        assert_eq!(new.await.unwrap(), "3MB");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reconnect_replaces_connections_of_running_sessions() {
    let pair = pair();
    let routed = with_admin(&pair, PoolMode::Session);
    let (client, _connection) = connect(&routed.plain()).await.unwrap();
    client.batch_execute("set work_mem = '7MB'").await.unwrap();
    let pid = simple(&client, "select pg_backend_pid()").await;
    admin(&routed, "reconnect other").await;
    assert_eq!(simple(&client, "select pg_backend_pid()").await, pid);
    admin(&routed, "reconnect postgres; reload").await;
    assert!(simple(&client, "select pg_backend_pid()").await != pid);
    assert_eq!(simple(&client, "show work_mem").await, "7MB");
    // A session that cannot be migrated keeps its connection.
    client.batch_execute("create temp table precious (a int)").await.unwrap();
    let pid = simple(&client, "select pg_backend_pid()").await;
    admin(&routed, "reconnect").await;
    assert_eq!(simple(&client, "select pg_backend_pid()").await, pid);
    let servers = admin(&routed, "show servers").await;
    let its = servers.lines().find(|line| line.contains(&format!("|{pid}|"))).unwrap();
    assert_eq!(column(its, "close_needed"), "1", "{servers}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reload_clears_the_login_cache() {
    let pair = pair();
    let routed = with_admin(&pair, PoolMode::Session);
    let server = direct(&pair.old).await;
    server.batch_execute("create role dismissed login").await.unwrap();
    let dsn = routed.plain().replace("user=postgres", "user=dismissed");
    assert_eq!(stdout(&psql(&dsn, "select 1").await), "1");
    until("it has left", || routed.router.pools().iter().any(|pool| pool.servers_idle == 1)).await;
    server.batch_execute("alter role dismissed nologin").await.unwrap();
    // For up to a minute, the cached login and the existing connection serve the client.
    assert_eq!(stdout(&psql(&dsn, "select 1").await), "1");
    // A notice reports that the settings have no file.
    let said = psql(&admin_dsn(&routed), "reload").await;
    assert!(String::from_utf8_lossy(&said.stderr).contains("NOTICE:  the login cache was cleared"));
    assert!(stderr(&psql(&dsn, "select 1").await).contains("not permitted to log in"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reload_changes_limits_with_clients_connected() {
    let old = Server::new("old");
    let text = Mutex::new(Err("line 3 makes no sense".to_owned()));
    let source = Arc::new(Source { text, routed: OnceLock::new() });
    let pool = |size| PoolSettings { size, ..PoolSettings::default() };
    let settings = ProxySettings {
        pool: pool(1),
        admin_users: vec!["postgres".into()],
        reload: Some(source.clone()),
        ..ProxySettings::default()
    };
    let table = table(1, Some(old.target()));
    let routed = Arc::new(Routed::start_in(settings, Mode::ReadWrite, table));
    assert!(source.routed.set(Arc::downgrade(&routed)).is_ok());
    let reads = |size, also: &str| {
        let admin_users = vec!["postgres".into(), also.into()];
        let split = SplitSettings::default();
        *source.text.lock().unwrap() =
            Ok(ReloadableSettings { pool: pool(size), split, admin_users });
    };
    let (first, _connection) = connect(&routed.plain()).await.unwrap();
    simple(&first, "select 1").await;
    let dsn = routed.plain();
    let second = tokio::spawn(async move { stdout(&psql(&dsn, "select 2").await) });
    until("it waits", || routed.router.pools()[0].clients_waiting == 1).await;

    let refused = stderr(&psql(&admin_dsn(&routed), "reload").await);
    assert!(refused.contains("line 3 makes no sense") && refused.contains("HINT"), "{refused}");
    let config = admin(&routed, "show config").await;
    assert!(config.contains("default_pool_size|1|0|yes"), "{config}");

    reads(2, "ann");
    let told = psql(&admin_dsn(&routed), "reload").await;
    assert!(told.status.success(), "{told:?}");
    let told = String::from_utf8_lossy(&told.stderr);
    assert!(told.contains("NOTICE:  these settings require a restart: split"), "{told}");
    assert_eq!(second.await.unwrap(), "2");
    let config = admin(&routed, "show config").await;
    assert!(config.contains("admin_users|postgres,ann||yes"), "{config}");

    // With a lower limit, the idle connection is closed immediately and the busy one stays.
    assert_eq!(stdout(&psql(&routed.plain(), "select 3").await), "3");
    until("it has left", || routed.router.pools()[0].servers_idle == 1).await;
    reads(1, "bob");
    admin(&routed, "reload").await;
    let pools = routed.router.pools();
    assert_eq!((pools[0].servers_active, pools[0].servers_idle), (1, 0));
    simple(&first, "select 4").await;
    // A busy connection above the limit is closed when it becomes idle.
    reads(2, "ann");
    admin(&routed, "reload").await;
    let (second, _connection) = connect(&routed.plain()).await.unwrap();
    simple(&second, "select 5").await;
    reads(1, "bob");
    admin(&routed, "reload").await;
    // Connections are kept for users who have logged in since.
    let (_third, _connection) = connect(&routed.plain()).await.unwrap();
    drop((first, second));
    let left = || {
        let pools = routed.router.pools();
        (pools[0].servers_active, pools[0].servers_idle)
    };
    until("one is left", || left() == (0, 1)).await;
}
