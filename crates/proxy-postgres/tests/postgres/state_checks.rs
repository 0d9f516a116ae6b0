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
