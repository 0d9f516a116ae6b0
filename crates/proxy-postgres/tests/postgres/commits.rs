//! The reported outcome of a COMMIT is always correct, with a real primary and a promoted standby.

use crate::cluster::Cluster;
use crate::common::*;
use crate::raw::Raw;
use sempre_proxy_postgres::ProxySettings;
use sempre_route::{Mode, PoolSettings};
use sempre_wire::pg::write;
use tokio_postgres::{Client, error::SqlState};

/// A client with a one-row COMMIT in flight.
async fn committing(
    cluster: &Cluster,
    extended: bool,
    value: i32,
) -> (Client, tokio::task::JoinHandle<(Client, Result<u64, tokio_postgres::Error>)>) {
    let (client, _connection) = connect(&cluster.routed.plain()).await.unwrap();
    let (other, _other) = connect(&cluster.routed.plain()).await.unwrap();
    client.batch_execute("begin").await.unwrap();
    let insert = format!("insert into t values ({value})");
    match extended {
        true => assert_eq!(client.execute(&insert, &[]).await.unwrap(), 1),
        false => client.batch_execute(&insert).await.unwrap(),
    }
    cluster.commits_wait(true).await;
    let commit = tokio::spawn(async move {
        let done = match extended {
            true => client.execute("commit", &[]).await,
            false => client.batch_execute("commit").await.map(|()| 0),
        };
        (client, done)
    });
    cluster.until_waiting("commit").await;
    (other, commit)
}

/// Stops the standby from receiving further WAL.
async fn cut_off(standby: &Server) {
    let standby = direct(standby).await;
    standby.batch_execute("alter system set primary_conninfo = ''").await.unwrap();
    standby.batch_execute("select pg_reload_conf()").await.unwrap();
    until_answers(&standby, "select count(*) from pg_stat_wal_receiver", "0").await;
}

/// A whole one-row transaction before one Sync.
fn pipelined() -> Vec<u8> {
    pipeline(&["begin", INSERT, "commit"])
}

fn pipeline(statements: &[&str]) -> Vec<u8> {
    let mut out = Vec::new();
    for sql in statements {
        write::parse(&mut out, b"", sql.as_bytes(), &[]);
        write::bind(&mut out, b"", b"", &[]);
        write::execute(&mut out, b"", 0);
    }
    write::sync(&mut out);
    out
}

