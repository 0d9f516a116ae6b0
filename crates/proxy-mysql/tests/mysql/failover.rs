//! What a client sees when the primary changes.

use crate::{
    common::{Routed, fail_over_to, table, until},
    servers::*,
};
use mysql_async::prelude::Queryable;
use sempre_proxy_mysql::MySqlSettings;
use sempre_route::{Mode, Standby, Table};
use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering::SeqCst},
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idle_session_migrates_with_its_state() {
    let pair = pair();
    let routed = routed(&pair.old);
    let mut client = connect(routed.address).await;
    for sql in [
        "set session sql_mode = 'ANSI_QUOTES,STRICT_ALL_TABLES', sort_buffer_size = 1000000",
        "set names utf8mb4 collate utf8mb4_bin",
        "set session transaction isolation level read committed",
        "set time_zone = '+03:00'",
        "set @number = 5, @text = 'it''s ü', @none = null, @real = 1.5e0, @bytes = x'00ff5c'",
        "set @long = repeat('x', 380000)",
        "use mysql",
        "prepare by_sql from 'select ? + 1'",
        "insert into app.t (what) values ('carried')",
        // Reduce the server's reports, as Connector/J does.
        "set autocommit = 1, session_track_schema = 0, session_track_system_variables = 'autocommit', lock_wait_timeout = 77",
        "set unique_checks = 0",
    ] {
        client.query_drop(sql).await.unwrap_or_else(|error| panic!("{sql}: {error}"));
    }
    let insert_id = one(&mut client, "select last_insert_id()").await;
    assert_ne!(insert_id, "0");
    let by_protocol = client.prep("select ? * 2, database()").await.unwrap();
    let _: (i64, String) = client.exec_first(&by_protocol, (1,)).await.unwrap().unwrap();
    assert_eq!(server_of(&mut client).await, "old");

    fail_over_to(&routed, pair.new.target());
    assert_eq!(server_of(&mut client).await, "new");
    assert_eq!(one(&mut client, "select last_insert_id()").await, insert_id);
    for (what, value) in [
        ("@@sql_mode", "ANSI_QUOTES,STRICT_ALL_TABLES"),
        ("@@sort_buffer_size", "1000000"),
        ("@@time_zone", "+03:00"),
        ("@@lock_wait_timeout", "77"),
        ("@@unique_checks", "0"),
        ("@@tx_isolation", "READ-COMMITTED"),
        ("@@collation_connection", "utf8mb4_bin"),
        ("@number + 1", "6"),
        ("@text", "it's ü"),
        ("@none", "NULL"),
        ("@real", "1.5"),
        ("hex(@bytes)", "00FF5C"),
        ("length(@long)", "380000"),
        ("database()", "mysql"),
    ] {
        assert_eq!(one(&mut client, &format!("select {what}")).await, value, "{what}");
    }
    client.query_drop("set @n = 41").await.unwrap();
    assert_eq!(one(&mut client, "execute by_sql using @n").await, "42");
    let row: (i64, String) = client.exec_first(&by_protocol, (21,)).await.unwrap().unwrap();
    assert_eq!(row, (42, "mysql".into()));
    assert_eq!(routed.stats().total, 1);
}

