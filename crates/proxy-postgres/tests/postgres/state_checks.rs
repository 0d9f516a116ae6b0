//! State checks for functions that change a session without a sign in the statement text.

use crate::cluster::Cluster;
use crate::common::*;
use sempre_proxy_postgres::ProxySettings;
use sempre_route::{Split, SplitSettings};
use tokio::{task::JoinHandle, time::timeout};
use tokio_postgres::{Client, Error, error::SqlState};

const PID: &str = "select pg_backend_pid()";
const A_LOCK: &str = "an advisory lock of the session";

async fn run(client: &Client, sql: &str) {
    client.batch_execute(sql).await.unwrap_or_else(|error| panic!("{sql}: {error:?}"));
}

async fn make(admin: &Client, function: &str, body: &str) {
    let make = format!(
        "create or replace function {function}() returns void language plpgsql as \
         $f$ begin {body} end $f$"
    );
    run(admin, &make).await;
}

/// Waits until the router has read the state of the client with this process id.
async fn until_asked(server: &Server, client: &Client, pid: &str) {
    let asked = format!(
        "select count(*) from pg_stat_activity \
         where pid = {pid} and state = 'idle' and query like 'with listed%'"
    );
    until_answers(&direct(server).await, &asked, "1").await;
    // This response follows that of the state query.
    server_of(client).await;
}

/// Waits until the backend has exited.
async fn until_gone(admin: &Client, pid: &str) {
    let there = format!("select count(*) from pg_stat_activity where pid = {pid}");
    until_answers(admin, &there, "0").await;
}