const INSERT: &str = "insert into t values (1)";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replicated_commit_is_reported_as_committed() {
    for extended in [false, true] {
        let cluster = Cluster::start(ProxySettings::default()).await;
        let (_other, commit) = committing(&cluster, extended, 1).await;
        cluster.caught_up().await;
        let admin = cluster.promote().await;
        moves_to(&cluster.routed, &cluster.standby);
        let (client, done) = commit.await.unwrap();
        done.unwrap();
        assert_eq!(simple(&client, "select count(*) from t").await, "1");
        assert_eq!(server_of(&client).await, "second");
        assert_eq!(simple(&admin, "select count(*) from t").await, "1");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pipelined_transaction_is_resolved_once_commit_has_started() {
    for reached in [true, false] {
        let cluster = Cluster::start(ProxySettings::default()).await;
        cluster.caught_up().await;
        if !reached {
            cut_off(&cluster.standby).await;
        }
        let mut client = Raw::begin(&cluster.routed).await;
        cluster.commits_wait(true).await;
        client.say(&pipelined()).await;
        cluster.until_waiting("commit").await;
        if reached {
            cluster.caught_up().await;
        }
        let admin = cluster.promote().await;
        moves_to(&cluster.routed, &cluster.standby);
        let said = client.until(b'Z').await;
        assert_eq!(said.matches("INSERT 0 1").count(), 1, "{said}");
        assert!(said.ends_with('I') && said.contains("COMMIT"), "{said}");
        assert_eq!(simple(&admin, "select count(*) from t").await, "1");
        assert_eq!(cluster.routed.router.replays(Ok(())), u64::from(!reached));
        assert!(client.server().await.contains("second"));
    }
}

/// With standard strings, the COMMIT would be part of the string constant.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commit_after_escaped_quote_is_not_reported_as_rolled_back() {
    let cluster = Cluster::start(ProxySettings::default()).await;
    let setting = "alter role all set standard_conforming_strings = off";
    direct(&cluster.primary).await.batch_execute(setting).await.unwrap();
    let (client, _connection) = connect(&cluster.routed.plain()).await.unwrap();
    client.batch_execute("begin").await.unwrap();
    cluster.commits_wait(true).await;
    let statements = r"insert into t select length('\''); commit";
    let commit = tokio::spawn(async move { client.batch_execute(statements).await });
    cluster.until_waiting("%commit").await;
    cluster.caught_up().await;
    let admin = cluster.promote().await;
    moves_to(&cluster.routed, &cluster.standby);
    let error = commit.await.unwrap().unwrap_err();
    assert_eq!(error.code(), Some(&SqlState::TRANSACTION_RESOLUTION_UNKNOWN), "{error:?}");
    assert_eq!(simple(&admin, "select count(*) from t").await, "1");
}

/// The COMMIT was sent, but it is unknown whether the server reached it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pipelined_transaction_before_its_commit_is_unknown() {
    let cluster = Cluster::start(ProxySettings::default()).await;
    let mut client = Raw::begin(&cluster.routed).await;
    let blocks = direct(&cluster.primary).await;
    blocks.batch_execute("begin; lock table t in share mode").await.unwrap();
    client.say(&pipelined()).await;
    until_running(&cluster.primary, INSERT).await;
    cluster.caught_up().await;
    let admin = cluster.promote().await;
    moves_to(&cluster.routed, &cluster.standby);
    let said = client.until(b'Z').await;
    assert!(said.contains("08007") && said.ends_with('I'), "{said}");
    assert!(!said.contains("COMMIT"), "{said}");
    assert_eq!(simple(&admin, "select count(*) from t").await, "0");
    assert!(client.server().await.contains("second"));
}

/// pgjdbc prepares the first COMMIT of a connection, and reuses it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commit_prepared_in_flight_can_be_reused() {
    let cluster = Cluster::start(ProxySettings::default()).await;
    let (mut prepare, mut commit) = (Vec::new(), Vec::new());
    write::parse(&mut prepare, b"S_1", b"COMMIT", &[]);
    write::bind(&mut commit, b"", b"S_1", &[]);
    write::execute(&mut commit, b"", 0);
    write::sync(&mut commit);
    let mut client = Raw::begin(&cluster.routed).await;
    client.say(&query("begin; insert into t values (1)")).await;
    client.until(b'Z').await;
    cluster.commits_wait(true).await;
    client.say(&[prepare, commit.clone()].concat()).await;
    cluster.until_waiting("commit").await;
    cluster.caught_up().await;
    let admin = cluster.promote().await;
    moves_to(&cluster.routed, &cluster.standby);
    let said = client.until(b'Z').await;
    assert!(said.contains("COMMIT"), "{said}");
    client.say(&query("begin; insert into t values (2)")).await;
    client.until(b'Z').await;
    client.say(&commit).await;
    let said = client.until(b'Z').await;
    assert!(said.contains("COMMIT"), "{said}");
    assert_eq!(simple(&admin, "select count(*) from t").await, "2");
}

/// The lookup needs a connection, so the lost one must have released its permit.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commit_is_resolved_with_full_pool() {
    let pool = PoolSettings { size: 1, query_wait_timeout_ms: 60_000, ..PoolSettings::default() };
    let cluster = Cluster::start(ProxySettings { pool, ..ProxySettings::default() }).await;
    let (_other, commit) = committing(&cluster, false, 1).await;
    cluster.caught_up().await;
    cluster.promote().await;
    moves_to(&cluster.routed, &cluster.standby);
    let (client, done) = commit.await.unwrap();
    done.unwrap();
    assert_eq!(simple(&client, "select count(*) from t").await, "1");
}

