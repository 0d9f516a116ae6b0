//! Session pooling, with real servers, psql and tokio-postgres.

use crate::common::*;
use sempre_proxy_postgres::ProxySettings;
use sempre_route::{Mode, PoolMode, PoolSettings};
use tokio_postgres::{Client, error::SqlState};

const PID: &str = "select pg_backend_pid()";

fn pooled(pair: &Pair, pool: PoolSettings) -> Routed {
    let pool = PoolSettings { mode: Some(PoolMode::Session), ..pool };
    let settings = ProxySettings { pool, ..ProxySettings::default() };
    let style = settings;
    Routed::start_in(style, Mode::ReadWrite, table(1, Some(pair.old.target())))
}

/// The number of idle server connections.
fn idle(routed: &Routed) -> u64 {
    routed.router.pools().iter().map(|pool| pool.servers_idle).sum()
}

fn in_use(routed: &Routed) -> u64 {
    routed.router.pools().iter().map(|pool| pool.servers_active).sum()
}

async fn leaves(routed: &Routed, client: Client) {
    let before = idle(routed);
    drop(client);
    until("its connection is idle", || idle(routed) == before + 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn successive_clients_reuse_a_reset_connection() {
    let pair = pair();
    let routed = pooled(&pair, PoolSettings::default());
    let (client, _connection) = connect(&routed.plain()).await.unwrap();
    let pid = simple(&client, PID).await;
    let all = "set work_mem = '7MB'; create temp table t (a int); prepare p as select 1; listen c";
    client.batch_execute(all).await.unwrap();
    leaves(&routed, client).await;

    let named = format!("{} application_name=other", routed.plain());
    let (client, _connection) = connect(&named).await.unwrap();
    assert_eq!(idle(&routed), 1, "it is welcomed without a server connection");
    assert_eq!(simple(&client, PID).await, pid);
    assert_eq!((idle(&routed), in_use(&routed)), (0, 1));
    assert_eq!(simple(&client, "show application_name").await, "other");
    assert_eq!(simple(&client, "show work_mem").await, "4MB");
    let left = "select (select count(*) from pg_prepared_statements where name = 'p') + \
                (select count(*) from pg_listening_channels()) + \
                (select count(*) from pg_class where relname = 't' and relpersistence = 't')";
    assert_eq!(simple(&client, left).await, "0");
    leaves(&routed, client).await;
    // Other startup parameters need another connection.
    let options = format!("{} options='-c work_mem=3MB'", routed.plain());
    assert_eq!(stdout(&psql(&options, "show work_mem").await), "3MB");
    let other = stdout(&psql(&options, PID).await);
    assert!(other != pid, "{other}");
    // A client that disconnects during a transaction closes its server connection.
    until("both are idle", || idle(&routed) == 2).await;
    let (client, _connection) = connect(&routed.plain()).await.unwrap();
    client.batch_execute("begin").await.unwrap();
    drop(client);
    until("it is closed", || idle(&routed) == 1 && in_use(&routed) == 0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pool_enforces_size_and_waiters_time_out() {
    let pair = pair();
    let pool = PoolSettings { size: 1, query_wait_timeout_ms: 60_000, ..PoolSettings::default() };
    let routed = pooled(&pair, pool);
    let (first, _connection) = connect(&routed.plain()).await.unwrap();
    let pid = simple(&first, PID).await;
    let (second, _connection) = connect(&routed.plain()).await.unwrap();
    let waits = tokio::spawn(async move { simple(&second, PID).await });
    let waiting = || routed.router.pools()[0].clients_waiting == 1;
    until("it waits", waiting).await;
    assert_eq!(in_use(&routed), 1);
    drop(first);
    assert_eq!(waits.await.unwrap(), pid);
    // A client with other parameters evicts the idle connection.
    until("it is idle", || idle(&routed) == 1).await;
    let options = format!("{} options='-c work_mem=3MB'", routed.plain());
    assert!(stdout(&psql(&options, PID).await) != pid);

    let pool = PoolSettings { size: 1, query_wait_timeout_ms: 50, ..PoolSettings::default() };
    let routed = pooled(&pair, pool);
    let (first, _connection) = connect(&routed.plain()).await.unwrap();
    simple(&first, PID).await;
    let said = stderr(&psql(&routed.plain(), PID).await);
    assert!(said.contains("FATAL:  query_wait_timeout"), "{said}");
    simple(&first, PID).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn users_share_the_database_limit() {
    let pair = pair();
    let role = "drop role if exists sharing; create role sharing login";
    direct(&pair.old).await.batch_execute(role).await.unwrap();
    let pool = PoolSettings { max_db_connections: 1, ..PoolSettings::default() };
    let routed = pooled(&pair, pool);
    let (first, _connection) = connect(&routed.plain()).await.unwrap();
    simple(&first, PID).await;
    let dsn = routed.plain().replace("user=postgres", "user=sharing");
    let waits = tokio::spawn(async move { stdout(&psql(&dsn, "select current_user").await) });
    let waiting = || routed.router.pools().iter().any(|pool| pool.clients_waiting == 1);
    until("it waits", waiting).await;
    assert_eq!(in_use(&routed), 1);
    drop(first);
    assert_eq!(waits.await.unwrap(), "sharing");
    // The first user's connection was evicted.
    until("both have left", || in_use(&routed) == 0).await;
    assert_eq!(idle(&routed), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idle_connections_are_closed_when_server_is_full() {
    let pair = pair();
    let routed = pooled(&pair, PoolSettings::default());
    let role = "drop role if exists few; create role few login connection limit 1";
    direct(&pair.old).await.batch_execute(role).await.unwrap();
    let dsn = routed.plain().replace("user=postgres", "user=few");
    let pid = stdout(&psql(&dsn, PID).await);
    until("it is idle", || idle(&routed) == 1).await;
    let other = format!("{dsn} options='-c work_mem=3MB'");
    assert!(stdout(&psql(&other, PID).await) != pid);
    // A connection in use is not evicted.
    let (_holds, _connection) = connect(&dsn).await.unwrap();
    until("it has one", || in_use(&routed) == 1 && idle(&routed) == 0).await;
    let said = stderr(&psql(&other.replace("3MB", "2MB"), PID).await);
    assert!(said.contains("too many connections for role"), "{said}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn timeout_on_full_server_reports_too_many_connections() {
    let pair = pair();
    let routed = pooled(&pair, PoolSettings::default());
    let role = "drop role if exists alone; create role alone login connection limit 1";
    direct(&pair.old).await.batch_execute(role).await.unwrap();
    let dsn = routed.plain().replace("user=postgres", "user=alone");
    let (_holds, _connection) = connect(&dsn).await.unwrap();
    // The login completes without a server connection.
    let (client, _connection) = connect(&dsn).await.unwrap();
    let waits = tokio::spawn(async move { client.simple_query("select 1").await });
    until("it is held", || routed.stats().held == 1).await;
    routed.change(|table| table.limits.hold_timeout_ms = 0);
    let error = waits.await.unwrap().unwrap_err();
    assert_eq!(error.code(), Some(&SqlState::TOO_MANY_CONNECTIONS), "{error:?}");
    let error = error.as_db_error().unwrap();
    assert_eq!(error.message(), "the primary has reached its connection limit");
    assert!(error.detail().unwrap().contains("too many connections for role"), "{error:?}");
    assert!(error.hint().unwrap().contains("max_connections"), "{error:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn drain_closes_idle_connections_and_logins_continue() {
    let pair = pair();
    let routed = pooled(&pair, PoolSettings::default());
    let (client, _connection) = connect(&routed.plain()).await.unwrap();
    assert_eq!(server_of(&client).await, "old");
    leaves(&routed, client).await;
    routed.change(|table| table.draining = true);
    until("it is closed", || idle(&routed) == 0).await;
    let (client, _connection) = connect(&routed.plain()).await.unwrap();
    let waits = tokio::spawn(async move { server_of(&client).await });
    until("it is held", || routed.stats().held == 1).await;
    routed.change(|table| {
        let generation = table.generation.next();
        (table.generation, table.cut_below, table.draining) = (generation, generation, false);
        table.primary = Some(pair.new.target());
    });
    assert_eq!(waits.await.unwrap(), "new");
    until("it is idle", || idle(&routed) == 1).await;
    // Terminating an idle connection ends no session.
    let sql = "select count(pg_terminate_backend(pid)) from pg_stat_activity \
               where backend_type = 'client backend' and pid <> pg_backend_pid()";
    direct(&pair.new).await.batch_execute(sql).await.unwrap();
    until("it is closed", || idle(&routed) == 0).await;
    assert_eq!(stdout(&psql(&routed.plain(), "show cluster_name").await), "new");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lifetime_idle_timeout_and_reset_follow_settings() {
    let pair = pair();
    let usual = PoolSettings::default;
    // Idle for too long.
    let routed = pooled(&pair, PoolSettings { server_idle_timeout_ms: 50, ..usual() });
    let pid = stdout(&psql(&routed.plain(), PID).await);
    let there = format!("select count(*) from pg_stat_activity where pid = {pid}");
    until_answers(&direct(&pair.old).await, &there, "0").await;
    // A connection past its lifetime is not reused.
    let routed = pooled(&pair, PoolSettings { server_lifetime_ms: 1, ..usual() });
    let pid = stdout(&psql(&routed.plain(), PID).await);
    assert!(stdout(&psql(&routed.plain(), PID).await) != pid);
    // The reset query runs between two sessions.
    for (server_reset, left) in [("DISCARD ALL", "4MB"), ("RESET statement_timeout", "7MB")] {
        let routed = pooled(&pair, PoolSettings { server_reset: server_reset.into(), ..usual() });
        let (client, _connection) = connect(&routed.plain()).await.unwrap();
        let pid = simple(&client, PID).await;
        client.batch_execute("set work_mem = '7MB'").await.unwrap();
        leaves(&routed, client).await;
        let (next, _connection) = connect(&routed.plain()).await.unwrap();
        assert_eq!(simple(&next, PID).await, pid);
        assert_eq!(simple(&next, "show work_mem").await, left);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn default_gives_each_client_its_own_backend_and_process_id() {
    let old = Server::new("old");
    let routed = Routed::proxy(table(1, Some(old.target())));
    let admin = direct(&old).await;
    for _ in 0..3 {
        let mut client = tokio::net::TcpStream::connect(routed.address).await.unwrap();
        tokio::io::AsyncWriteExt::write_all(&mut client, &startup()).await.unwrap();
        let mut client = crate::raw::Raw(client);
        let key = loop {
            let message = client.message().await;
            if message[0] == b'K' {
                break message;
            }
        };
        let told = u32::from_be_bytes(key[5..9].try_into().unwrap());
        client.until(b'Z').await;
        client.say(&query(&format!("select 'same=' || (pg_backend_pid() = {told})"))).await;
        assert!(client.until(b'Z').await.contains("same=true"));
        let listed = routed.router.clients().pop().unwrap();
        assert_eq!(listed.address, client.0.local_addr().ok());
        assert_eq!(listed.backend.unwrap().id, Some(told));
        drop(client);
        let backends = format!("select count(*) from pg_stat_activity where pid = {told}");
        until_answers(&admin, &backends, "0").await;
    }
}

#[test]
fn pool_setting_implies_session_pooling() {
    use PoolMode::{Off, Session, Transaction};
    for (settings, read_write, read_only) in [
        ("{}", Off, Off),
        (r#"{"max_prepared_statements": 9}"#, Off, Off),
        (r#"{"size": 5}"#, Session, Session),
        (r#"{"size": 5, "mode": "off"}"#, Off, Off),
        (r#"{"users": {"batch": {"size": 2}}}"#, Session, Session),
        (r#"{"read_only": {"mode": "transaction"}}"#, Off, Transaction),
    ] {
        let pool: PoolSettings = serde_json::from_str(settings).unwrap();
        let modes = [Mode::ReadWrite, Mode::ReadOnly].map(|port| pool.mode_on(port));
        assert_eq!(modes, [read_write, read_only], "{settings}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_state_reaches_another_client_however_it_was_made() {
    let server = tokio::task::spawn_blocking(|| Server::new("shared")).await.unwrap();
    let objects = "create view setting as select set_config('app.' || 'x', '5', false); \
        create view locking as select pg_advisory_lock(5)::text; create role other; \
        create view becoming as select set_config('role', 'other', false); \
        create function put(k text) returns text return set_config(k, '5', false); \
        create table fired (a serial); grant all on fired to public; \
        create function fires() returns trigger language plpgsql as \
            $$ begin set app.x = 5; create temp table left_over (); listen c; return null; end $$; \
        create trigger fires after insert on fired execute function fires()";
    direct(&server).await.batch_execute(objects).await.unwrap();
    let found = "select concat(current_setting('app.x', true), nullif(current_user, 'postgres'), \
        to_regclass('left_over'), (select pg_listening_channels()), (select 'lock' from pg_locks \
        where locktype = 'advisory' and pid = pg_backend_pid()))";
    for mode in [PoolMode::Session, PoolMode::Transaction] {
        let pool = PoolSettings { mode: Some(mode), size: 1, ..PoolSettings::default() };
        let style = ProxySettings { pool, ..ProxySettings::default() };
        let routed = Routed::start_in(style, Mode::ReadWrite, table(1, Some(server.target())));
        for sql in [
            r#"set "app"."x" = 5"#,
            r#"set U&"app.\0078" = 5"#,
            "select set_config($$app.x$$, '5', false)",
            "select set_config(reverse('x.ppa'), '5', false)",
            "select put('app.x')",
            "table setting",
            "table locking",
            "table becoming",
            "insert into fired default values",
        ] {
            stdout(&psql(&routed.plain(), sql).await);
            assert_eq!(stdout(&psql(&routed.plain(), found).await), "", "{mode:?}: {sql}");
        }
        let last = stderr(&psql(&routed.plain(), "select lastval()").await);
        assert!(last.contains("not yet defined"), "{last}");
    }
}