/// Asserts that the session ends with an error that names the lost state.
async fn ends(connection: JoinHandle<Result<(), Error>>, left: &str) {
    let ended = timeout(PATIENCE, connection).await.expect("the session ends");
    let error = ended.unwrap().unwrap_err();
    let error = error.as_db_error().unwrap_or_else(|| panic!("{left}: {error:?}"));
    assert_eq!(error.code(), &SqlState::ADMIN_SHUTDOWN);
    assert!(error.detail().unwrap().contains(left), "{error:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn function_state_is_read_when_client_is_idle() {
    let pair = pair();
    let admin = direct(&pair.old).await;
    for (function, body, left) in [
        ("take_it", "perform pg_advisory_lock(71);", Some(A_LOCK)),
        ("make_it", "create temp table made (a int);", Some("the temporary table \"made\"")),
        ("set_it", "set work_mem = '7MB';", None),
    ] {
        make(&admin, function, body).await;
        let routed = Routed::proxy(table(1, Some(pair.old.target())));
        let (client, connection) = connect(&routed.plain()).await.unwrap();
        let pid = simple(&client, PID).await;
        run(&client, &format!("select {function}()")).await;
        until_asked(&pair.old, &client, &pid).await;
        moves_to(&routed, &pair.new);
        match left {
            Some(left) => ends(connection, left).await,
            None => {
                assert_eq!(simple(&client, "show work_mem").await, "7MB");
                assert_eq!(server_of(&client).await, "new");
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pings_cause_no_state_query() {
    let old = Server::new("old");
    let routed = Routed::proxy(table(1, Some(old.target())));
    let (pings, _connection) = connect(&routed.plain()).await.unwrap();
    let (works, _connection) = connect(&routed.plain()).await.unwrap();
    let pid = simple(&pings, PID).await;
    let asked = format!("select count(*) from pg_stat_activity where pid = {pid} and query like");
    let admin = direct(&old).await;
    until_answers(&admin, &format!("{asked} 'with listed%' and state = 'idle'"), "1").await;
    run(&pings, "-- ping").await;
    pings.query("SELECT 1", &[]).await.unwrap();
    run(&pings, "select 1").await;
    // The sessions that have been idle longest are asked first.
    until_asked(&old, &works, &simple(&works, PID).await).await;
    assert_eq!(simple(&admin, &format!("{asked} 'select 1'")).await, "1");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn session_reads_state_before_leaving_draining_primary() {
    let pair = pair();
    let admin = direct(&pair.old).await;
    make(&admin, "take_now", "perform pg_advisory_lock(72);").await;
    make(&admin, "set_now", "set work_mem = '7MB';").await;
    let routed = Routed::proxy(table(1, Some(pair.old.target())));
    let (holds, connection) = connect(&routed.plain()).await.unwrap();
    let (sets, _connection) = connect(&routed.plain()).await.unwrap();
    let pid = simple(&sets, PID).await;
    run(&holds, "select take_now()").await;
    run(&sets, "select set_now()").await;
    routed.change(|table| table.draining = true);
    ends(connection, A_LOCK).await;
    until_gone(&admin, &pid).await;
    routed.change(|table| {
        let generation = table.generation.next();
        (table.generation, table.cut_below, table.draining) = (generation, generation, false);
        table.primary = Some(pair.new.target());
    });
    assert_eq!(simple(&sets, "show work_mem").await, "7MB");
    assert_eq!(server_of(&sets).await, "new");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hidden_state_is_read_before_switchover() {
    let old = Server::new("old");
    let view = "create view locking as select pg_try_advisory_lock(73)";
    run(&direct(&old).await, view).await;
    let routed = Routed::proxy(table(1, Some(old.target())));
    let (client, connection) = connect(&routed.plain()).await.unwrap();
    run(&client, "select * from locking").await;
    routed.change(|table| table.draining = true);
    ends(connection, A_LOCK).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn trigger_state_is_read_when_client_is_idle() {
    let pair = pair();
    let trigger = "create table watched (a int); \
        create function notes() returns trigger language plpgsql as \
            $f$ begin create temp table noted (a int); return new; end $f$; \
        create trigger notes before insert on watched for each row execute function notes()";
    run(&direct(&pair.old).await, trigger).await;
    let routed = Routed::proxy(table(1, Some(pair.old.target())));
    let (client, connection) = connect(&routed.plain()).await.unwrap();
    let pid = simple(&client, "insert into watched values (1) returning pg_backend_pid()").await;
    until_asked(&pair.old, &client, &pid).await;
    moves_to(&routed, &pair.new);
    ends(connection, "the temporary table \"noted\"").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn state_is_read_after_transaction_on_standby() {
    let split = SplitSettings {
        split: Split::ReadOnly,
        read_your_writes_timeout_ms: PATIENCE.as_millis() as u64,
        ..SplitSettings::default()
    };
    let cluster = Cluster::start(ProxySettings { split, ..ProxySettings::default() }).await;
    let admin = direct(&cluster.primary).await;
    make(&admin, "set_it", "set work_mem = '7MB';").await;
    cluster.routed.change(|table| table.standbys = vec![standby(&cluster.standby, 0)]);
    let (client, _connection) = connect(&cluster.routed.plain()).await.unwrap();
    let pid = simple(&client, PID).await;
    run(&client, "select set_it()").await;
    run(&client, "begin read only").await;
    assert_eq!(server_of(&client).await, "second");
    // The primary connection is kept until the state is read.
    cluster.routed.change(|table| table.draining = true);
    run(&client, "commit").await;
    until_gone(&admin, &pid).await;
    cluster.routed.change(|table| table.draining = false);
    assert_eq!(simple(&client, "show work_mem").await, "7MB");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_lost_while_an_idle_session_reads_its_state_does_not_end_the_session() {
    let pair = pair();
    let stuck = tokio::task::spawn_blocking(|| Server::new("stuck")).await.unwrap();
    let admin = direct(&stuck).await;
    let routed = Routed::proxy(table(1, Some(stuck.target())));
    let (client, _connection) = connect(&routed.plain()).await.unwrap();
    run(&admin, "begin; lock table pg_catalog.pg_cursors in access exclusive mode").await;
    run(&client, "select 2").await;
    until_answers(&admin, "select count(*) from pg_locks where not granted", "1").await;
    let answer = tokio::spawn(async move { server_of(&client).await });
    moves_to(&routed, &pair.new);
    assert_eq!(answer.await.unwrap(), "new");
}

/// Stored code that changes a session, and code that does not.
const STORED_CODE: &str = "
    create table jobs (a int); create table plain (a int); create table log (a int);
    create function locks() returns trigger language plpgsql as
        $$ begin perform pg_try_advisory_lock(new.a); return new; end $$;
    create trigger locks before insert on jobs for each row execute function locks();
    create function logs() returns trigger language plpgsql as $$
        declare command text := format('insert into %I values ($1)', 'log');
        begin execute command using new.a; return new; end $$;
    create trigger logs before insert on plain for each row execute function logs();
    create view locking as select pg_try_advisory_lock(74);
    create view outer_view as select * from locking;
    create table defaulted (a text default set_config('app.made', '1', false));
    create view computing as select set_config('app.' || current_user, '1', false);
    create function choose(key text) returns void language plpgsql as $$
        declare command text := format('SET app.%I = 1', key); begin execute command; end $$;
    create function runs(command text) returns void language plpgsql as
        $$ begin execute command; end $$";

/// Runs a statement in an open transaction, in which the router cannot read the state.
async fn run_unread(client: &Client, sql: &str) {
    run(client, "begin").await;
    run(client, sql).await;
}

/// Asserts that the session ends by its next statement, with an error that names the lost state.
async fn ends_when_used(client: &Client, connection: JoinHandle<Result<(), Error>>, left: &str) {
    loop {
        let ended = client.batch_execute("rollback").await;
        let Err(error) = ended.and(client.batch_execute("select 2").await) else {
            panic!("the session continues without {left}");
        };
        match error.as_db_error() {
            Some(error) if error.code() == &SqlState::T_R_SERIALIZATION_FAILURE => {}
            Some(error) => return assert!(error.detail().unwrap().contains(left), "{error:?}"),
            None => return ends(connection, left).await,
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn crash_ends_only_sessions_whose_unread_code_may_have_left_state() {
    let server = Server::new("only");
    run(&direct(&server).await, STORED_CODE).await;
    for is_code_known in [false, true] {
        for (statement, left) in [
            ("insert into jobs values (1)", Some("\"jobs\"")),
            ("table outer_view", Some("\"outer_view\"")),
            ("insert into defaulted default values", Some("\"defaulted\"")),
            ("insert into plain values (1)", None),
            ("table jobs", None),
        ] {
            let routed = Routed::proxy(table(1, Some(server.target())));
            let (client, connection) = connect(&routed.plain()).await.unwrap();
            if is_code_known {
                run(&client, "do 'begin end'").await;
            }
            run_unread(&client, statement).await;
            moves_to(&routed, &server);
            match left {
                Some(left) => ends_when_used(&client, connection, left).await,
                None => {
                    run(&client, "rollback").await;
                    assert_eq!(server_of(&client).await, "only", "{statement}");
                }
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn switchover_ends_a_session_whose_code_computes_a_setting() {
    let server = Server::new("only");
    run(&direct(&server).await, STORED_CODE).await;
    for (statement, left) in [
        ("select choose('tenant')", "name was computed"),
        ("table computing", "name was computed"),
        ("select runs('set app.tenant = 1')", "command was computed"),
    ] {
        let routed = Routed::proxy(table(1, Some(server.target())));
        let (client, connection) = connect(&routed.plain()).await.unwrap();
        run(&client, statement).await;
        routed.change(|table| table.draining = true);
        ends(connection, left).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn crash_ends_a_session_whose_code_or_defaults_changed_after_the_last_check() {
    let server = Server::new("only");
    let admin = direct(&server).await;
    run(&admin, STORED_CODE).await;
    let trigger = "create trigger late before insert on log for each row execute function locks()";
    for (change, left) in
        [("alter role all set work_mem = '7MB'", "defaults"), (trigger, "\"log\"")]
    {
        let routed = Routed::proxy(table(1, Some(server.target())));
        let (first, _connection) = connect(&routed.plain()).await.unwrap();
        run(&first, "do 'begin end'").await;
        let (client, connection) = connect(&routed.plain()).await.unwrap();
        run(&client, "begin").await;
        run(&admin, change).await;
        run(&client, "insert into log values (2)").await;
        moves_to(&routed, &server);
        ends_when_used(&client, connection, left).await;
    }
}