/// The temporary table was on the old server. The FATAL error alone would suggest that nothing was
/// committed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unmigratable_session_gets_commit_outcome_before_fatal() {
    let cluster = Cluster::start(ProxySettings::default()).await;
    let mut client = Raw::begin(&cluster.routed).await;
    for sql in ["create temp table precious (a int)", "begin; insert into t values (1)"] {
        client.say(&query(sql)).await;
        client.until(b'Z').await;
    }
    cluster.commits_wait(true).await;
    client.say(&query("commit")).await;
    cluster.until_waiting("commit").await;
    cluster.caught_up().await;
    let admin = cluster.promote().await;
    moves_to(&cluster.routed, &cluster.standby);
    let said = client.until(b'Z').await;
    assert!(said.contains("COMMIT"), "{said}");
    let said = client.until(b'E').await;
    assert!(said.contains("C57P01") && said.contains("precious"), "{said}");
    assert_eq!(simple(&admin, "select count(*) from t").await, "1");
}

/// This holds while the primary runs the commit, and while the session waits for a new primary.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commit_is_unknown_when_router_stops() {
    for lost in [false, true] {
        let cluster = Cluster::start(ProxySettings::default()).await;
        let (_other, commit) = committing(&cluster, false, 1).await;
        if lost {
            cluster.routed.change(|table| {
                table.generation = table.generation.next();
                table.cut_below = table.generation;
                table.primary = None;
            });
            until("somebody to ask is waited for", || cluster.routed.stats().held == 1).await;
        }
        cluster.routed.router.shutdown().await;
        let (_client, done) = commit.await.unwrap();
        let error = done.unwrap_err();
        assert_eq!(error.code(), Some(&SqlState::from_code("08007")), "{error:?}");
    }
}

