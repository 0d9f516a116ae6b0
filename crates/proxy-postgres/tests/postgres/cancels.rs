//! Cancel requests and synchronous replication: a statement outside a transaction is acknowledged
//! only when the standby has it. The standby's WAL receiver is stopped with SIGSTOP. No member
//! reports waiting backends here, so requests pass as if they arrived just before the wait.

use crate::cluster::Cluster;
use crate::common::*;
use sempre_proxy_postgres::ProxySettings;
use sempre_test_support::process::{Process, Signal};
use tokio::time::timeout;
use tokio_postgres::{CancelToken, Client, NoTls, error::SqlState};

/// A process that is stopped until this is dropped.
struct Stopped(Process);

impl Stopped {
    fn new(pid: String) -> Self {
        let process = Process::open(pid.parse().unwrap()).unwrap();
        process.signal(Signal::SIGSTOP).unwrap();
        Self(process)
    }
}

impl Drop for Stopped {
    fn drop(&mut self) {
        // The process may have exited.
        let _ = self.0.signal(Signal::SIGCONT);
    }
}

/// A cluster with a synchronous standby.
async fn synchronous(resolve_autocommit: bool) -> Cluster {
    let settings = ProxySettings { resolve_autocommit, ..ProxySettings::default() };
    let cluster = Cluster::start(settings).await;
    let admin = direct(&cluster.primary).await;
    let set = "alter system set synchronous_standby_names = 'second'";
    admin.batch_execute(set).await.unwrap();
    admin.batch_execute("select pg_reload_conf()").await.unwrap();
    let state = "select coalesce(max(sync_state), '') from pg_stat_replication";
    until_answers(&admin, state, "sync").await;
    cluster
}

async fn stop_receiver(cluster: &Cluster) -> Stopped {
    let admin = direct(&cluster.standby).await;
    Stopped::new(simple(&admin, "select pid from pg_stat_wal_receiver").await)
}

type Insert = tokio::task::JoinHandle<(Client, Result<u64, tokio_postgres::Error>)>;

/// A statement that will wait for the standby, and its cancel token. `warned`: the session receives
/// warnings.
async fn inserting(cluster: &Cluster, extended: bool, warned: bool) -> (Insert, CancelToken) {
    let (client, _connection) = connect(&cluster.routed.plain()).await.unwrap();
    if !warned {
        client.batch_execute("set client_min_messages = error").await.unwrap();
    }
    let cancel = client.cancel_token();
    let insert = tokio::spawn(async move {
        let sql = "insert into t values (1)";
        let done = match extended {
            true => client.execute(sql, &[]).await,
            false => client.batch_execute(sql).await.map(|()| 1),
        };
        (client, done)
    });
    (insert, cancel)
}

/// A statement whose wait for the standby was cancelled by its client.
async fn cancelled(cluster: &Cluster, extended: bool, warned: bool) -> Insert {
    let (insert, cancel) = inserting(cluster, extended, warned).await;
    cluster.until_waiting("insert into%").await;
    cancel.cancel_query(NoTls).await.unwrap();
    // The barrier waits now, and the client cannot cancel it.
    cluster.until_waiting("%pg_logical_emit_message%").await;
    until("counted", || cluster.routed.stats().cancels == 1).await;
    cancel.cancel_query(NoTls).await.unwrap();
    cluster.until_waiting("%pg_logical_emit_message%").await;
    assert!(!insert.is_finished());
    insert
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cancelled_statement_is_acknowledged_once_replicated() {
    for (extended, warned) in [(false, true), (true, true), (false, false), (true, false)] {
        let cluster = synchronous(false).await;
        let stopped = stop_receiver(&cluster).await;
        let insert = cancelled(&cluster, extended, warned).await;
        drop(stopped);
        let (client, done) = insert.await.unwrap();
        assert_eq!(done.unwrap(), 1);
        assert_eq!(cluster.routed.stats().cancels, 1);
        assert_eq!(simple(&client, "select count(*) from t").await, "1");
        until_answers(&direct(&cluster.standby).await, "select count(*) from t", "1").await;
    }
}

/// The router sends the commit itself, so it knows when to block cancel requests.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn resolve_autocommit_blocks_cancel_during_standby_wait() {
    for extended in [false, true] {
        let cluster = synchronous(true).await;
        let stopped = stop_receiver(&cluster).await;
        let (insert, cancel) = inserting(&cluster, extended, true).await;
        // The id query was the last statement that ran.
        cluster.until_waiting("%pg_current_xact_id%").await;
        for _ in 0..5 {
            cancel.cancel_query(NoTls).await.unwrap();
        }
        let stats = || cluster.routed.stats();
        until("they were heard", || (stats().total, stats().open) == (6, 1)).await;
        assert_eq!(stats().cancels, 0);
        // The row is not visible yet.
        let admin = direct(&cluster.primary).await;
        assert_eq!(simple(&admin, "select count(*) from t").await, "0");
        cluster.until_waiting("%pg_current_xact_id%").await;
        drop(stopped);
        let (client, done) = insert.await.unwrap();
        assert_eq!(done.unwrap(), 1);
        assert_eq!(simple(&client, "select count(*) from t").await, "1");
    }
}

