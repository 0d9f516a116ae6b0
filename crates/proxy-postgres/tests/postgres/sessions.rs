//! Sessions that outlive their server connection, with real servers, psql and tokio-postgres.

use crate::common::*;
use sempre_route::Mode;
use tokio_postgres::{Client, Error, error::SqlState};

fn code(error: &Error) -> &SqlState {
    error.code().unwrap_or_else(|| panic!("{error:?}"))
}

async fn run(client: &Client, sql: &str) {
    client.batch_execute(sql).await.unwrap_or_else(|error| panic!("{sql}: {error:?}"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_work_as_on_direct_connection() {
    let old = Server::new("old");
    let routed = Routed::proxy(table(1, Some(old.target())));
    for sslmode in ["disable", "prefer"] {
        let out = psql(&dsn(routed.address, sslmode), "select 1; select 'two'").await;
        assert_eq!(stdout(&out), "1\ntwo");
    }
    let out = psql(&routed.plain(), "select * from no_such_table").await;
    assert!(stderr(&out).contains("does not exist"));
    let (client, _connection) = connect(&routed.plain()).await.unwrap();
    let row = client.query_one("select $1::int + 1, $2::text", &[&41, &"x"]).await.unwrap();
    assert_eq!((row.get::<_, i32>(0), row.get::<_, &str>(1)), (42, "x"));
    // Pipelined, with an error in the middle.
    let one = client.query_one("select 1", &[]);
    let bad = client.query_one("select 1 / $1::int", &[&0]);
    let two = client.query_one("select 2", &[]);
    let (one, bad, two) = tokio::join!(one, bad, two);
    assert_eq!((one.unwrap().get::<_, i32>(0), two.unwrap().get::<_, i32>(0)), (1, 2));
    assert_eq!(code(&bad.unwrap_err()), &SqlState::DIVISION_BY_ZERO);
    // COPY, both ways.
    run(&client, "create temp table copied (a int, b text)").await;
    let sink = client.copy_in("copy copied from stdin").await.unwrap();
    let mut sink = std::pin::pin!(sink);
    use futures_util::{SinkExt, StreamExt};
    for line in 0..5_000 {
        let line = bytes::Bytes::from(format!("{line}\tline {line}\n"));
        sink.send(line).await.unwrap();
    }
    assert_eq!(sink.finish().await.unwrap(), 5_000);
    let out = client.copy_out("copy copied to stdout").await.unwrap();
    let lines: Vec<_> = out.collect().await;
    assert_eq!(lines.len(), 5_000);
    assert_eq!(simple(&client, "select count(*) from copied").await, "5000");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idle_session_migrates_with_its_state() {
    let pair = pair();
    let routed = Routed::proxy(table(1, Some(pair.old.target())));
    for server in [&pair.old, &pair.new] {
        let (direct, _connection) =
            connect(&dsn(([127, 0, 0, 1], server.port).into(), "disable")).await.unwrap();
        let _ = direct.batch_execute("create role carried_role").await;
    }
    let (client, _connection) = connect(&routed.plain()).await.unwrap();
    run(&client, "set statement_timeout = '77s'; set my.own = 'it''s mine'").await;
    run(&client, "select set_config('work_mem', '7MB', false)").await;
    run(&client, "begin; set lock_timeout = 3; rollback; begin; set lock_timeout = 5; commit")
        .await;
    run(&client, "begin; set local my.past = 'x'; commit").await;
    run(&client, "prepare by_sql(int) as select $1 + 1").await;
    run(&client, "set role carried_role").await;
    let by_protocol = client.prepare("select $1::int * 2, current_user::text").await.unwrap();
    assert_eq!(server_of(&client).await, "old");

    moves_to(&routed, &pair.new);
    assert_eq!(server_of(&client).await, "new");
    for (name, value) in [
        ("statement_timeout", "77s"),
        ("my.own", "it's mine"),
        ("my.past", ""),
        ("work_mem", "7MB"),
        ("lock_timeout", "5ms"),
    ] {
        assert_eq!(simple(&client, &format!("show {name}")).await, value);
    }
    assert_eq!(simple(&client, "execute by_sql(1)").await, "2");
    let row = client.query_one(&by_protocol, &[&21]).await.unwrap();
    assert_eq!((row.get::<_, i32>(0), row.get::<_, &str>(1)), (42, "carried_role"));
    assert_eq!(routed.stats().total, 1);
}

/// Applications pass the current user to row-level security policies this way.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_setting_may_have_any_number_of_values() {
    let pair = pair();
    let routed = Routed::proxy(table(1, Some(pair.old.target())));
    let (client, _connection) = connect(&routed.plain()).await.unwrap();
    let set = client.prepare("select set_config('my.who', $1, false)").await.unwrap();
    for number in 0..70 {
        run(&client, &format!("set my.who = 'user.a{number}@example.com'")).await;
        client.query_one(&set, &[&format!("user.b{number}@example.com")]).await.unwrap();
    }
    moves_to(&routed, &pair.new);
    assert_eq!(simple(&client, "show my.who").await, "user.b69@example.com");
    assert_eq!(server_of(&client).await, "new");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_transaction_in_flight_gets_40001_and_rollback_works() {
    // A transaction with only a BEGIN would be replayed.
    const BEGIN: &str = "begin; select 0";
    let pair = pair();
    let routed = Routed::proxy(table(1, Some(pair.old.target())));
    let (client, _connection) = connect(&routed.plain()).await.unwrap();
    run(&client, "set sempre.replay = off").await;
    let mut at = [&pair.new, &pair.old].into_iter().cycle();
    let mut moves = || {
        let server = at.next().unwrap();
        moves_to(&routed, server);
        server
    };
    // Idle in the block; then simple, extended, and the end itself.
    for first in ["select 1", "commit"] {
        run(&client, BEGIN).await;
        let server = moves();
        let error = client.batch_execute(first).await.unwrap_err();
        assert_eq!(code(&error), &SqlState::T_R_SERIALIZATION_FAILURE, "{first}");
        // The error is the one that PostgreSQL itself sends in a failed block.
        if first != "commit" {
            let error = client.batch_execute("select 1").await.unwrap_err();
            assert_eq!(code(&error), &SqlState::IN_FAILED_SQL_TRANSACTION);
        }
        run(&client, "rollback").await;
        assert_eq!(server_of(&client).await, server.name);
    }
    run(&client, BEGIN).await;
    moves();
    let error = client.query("select $1::int", &[&1]).await.unwrap_err();
    assert_eq!(code(&error), &SqlState::T_R_SERIALIZATION_FAILURE);
    // COMMIT of a failed block is a rollback.
    run(&client, "commit").await;
    assert_eq!(simple(&client, "select 1").await, "1");
    // ROLLBACK succeeds, because the transaction was rolled back.
    run(&client, BEGIN).await;
    moves();
    run(&client, "rollback").await;
    // Busy in the block.
    for extended in [false, true] {
        run(&client, BEGIN).await;
        let server = if routed.stats().cut.is_multiple_of(2) { &pair.old } else { &pair.new };
        let sql = "select pg_sleep(611)";
        let running = async {
            match extended {
                true => client.execute(sql, &[]).await.map(|_| ()),
                false => client.batch_execute(sql).await,
            }
        };
        let cut = async {
            until_running(server, sql).await;
            moves();
        };
        let (error, ()) = tokio::join!(running, cut);
        let error = error.unwrap_err();
        assert_eq!(code(&error), &SqlState::T_R_SERIALIZATION_FAILURE, "{error:?}");
        run(&client, "rollback").await;
        assert_eq!(simple(&client, "select 1").await, "1");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_statement_outside_a_transaction_is_unknown_unless_it_was_certainly_rolled_back() {
    let pair = pair();
    let routed = Routed::proxy(table(1, Some(pair.old.target())));
    let (client, _connection) = connect(&routed.plain()).await.unwrap();
    run(&client, "set sempre.replay = off").await;
    let sql = "select pg_sleep(612)";
    let cut = async {
        until_running(&pair.old, sql).await;
        moves_to(&routed, &pair.new);
    };
    let (error, ()) = tokio::join!(client.batch_execute(sql), cut);
    assert_eq!(code(&error.unwrap_err()), &SqlState::from_code("08007"));
    assert_eq!(server_of(&client).await, "new");
    // A server that is no longer the primary ends the session before it has answered.
    let serves = |serves| routed.verifier.0.store(serves, std::sync::atomic::Ordering::SeqCst);
    let sql = "select pg_sleep(613)";
    let kill = async {
        until_running(&pair.new, sql).await;
        let (direct, _connection) =
            connect(&dsn(([127, 0, 0, 1], pair.new.port).into(), "disable")).await.unwrap();
        let kill =
            format!("select pg_terminate_backend(pid) from pg_stat_activity where query = '{sql}'");
        serves(false);
        run(&direct, &kill).await;
        until("the server counts as lost", || routed.stats().server_gone == 1).await;
        serves(true);
    };
    let (error, ()) = tokio::join!(client.batch_execute(sql), kill);
    assert_eq!(code(&error.unwrap_err()), &SqlState::T_R_SERIALIZATION_FAILURE);
    assert_eq!(server_of(&client).await, "new");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unrestorable_state_ends_session_and_is_named() {
    let pair = pair();
    let routed = Routed::proxy(table(1, Some(pair.old.target())));
    for (sql, named) in [
        ("create temp table precious (a int)", "the temporary table \"precious\""),
        ("select pg_advisory_lock(7)", "an advisory lock of the session"),
        ("begin; declare c cursor with hold for select 1; commit", "the held cursor \"c\""),
        ("prepare a as select 1; select 2", "the prepared statement \"a\""),
    ] {
        let (client, connection) = connect(&routed.plain()).await.unwrap();
        run(&client, sql).await;
        moves_to(&routed, if routed.stats().cut.is_multiple_of(2) { &pair.new } else { &pair.old });
        let error = connection.await.unwrap().unwrap_err();
        let error = error.as_db_error().unwrap_or_else(|| panic!("{sql}: {error:?}"));
        assert_eq!(error.code(), &SqlState::ADMIN_SHUTDOWN);
        assert!(error.detail().unwrap().contains(named), "{error:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cancel_request_reaches_its_query() {
    let pair = pair();
    let routed = Routed::proxy(table(1, Some(pair.old.target())));
    let (client, _connection) = connect(&routed.plain()).await.unwrap();
    let (other, _other_connection) = connect(&routed.plain()).await.unwrap();
    let cancel = client.cancel_token();
    moves_to(&routed, &pair.new);
    let running = tokio::spawn(async move { client.simple_query("select pg_sleep(614)").await });
    let other = tokio::spawn(async move { other.simple_query("select pg_sleep(615)").await });
    until_running(&pair.new, "select pg_sleep(615)").await;
    while !running.is_finished() {
        cancel.cancel_query(tokio_postgres::NoTls).await.unwrap();
    }
    let error = running.await.unwrap().unwrap_err();
    assert_eq!(error.code(), Some(&SqlState::QUERY_CANCELED));
    assert!(!other.is_finished());
    other.abort();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn read_only_sessions_move_to_another_standby() {
    let pair = pair();
    let mut start = table(1, None);
    start.standbys = vec![standby(&pair.old, 0)];
    let style = sempre_proxy_postgres::ProxySettings::default();
    let routed = Routed::start_in(style, Mode::ReadOnly, start);
    let (client, _connection) = connect(&routed.plain()).await.unwrap();
    assert_eq!(server_of(&client).await, "old");
    routed.change(|table| {
        table.lost.push(table.standbys[0].target.member.clone());
        table.standbys = vec![standby(&pair.new, 0)];
    });
    // A statement that is in flight when the server is lost gets an error.
    until("the session has lost it", || routed.stats().cut > 0).await;
    assert_eq!(server_of(&client).await, "new");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn garbage_and_router_shutdown_produce_errors() {
    use tokio::io::AsyncWriteExt;
    let old = Server::new("old");
    let routed = Routed::proxy(table(1, Some(old.target())));
    for (garbage, answer) in [
        (&b"GET / HTTP/1.1\r\n\r\n"[..], "invalid length of startup packet"),
        (b"\0\0\0\x09\0\x02\0\0x", "unsupported frontend protocol 2.0"),
        (b"\0\0\0\x0c\0\x03\0\0user", "invalid startup packet layout"),
        (b"\0\0\0\x09\0\x03\0\0\0", "no PostgreSQL user name specified"),
    ] {
        let mut client = tokio::net::TcpStream::connect(routed.address).await.unwrap();
        client.write_all(garbage).await.unwrap();
        let said = all(&mut client).await;
        assert!(said.starts_with('E') && said.contains(answer), "{said}");
    }
    for (garbage, answer) in [
        (&[0xff; 64][..], "invalid frontend message type"),
        // PostgreSQL closes such a connection without an error.
        (b"S\xff\xff\xff\xff", ""),
        (b"B\0\0\0\x05x", ""),
        (b"Q\0\0\0\x04", ""),
        (b"p\0\0\0\x04", "invalid frontend message type"),
    ] {
        let mut client = tokio::net::TcpStream::connect(routed.address).await.unwrap();
        client.write_all(&startup()).await.unwrap();
        client.write_all(garbage).await.unwrap();
        client.shutdown().await.unwrap();
        assert!(all(&mut client).await.contains(answer), "{answer}");
    }
    // A client that closed its side still gets its answer.
    let mut client = tokio::net::TcpStream::connect(routed.address).await.unwrap();
    client.write_all(&startup()).await.unwrap();
    client.write_all(&query("select pg_sleep(0.1), 'the ' || 'answer'")).await.unwrap();
    client.shutdown().await.unwrap();
    assert!(all(&mut client).await.contains("the answer"));
    until("all gone", || routed.stats().open == 0).await;
    let (client, connection) = connect(&routed.plain()).await.unwrap();
    assert_eq!(server_of(&client).await, "old");
    routed.router.shutdown().await;
    assert_eq!(code(&connection.await.unwrap().unwrap_err()), &SqlState::ADMIN_SHUTDOWN);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn states_of_idle_sessions_are_read_a_few_at_a_time() {
    const SESSIONS: usize = 20;
    let old = Server::new("old");
    let routed = Routed::proxy(table(1, Some(old.target())));
    let direct = dsn(([127, 0, 0, 1], old.port).into(), "disable");
    let (watcher, _connection) = connect(&direct).await.unwrap();
    run(&watcher, "create database checked").await;
    // Each state query waits for this lock.
    let (holder, _connection) = connect(&format!("{direct} dbname=checked")).await.unwrap();
    let mut sessions = Vec::new();
    for _ in 0..SESSIONS {
        sessions.push(connect(&format!("{} dbname=checked", routed.plain())).await.unwrap());
    }
    run(&holder, "begin; lock table pg_depend").await;
    for (session, _) in &sessions {
        run(session, "select 2").await;
    }
    let asked = async || {
        let count = "select count(*) from pg_stat_activity where datname = 'checked' and query like 'with %'";
        tokio::time::sleep(std::time::Duration::from_millis(50)).await;
        simple(&watcher, count).await.parse::<usize>().unwrap()
    };
    let reaches = async |count| {
        let wait = async { while asked().await < count {} };
        tokio::time::timeout(std::time::Duration::from_secs(60), wait).await.unwrap();
    };
    reaches(4).await;
    tokio::time::sleep(std::time::Duration::from_secs(2)).await;
    assert!(asked().await < SESSIONS / 2);
    run(&holder, "commit").await;
    reaches(SESSIONS).await;
}