/// "No primary is available" alone would suggest that nothing was committed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commit_is_unknown_without_new_primary() {
    let cluster = Cluster::start(ProxySettings::default()).await;
    let (_other, commit) = committing(&cluster, false, 1).await;
    cluster.routed.change(|table| {
        table.generation = table.generation.next();
        table.cut_below = table.generation;
        table.primary = None;
        table.limits.hold_timeout_ms = 100;
    });
    let (_client, done) = commit.await.unwrap();
    let error = done.unwrap_err();
    assert_eq!(error.code(), Some(&SqlState::from_code("08007")), "{error:?}");
    let detail = error.as_db_error().unwrap().detail().unwrap();
    assert!(detail.contains("no primary is available"), "{detail}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lost_commit_is_replayed_even_if_its_id_was_reused() {
    for extended in [false, true] {
        let cluster = Cluster::start(ProxySettings::default()).await;
        cluster.caught_up().await;
        cut_off(&cluster.standby).await;
        let (_other, commit) = committing(&cluster, extended, 1).await;
        let admin = cluster.promote().await;
        // Reuse the same transaction ids, and commit them.
        for _ in 0..20 {
            admin.batch_execute("insert into t values (2)").await.unwrap();
        }
        moves_to(&cluster.routed, &cluster.standby);
        let (client, done) = commit.await.unwrap();
        done.unwrap();
        assert_eq!(simple(&client, "select count(*) from t where a = 1").await, "1");
        assert_eq!(simple(&admin, "select count(*) from t where a = 1").await, "1");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commit_with_cancelled_wait_is_withheld_until_replicated() {
    let cluster = Cluster::start(ProxySettings::default()).await;
    for (value, sql, extended) in [(1, "commit", false), (2, "commit", true)] {
        let (other, commit) = committing(&cluster, extended, value).await;
        let admin = direct(&cluster.primary).await;
        let cancel = format!(
            "select count(pg_cancel_backend(pid)) from pg_stat_activity where query ilike '{sql}' and wait_event = 'SyncRep'"
        );
        assert_eq!(simple(&admin, &cancel).await, "1");
        // The barrier waits instead. When it is cancelled too, another barrier follows.
        cluster.until_waiting("%pg_logical_emit_message%").await;
        let cancel = cancel.replace("ilike 'commit'", "ilike '%pg_logical_emit_message%'");
        assert_eq!(simple(&admin, &cancel).await, "1");
        cluster.until_waiting("%pg_logical_emit_message%").await;
        assert!(!commit.is_finished());
        cluster.commits_wait(false).await;
        commit.await.unwrap().1.unwrap();
        assert_eq!(simple(&other, "select count(*) from t").await, value.to_string());
    }
    // A statement outside a transaction waits as well.
    cluster.commits_wait(true).await;
    let (client, _connection) = connect(&cluster.routed.plain()).await.unwrap();
    let insert = tokio::spawn(async move { client.execute("insert into t values (3)", &[]).await });
    // The id query was the last statement that ran.
    cluster.until_waiting("%pg_current_xact_id%").await;
    let admin = direct(&cluster.primary).await;
    let cancel =
        "select count(pg_cancel_backend(pid)) from pg_stat_activity where wait_event = 'SyncRep'";
    assert_eq!(simple(&admin, cancel).await, "1");
    cluster.until_waiting("%synchronous_commit%").await;
    assert!(!insert.is_finished());
    cluster.commits_wait(false).await;
    assert_eq!(insert.await.unwrap().unwrap(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commit_with_cancelled_wait_is_resolved_after_failover() {
    let cluster = Cluster::start(ProxySettings::default()).await;
    let (_other, commit) = committing(&cluster, false, 1).await;
    let admin = direct(&cluster.primary).await;
    let cancel =
        "select count(pg_cancel_backend(pid)) from pg_stat_activity where wait_event = 'SyncRep'";
    assert_eq!(simple(&admin, cancel).await, "1");
    cluster.until_waiting("%pg_logical_emit_message%").await;
    cluster.caught_up().await;
    cluster.promote().await;
    moves_to(&cluster.routed, &cluster.standby);
    let (client, done) = commit.await.unwrap();
    done.unwrap();
    assert_eq!(simple(&client, "select count(*) from t").await, "1");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn withheld_commit_is_replayed_if_the_new_primary_lacks_it() {
    let cluster = Cluster::start(ProxySettings::default()).await;
    cluster.caught_up().await;
    cut_off(&cluster.standby).await;
    let (_other, commit) = committing(&cluster, false, 1).await;
    let cancel =
        "select count(pg_cancel_backend(pid)) from pg_stat_activity where wait_event = 'SyncRep'";
    assert_eq!(simple(&direct(&cluster.primary).await, cancel).await, "1");
    cluster.until_waiting("%pg_logical_emit_message%").await;
    let admin = cluster.promote().await;
    moves_to(&cluster.routed, &cluster.standby);
    commit.await.unwrap().1.unwrap();
    assert_eq!(simple(&admin, "select count(*) from t").await, "1");
}

/// A fast shutdown terminates all sessions in this way.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commit_of_terminated_backend_is_acknowledged_once_replicated() {
    for extended in [false, true] {
        let cluster = Cluster::start(ProxySettings::default()).await;
        let (other, commit) = committing(&cluster, extended, 1).await;
        let admin = direct(&cluster.primary).await;
        let end = "select count(pg_terminate_backend(pid)) from pg_stat_activity where wait_event = 'SyncRep'";
        let (routed, serves) = (&cluster.routed, &cluster.routed.verifier.0);
        serves.store(false, std::sync::atomic::Ordering::SeqCst);
        assert_eq!(simple(&admin, end).await, "1");
        until("the server counts as lost", || routed.stats().server_gone == 1).await;
        serves.store(true, std::sync::atomic::Ordering::SeqCst);
        // The row is visible now, but only on the primary.
        cluster.until_waiting("%pg_logical_emit_message%").await;
        assert_eq!(simple(&other, "select count(*) from t").await, "1");
        assert!(!commit.is_finished());
        cluster.commits_wait(false).await;
        let (client, done) = commit.await.unwrap();
        done.unwrap();
        assert_eq!(simple(&client, "select count(*) from t").await, "1");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cancel_request_does_not_reach_a_commit_that_waits() {
    let cluster = Cluster::start(ProxySettings::default()).await;
    let (client, _connection) = connect(&cluster.routed.plain()).await.unwrap();
    let cancel = client.cancel_token();
    client.batch_execute("begin; insert into t values (1)").await.unwrap();
    cluster.commits_wait(true).await;
    let commit = tokio::spawn(async move { client.batch_execute("commit").await });
    cluster.until_waiting("commit").await;
    for _ in 0..5 {
        cancel.cancel_query(tokio_postgres::NoTls).await.unwrap();
    }
    assert_eq!(cluster.routed.stats().cancels, 0);
    cluster.until_waiting("commit").await;
    cluster.commits_wait(false).await;
    commit.await.unwrap().unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn drain_finishes_open_transactions_and_starts_none() {
    let pair = pair();
    let routed = Routed::proxy(table(1, Some(pair.old.target())));
    let (client, _connection) = connect(&routed.plain()).await.unwrap();
    let (idle, _idle_connection) = connect(&routed.plain()).await.unwrap();
    let old = direct(&pair.old).await;
    client.batch_execute("begin; select 1").await.unwrap();
    assert_eq!(server_of(&idle).await, "old");
    let sessions = "select count(*) from pg_stat_activity where backend_type = 'client backend' \
                    and application_name = 'drained'";
    for one in [&client, &idle] {
        one.batch_execute("set application_name = 'drained'").await.unwrap();
    }
    assert_eq!(simple(&old, sessions).await, "2");
    routed.change(|table| table.draining = true);
    // The idle session leaves immediately, and the other one when its transaction ends.
    until_answers(&old, sessions, "1").await;
    client.batch_execute("select 2").await.unwrap();
    client.batch_execute("commit").await.unwrap();
    until_answers(&old, sessions, "0").await;
    let waiting = tokio::spawn(async move { server_of(&client).await });
    until("held", || routed.stats().held == 1).await;
    routed.change(|table| {
        table.generation = table.generation.next();
        table.cut_below = table.generation;
        table.draining = false;
        table.primary = Some(pair.new.target());
    });
    assert_eq!(waiting.await.unwrap(), "new");
    assert_eq!(server_of(&idle).await, "new");
    assert_eq!(simple(&idle, "show application_name").await, "drained");
    assert_eq!((routed.stats().cut, routed.stats().server_gone), (0, 0));
}

/// On the read-only port nothing can have been committed, unless the standby was promoted
/// meanwhile.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn read_on_lost_standby_is_retryable() {
    let cluster = Cluster::start(ProxySettings::default()).await;
    let mut start = table(1, Some(cluster.primary.target()));
    start.standbys = vec![standby(&cluster.standby, 0)];
    let style = ProxySettings::default();
    let routed = Routed::start_in(style, Mode::ReadOnly, start);
    // Starts a statement, and returns its eventual outcome.
    let run = |sql: &'static str| {
        let plain = routed.plain();
        tokio::spawn(async move {
            let (client, _connection) = connect(&plain).await.unwrap();
            client.batch_execute("set sempre.replay = off").await.unwrap();
            client.batch_execute(sql).await
        })
    };
    let lost = run("select pg_sleep(616)");
    until_running(&cluster.standby, "select pg_sleep(616)").await;
    routed.change(|table| table.lost.push(cluster.standby.target().member));
    let error = lost.await.unwrap().unwrap_err();
    assert_eq!(error.code(), Some(&SqlState::T_R_SERIALIZATION_FAILURE), "{error:?}");
    // A standby that has just failed is tried last.
    routed.change(|table| {
        table.lost.clear();
        table.primary = None;
    });
    let promoted = run("select pg_sleep(617)");
    until_running(&cluster.standby, "select pg_sleep(617)").await;
    cluster.promote().await;
    moves_to(&routed, &cluster.standby);
    let error = promoted.await.unwrap().unwrap_err();
    assert_eq!(error.code(), Some(&SqlState::from_code("08007")), "{error:?}");
}

/// The locks of the transaction are released before its client continues. The client's prepared
/// statements are preserved.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transaction_is_terminated_when_its_network_path_fails() {
    let server = Server::new("only");
    server.write("pg_hba.conf", "host all all 127.0.0.0/8 trust\n");
    server.signal("-INT");
    server.start();
    start_silent_relay(server.port).await;
    let mut target = server.target();
    target.hosts = vec!["127.0.0.2".into()];
    let routed = Routed::proxy(table(1, Some(target)));
    let admin = direct(&server).await;
    let rows = "create table t (a int); insert into t values (1), (100)";
    admin.batch_execute(rows).await.unwrap();
    admin.batch_execute("create role guest; grant all on t to guest").await.unwrap();
    let mut clients = Vec::new();
    // The second role cannot see the backends of the session's user.
    for (row, role) in [(1, "none"), (100, "guest")] {
        let (client, _connection) = connect(&routed.plain()).await.unwrap();
        client.batch_execute(&format!("set role {role}")).await.unwrap();
        let update = format!("begin; update t set a = 0 where a = {row}");
        client.batch_execute(&update).await.unwrap();
        clients.push((row, role, client));
    }
    let mut other = Raw::begin(&routed).await;
    let (mut prepare, mut run) = (Vec::new(), Vec::new());
    write::parse(&mut prepare, b"", b"insert into t values ($1 + $2)", &[23, 23]);
    write::sync(&mut prepare);
    write::bind(&mut run, b"", b"", &[Some(&b"1"[..]), Some(&b"2"[..])]);
    write::execute(&mut run, b"", 0);
    write::sync(&mut run);
    other.say(&prepare).await;
    other.until(b'Z').await;
    routed.change(|table| {
        table.primary = Some(server.target());
        table.dead_hosts = vec!["127.0.0.2".into()];
    });
    until("all are cut", || routed.stats().cut == 3).await;
    for (row, role, client) in clients {
        let lost = client.batch_execute("update t set a = 3").await.unwrap_err();
        assert_eq!(lost.code(), Some(&SqlState::T_R_SERIALIZATION_FAILURE));
        client.batch_execute("rollback").await.unwrap();
        let update = format!("set lock_timeout = '10s'; update t set a = a + 10 where a = {row}");
        client.batch_execute(&update).await.unwrap();
        assert_eq!(simple(&client, "show role").await, role);
    }
    other.say(&run).await;
    let said = other.until(b'Z').await;
    assert!(said.contains("INSERT 0 1"), "{said}");
    assert_eq!(simple(&admin, "select sum(a) from t").await, "124");
}

/// The id that the router knows belongs to the transaction that was rolled back.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commit_after_rollback_in_one_pipeline_is_not_resolved_by_the_earlier_id() {
    let cluster = Cluster::start(ProxySettings::default()).await;
    let mut client = Raw::begin(&cluster.routed).await;
    // The id arrives before the last response.
    for sql in ["begin", "insert into t values (2)", "select 1"] {
        client.say(&query(sql)).await;
        client.until(b'Z').await;
    }
    cluster.commits_wait(true).await;
    client.say(&pipeline(&["rollback", "begin", INSERT, "commit"])).await;
    cluster.until_waiting("commit").await;
    cluster.caught_up().await;
    let admin = cluster.promote().await;
    moves_to(&cluster.routed, &cluster.standby);
    let said = client.until(b'Z').await;
    assert!(said.contains("08007"), "{said}");
    assert_eq!(simple(&admin, "select sum(a) from t").await, "1");
}

/// The router cannot know whether the old primary has delivered the notification.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commit_of_a_notification_is_not_replayed() {
    let cluster = Cluster::start(ProxySettings::default()).await;
    let mut client = Raw::begin(&cluster.routed).await;
    // A committing NOTIFY takes a lock, which a commit that waits for its standbys still holds.
    cluster.commits_wait(true).await;
    let holder = direct(&cluster.primary).await;
    tokio::spawn(async move { holder.batch_execute("insert into t values (1); notify a").await });
    cluster.until_waiting("%notify a").await;
    client.say(&pipeline(&["begin", "notify b", "commit"])).await;
    // The responses before the COMMIT are flushed together with the result of the id query.
    client.until(b'C').await;
    client.until(b'C').await;
    let waiting = "select count(*) from pg_locks where not granted";
    until_answers(&direct(&cluster.primary).await, waiting, "1").await;
    cluster.promote().await;
    moves_to(&cluster.routed, &cluster.standby);
    let said = client.until(b'Z').await;
    assert!(said.contains("08007") && said.contains("notifications"), "{said}");
}