/// The cancel request must not hit the internal query that follows the statement.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn late_cancel_request_has_no_effect() {
    let old = Server::new("old");
    let routed = Routed::proxy(table(1, Some(old.target())));
    let (client, _connection) = connect(&routed.plain()).await.unwrap();
    let cancel = client.cancel_token();
    for turn in 0..20_u64 {
        assert_eq!(simple(&client, &format!("select {turn}")).await, turn.to_string());
        cancel.cancel_query(NoTls).await.unwrap();
        until("it has arrived", || routed.stats().cancels == turn + 1).await;
    }
    assert_eq!(server_of(&client).await, "old");
}

/// Inserts a row and changes a setting. The wait for the standby is cancelled, and the statement
/// still succeeds.
async fn sets(cluster: &Cluster, client: Client, sql: &'static str) -> Client {
    let cancel = client.cancel_token();
    let stopped = stop_receiver(cluster).await;
    let set = tokio::spawn(async move {
        client.batch_execute(sql).await.unwrap();
        client
    });
    cluster.until_waiting("insert into%").await;
    cancel.cancel_query(NoTls).await.unwrap();
    cluster.until_waiting("%pg_logical_emit_message%").await;
    drop(stopped);
    set.await.unwrap()
}

/// The state cannot be read while the response is withheld.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn state_is_read_after_cancelled_statement() {
    let cluster = synchronous(false).await;
    let (client, _connection) = connect(&cluster.routed.plain()).await.unwrap();
    let pid = simple(&client, "select pg_backend_pid()").await;
    let _client = sets(&cluster, client, "insert into t values (1); set work_mem = '7MB'").await;
    let asked = format!(
        "select count(*) from pg_stat_activity \
         where pid = {pid} and state = 'idle' and query like 'with listed%'"
    );
    until_answers(&direct(&cluster.primary).await, &asked, "1").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn session_with_unreadable_state_continues_but_is_not_migrated() {
    let cluster = synchronous(false).await;
    let admin = direct(&cluster.primary).await;
    // The state query reads this view with the session's current privileges.
    let refuse = "create role blind; revoke select on pg_catalog.pg_cursors from public";
    admin.batch_execute(refuse).await.unwrap();
    let (client, connection) = connect(&cluster.routed.plain()).await.unwrap();
    let client = sets(&cluster, client, "insert into t values (1); set role blind").await;
    assert_eq!(simple(&client, "select current_user").await, "blind");
    moves_to(&cluster.routed, &cluster.primary);
    let ended = timeout(PATIENCE, connection).await.expect("the session ends");
    let error = ended.unwrap().unwrap_err();
    assert_eq!(error.code(), Some(&SqlState::ADMIN_SHUTDOWN));
    assert!(error.as_db_error().unwrap().detail().unwrap().contains("could not be read"));
}

mod full {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn cancelled_statement_is_not_acknowledged_if_primary_is_lost() {
        for (extended, warned) in [(false, true), (true, true), (true, false)] {
            let cluster = synchronous(false).await;
            let stopped = stop_receiver(&cluster).await;
            let insert = cancelled(&cluster, extended, warned).await;
            cluster.primary.signal("-QUIT");
            drop(stopped);
            let admin = cluster.promote().await;
            let alone = "alter system set synchronous_standby_names = ''";
            admin.batch_execute(alone).await.unwrap();
            admin.batch_execute("select pg_reload_conf()").await.unwrap();
            // `moves_to` would wait for a session to be cut, and none is left.
            cluster.routed.change(|table| {
                table.generation = table.generation.next();
                table.cut_below = table.generation;
                table.primary = Some(cluster.standby.target());
            });
            let (client, done) = insert.await.unwrap();
            let unknown = SqlState::TRANSACTION_RESOLUTION_UNKNOWN;
            assert_eq!(done.unwrap_err().code(), Some(&unknown), "extended: {extended}");
            assert_eq!(server_of(&client).await, "second");
        }
    }
}