/// MariaDB sends a statement's column definitions only if it considers them new to the client.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn columns_are_left_out_while_known_and_described_by_the_next_server() {
    let pair = pair();
    for (server, columns) in [(&pair.old, "7 as a"), (&pair.new, "'seven' as a")] {
        let create = format!("create table altered as select {columns}");
        server.direct().await.query_drop(create).await.unwrap();
    }
    let routed = routed(&pair.old);
    let mut client = connect(routed.address).await;
    let statement = client.prep("select a from altered").await.unwrap();
    assert_eq!(client.exec_first(&statement, ()).await.unwrap(), Some(7));
    let left_out = "select variable_value from information_schema.session_status \
        where variable_name = 'resultset_metadata_skipped'";
    assert_eq!(one(&mut client, left_out).await, "1");

    fail_over_to(&routed, pair.new.target());
    for _ in 0..2 {
        assert_eq!(client.exec_first(&statement, ()).await.unwrap(), Some("seven".to_owned()));
    }
    assert_eq!(server_of(&mut client).await, "new");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn excluded_transaction_gets_1213_and_session_continues() {
    let pair = pair();
    let routed = routed(&pair.old);
    for end in ["insert into t (what) values ('too late')", "commit", "select 1"] {
        let mut client = connect(routed.address).await;
        client.query_drop("begin; do 1; insert into t (what) values ('lost')").await.unwrap();
        fail_over_to(&routed, pair.new.target());
        let (code, state) = code(client.query_drop(end).await);
        assert_eq!((code, &state[..]), (1213, "40001"), "{end}");
        client.query_drop("rollback").await.unwrap();
        client.query_drop("begin; insert into t (what) values ('again'); commit").await.unwrap();
        assert_eq!(server_of(&mut client).await, "new");
        fail_over_to(&routed, pair.old.target());
    }
    // A client that rolls back anyway gets no error.
    let mut client = connect(routed.address).await;
    client.query_drop("begin; insert into t (what) values ('lost')").await.unwrap();
    fail_over_to(&routed, pair.new.target());
    client.query_drop("rollback").await.unwrap();
    for server in [&pair.old, &pair.new] {
        let mut direct = server.direct().await;
        assert_eq!(one(&mut direct, "select count(*) from t where what = 'lost'").await, "0");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_planned_switchover_is_a_pause() {
    let pair = pair();
    let routed = routed(&pair.old);
    let mut open = connect(routed.address).await;
    let mut idle = connect(routed.address).await;
    open.query_drop("begin; insert into t (what) values ('planned')").await.unwrap();
    idle.query_drop("set @a = 7").await.unwrap();
    let connection = one(&mut idle, "select connection_id()").await;
    routed.change(|table| table.draining = true);
    pair.old.until_left(&connection).await;
    // Open transactions may finish, and new ones wait.
    let waits = tokio::spawn(async move { (one(&mut idle, "select @a").await, idle) });
    until("the idle session waits", || routed.stats().held == 1).await;
    open.query_drop("insert into t (what) values ('planned')").await.unwrap();
    open.query_drop("commit").await.unwrap();
    let waits_too = tokio::spawn(async move { server_of(&mut open).await });
    until("the other one waits, too", || routed.stats().held == 2).await;
    let mut direct = pair.old.direct().await;
    assert_eq!(one(&mut direct, "select count(*) from t where what = 'planned'").await, "2");
    assert!(!waits.is_finished());
    routed.change(|table| {
        table.generation = table.generation.next();
        table.cut_below = table.generation;
        table.primary = Some(pair.new.target());
        table.draining = false;
    });
    let (value, mut idle) = waits.await.unwrap();
    assert_eq!((value, server_of(&mut idle).await), ("7".into(), "new".into()));
    assert_eq!(waits_too.await.unwrap(), "new");
    assert_eq!(routed.stats().cut, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_is_held_until_a_primary_exists() {
    let pair = pair();
    let routed = routed(&pair.old);
    let address = routed.address;
    for server in [&pair.new, &pair.old] {
        routed.change(|table| table.primary = None);
        let comes = tokio::spawn(async move { server_of(&mut connect(address).await).await });
        until("it is held", || routed.stats().held == 1).await;
        set_primary(&routed, server);
        assert_eq!(comes.await.unwrap(), server.name);
    }
}

/// Raises the error of a Galera member that has lost its group.
const REFUSES: &str = "create or replace function refused() returns int deterministic begin \
    if @@report_host = 'old' then signal sqlstate '08S01' set mysql_errno = 1047, \
    message_text = 'WSREP has not yet prepared node for application use'; end if; return 1; end";
const REFUSED: &str = "set @refused = refused()";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn connections_of_a_parallel_dump_use_one_standby_and_others_are_spread() {
    let pair = pair();
    let standby =
        |server: &MariaDb| Standby { target: server.target(), lag_bytes: 0, follows: true };
    let standbys = vec![standby(&pair.old), standby(&pair.new)];
    let settings =
        MySqlSettings { accounts: Some(Arc::new(accounts(&pair.old))), ..MySqlSettings::default() };
    let routed = Routed::start_in(settings, Mode::ReadOnly, Table { standbys, ..table(1, None) });
    let connect_as = |program: &'static str| {
        let options = mysql_async::OptsBuilder::default()
            .ip_or_hostname(routed.address.ip().to_string())
            .tcp_port(routed.address.port())
            .user(Some(USER))
            .pass(Some(PASSWORD))
            .prefer_socket(false)
            .connect_attribute("program_name", program);
        mysql_async::Conn::new(options)
    };
    let (mut clients, mut servers) = (Vec::new(), Vec::new());
    for program in ["mydumper", "mydumper", "mydumper", "shop"] {
        let mut client = connect_as(program).await.unwrap();
        servers.push(server_of(&mut client).await);
        clients.push(client);
    }
    let with_first: Vec<_> = servers.iter().map(|server| *server == servers[0]).collect();
    assert_eq!((clients.len(), with_first), (4, vec![true, true, true, false]));

    routed.change(|table| {
        let used = table.standbys.iter_mut().find(|it| it.target.member.as_str() == servers[0]);
        used.unwrap().lag_bytes = u64::MAX;
    });
    let error = connect_as("mydumper").await.unwrap_err().to_string();
    assert!(error.contains("would be inconsistent"), "{error}");
    assert_eq!(server_of(&mut connect_as("mysqlsh").await.unwrap()).await, servers[3]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn session_leaves_server_outside_its_group() {
    let pair = pair();
    for server in [&pair.old, &pair.new] {
        server.direct().await.query_drop(REFUSES).await.unwrap();
    }
    let standby =
        |server: &MariaDb| Standby { target: server.target(), lag_bytes: 0, follows: true };
    let servers = Table { standbys: vec![standby(&pair.old)], ..table(1, None) };
    let settings =
        MySqlSettings { accounts: Some(Arc::new(accounts(&pair.old))), ..MySqlSettings::default() };
    let routed = Routed::start_in(settings, Mode::ReadOnly, servers);
    let mut client = connect(routed.address).await;
    client.query_drop("begin; insert into t (what) values ('refused')").await.unwrap();
    assert_eq!(code(client.query_drop(REFUSED).await).0, 1213);
    let waits = tokio::spawn(async move { (client.query_drop(REFUSED).await, client) });
    until("there is nobody else", || routed.stats().held == 1).await;
    routed.change(|table| table.standbys.push(standby(&pair.new)));
    let (result, mut client) = waits.await.unwrap();
    result.unwrap();
    assert_eq!(server_of(&mut client).await, "new");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn busy_clients_get_no_error_in_switchover() {
    // Use a separate server, because other tests would delay the drain.
    let (old, pair) = tokio::task::spawn_blocking(|| (MariaDb::new("busy"), pair())).await.unwrap();
    let routed = routed(&old);
    let written = Arc::new(AtomicUsize::new(0));
    let clients: Vec<_> = (0..8)
        .map(|_| {
            let (address, written) = (routed.address, written.clone());
            tokio::spawn(async move {
                let mut client = connect(address).await;
                let row = "insert into t (what) values ('busy')";
                while written.load(SeqCst) < 2_000 {
                    client.query_drop("begin").await.unwrap();
                    client.query_drop(row).await.unwrap();
                    client.exec_drop("insert into t (what) values (?)", ("busy",)).await.unwrap();
                    client.query_drop("commit").await.unwrap();
                    client.query_drop(row).await.unwrap();
                    written.fetch_add(3, SeqCst);
                }
            })
        })
        .collect();
    until("they are at work", || written.load(SeqCst) > 200).await;
    routed.change(|table| table.draining = true);
    old.until_alone().await;
    let before = written.load(SeqCst);
    assert!(before < 2_000, "it was over too soon");
    routed.change(|table| {
        table.generation = table.generation.next();
        table.cut_below = table.generation;
        table.primary = Some(pair.new.target());
        table.draining = false;
    });
    for client in clients {
        client.await.unwrap();
    }
    let mut rows = Vec::new();
    for server in [&old, &pair.new] {
        let mut direct = server.direct().await;
        let count = one(&mut direct, "select count(*) from t where what = 'busy'").await;
        rows.push(count.parse::<usize>().unwrap());
    }
    assert!(rows.iter().all(|rows| *rows > 0), "{rows:?}");
    assert_eq!(rows.iter().sum::<usize>(), written.load(SeqCst));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unmigratable_state_ends_session_and_is_named() {
    let pair = pair();
    let routed = routed(&pair.old);
    for (sql, name) in [
        ("create temporary table mine (a int)", "temporary tables"),
        ("select get_lock('mine', 1)", "locks of GET_LOCK"),
        ("lock tables t read", "locked tables"),
        ("set @long = repeat('x', 1000000)", "user variables that are too long"),
    ] {
        let mut client = connect(routed.address).await;
        client.query_drop(sql).await.unwrap();
        // The state matters only when the primary changes.
        assert_eq!(one(&mut client, "select 1").await, "1");
        fail_over_to(&routed, pair.new.target());
        match client.query_drop("select 1").await {
            Err(mysql_async::Error::Server(error)) => {
                assert!(error.message.contains(name), "{error}");
            }
            other => panic!("{other:?}"),
        }
        set_primary(&routed, &pair.old);
    }
}

/// Characteristics set for the next transaction apply to that transaction only.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn next_transaction_characteristics_are_migrated() {
    let pair = pair();
    let routed = routed(&pair.old);
    let mut client = connect(routed.address).await;
    client.query_drop("set transaction isolation level serializable").await.unwrap();
    for (server, level) in [(&pair.new, "SERIALIZABLE"), (&pair.old, "REPEATABLE READ")] {
        fail_over_to(&routed, server.target());
        client.query_drop("begin; insert into app.t (what) values ('level')").await.unwrap();
        let now = "select trx_isolation_level from information_schema.innodb_trx \
                   where trx_mysql_thread_id = connection_id()";
        assert_eq!(one(&mut client, now).await, level);
        client.query_drop("commit").await.unwrap();
    }
}

/// Neither preparing the COMMIT nor the preceding statements may make the transaction appear
/// read-only.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_prepared_commit_in_flight_is_not_run_again() {
    let (old, pair) =
        tokio::task::spawn_blocking(|| (MariaDb::new("killed"), pair())).await.unwrap();
    let routed = routed(&old);
    let mut client = connect(routed.address).await;
    client.query_drop("begin; insert into t (what) values ('lost')").await.unwrap();
    // This changes and commits nothing.
    client.query_drop("set autocommit = 1").await.unwrap();
    assert_eq!(code(client.query_drop("commit transaction").await).0, 1064);
    let commit = client.prep("commit").await.unwrap();
    let mut blocks = old.direct().await;
    blocks.query_drop("flush tables with read lock").await.unwrap();
    let commits = tokio::spawn(async move { client.exec_drop(&commit, ()).await });
    old.until_running("commit").await;
    old.kill();
    set_primary(&routed, &pair.new);
    assert_eq!(code(commits.await.unwrap()).0, 1180);
}

/// A client that only saw its session end would assume a rollback.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_commit_is_answered_before_its_session_ends() {
    let (old, pair) =
        tokio::task::spawn_blocking(|| (MariaDb::new("killed"), pair())).await.unwrap();
    let routed = routed(&old);
    *routed.verifier.1.lock().unwrap() = Some(true);
    let mut client = connect(routed.address).await;
    client.query_drop("create temporary table mine (a int)").await.unwrap();
    client.query_drop("begin; insert into t (what) values ('kept')").await.unwrap();
    let mut blocks = old.direct().await;
    blocks.query_drop("flush tables with read lock").await.unwrap();
    let commits = tokio::spawn(async move { (client.query_drop("commit").await, client) });
    old.until_running("commit").await;
    old.kill();
    set_primary(&routed, &pair.new);
    let (committed, mut client) = commits.await.unwrap();
    committed.unwrap();
    match client.query_drop("select 1").await {
        Err(mysql_async::Error::Server(error)) => {
            assert!(error.message.contains("temporary tables"), "{error}");
        }
        other => panic!("{other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn shutdown_reports_unknown_outcome_for_in_flight_write() {
    let old = MariaDb::new("old");
    // Use a separate table, because the statement keeps running and other tests lock theirs.
    old.direct().await.query_drop("create table left_behind (a int)").await.unwrap();
    for (sql, number) in
        [("insert into left_behind values (sleep(63))", 1180), ("select sleep(63)", 1053)]
    {
        let routed = routed(&old);
        let mut client = connect(routed.address).await;
        let runs = tokio::spawn(async move { client.query_drop(sql).await });
        old.until_running(sql).await;
        routed.router.shutdown().await;
        assert_eq!(code(runs.await.unwrap()).0, number, "{sql}");
    }
}

fn set_primary(routed: &crate::common::Routed, server: &MariaDb) {
    routed.change(|table| {
        table.generation = table.generation.next();
        table.cut_below = table.generation;
        table.primary = Some(server.target());
    });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn server_crash_replays_reads_and_writes() {
    // Use a separate server, because other tests need the shared one.
    let (old, pair) =
        tokio::task::spawn_blocking(|| (MariaDb::new("killed"), pair())).await.unwrap();
    let routed = routed(&old);
    let (mut reader, mut writer) = tokio::join!(connect(routed.address), connect(routed.address));
    let select = "select sleep(if(@@report_host = 'killed', 62, 0))";
    let insert = "insert into t (what) values (sleep(if(@@report_host = 'killed', 62, 0)))";
    let reads = tokio::spawn(async move { (reader.query_drop(select).await, reader) });
    let writes = tokio::spawn(async move { (writer.query_drop(insert).await, writer) });
    old.until_running(select).await;
    old.until_running(insert).await;
    let mut open = connect(routed.address).await;
    open.query_drop("begin; do 1; insert into t (what) values ('lost')").await.unwrap();
    old.kill();
    routed.change(|table| {
        table.primary = None;
        table.generation = table.generation.next();
        table.cut_below = table.generation;
    });
    until("all three wait", || routed.stats().held == 3).await;
    routed.change(|table| table.primary = Some(pair.new.target()));
    let (result, mut client) = writes.await.unwrap();
    result.unwrap();
    assert_eq!(client.affected_rows(), 1);
    assert_eq!(code(open.query_drop("commit").await).0, 1213);
    // The read was replayed, and its client only waited.
    let (result, mut reader) = reads.await.unwrap();
    result.unwrap();
    for client in [&mut client, &mut reader, &mut open] {
        assert_eq!(server_of(client).await, "new");
    }
}
