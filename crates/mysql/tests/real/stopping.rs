//! Tests that replication stops promptly in any state.

use crate::servers::{ADMIN, Server, WITHIN, mysql, sync, temp_dir, until};
use sempre_model::Generation;
use sempre_mysql::{Recovery, ReplicationState, Upstream};
use std::path::Path;
use tokio::{
    io::{self, AsyncReadExt},
    net::{TcpListener, TcpStream},
    sync::oneshot,
    time::timeout,
};

/// A proxy to `primary` for one connection. It forwards this many bytes from the primary, then
/// stalls and notifies the receiver. Further connections get no greeting.
async fn stalling_proxy(primary: &Server, bytes: u64) -> (Upstream, oneshot::Receiver<()>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (near, far) = (listener.local_addr().unwrap().port(), primary.instance.port);
    let (ends, ended) = oneshot::channel();
    tokio::spawn(async move {
        let (mut standby, _) = listener.accept().await.unwrap();
        let mut primary = TcpStream::connect(("127.0.0.1", far)).await.unwrap();
        let (mut from_standby, mut to_standby) = standby.split();
        let (from_primary, mut to_primary) = primary.split();
        let mut from_primary = from_primary.take(bytes);
        tokio::select! {
            _ = io::copy(&mut from_standby, &mut to_primary) => {}
            _ = io::copy(&mut from_primary, &mut to_standby) => drop(ends.send(())),
        }
        std::future::pending::<()>().await;
    });
    (Upstream { port: near, ..primary.upstream(true) }, ended)
}

/// A MySQL primary, and a running standby that does not replicate yet.
async fn two_of_mysql(root: &Path) -> (Server, Server) {
    let installation = mysql();
    let a = Server::place(root, "a", 1).of(&installation).begin().await;
    let mut b = Server::place(root, "b", 2).of(&installation);
    b.fetch(&a).await.unwrap();
    b.start(None, Recovery::Keep).await;
    (a, b)
}

#[tokio::test]
async fn a_standby_stops_without_waiting_for_a_primary_that_is_lost() {
    let root = temp_dir();
    let a = Server::first(root.path()).await;
    let b = a.standby_of(root.path(), "b", 2, true).await;
    let mut session = b.session().await;
    let (upstream, _) = stalling_proxy(&a, u64::MAX).await;
    b.instance.follow(&mut session, ADMIN, &upstream, WITHIN).await.unwrap();
    until("it streams", async || session.link().await.unwrap() == ReplicationState::Streams).await;
    // An uninterrupted stop waits this long for the primary's greeting.
    session.run(["SET GLOBAL rpl_semi_sync_slave_kill_conn_timeout = 600"]).await.unwrap();
    timeout(WITHIN, session.stop_receiving())
        .await
        .expect("the stop waits for the primary")
        .unwrap();
    assert_eq!(session.link().await.unwrap(), ReplicationState::Off);

    b.follow(&mut session, &a, true).await;
    a.session().await.enforce(&sync(1, &["b"])).await.unwrap();
    timeout(WITHIN, a.write(1)).await.expect("the standby no longer acknowledges");
}

/// After a crash, the applier resumes at an older position and dispatches transactions that are
/// already applied.
async fn while_it_reads_its_relay_logs_again(a: &Server, b: &Server) {
    let (mut on_a, mut on_b) = (a.session().await, b.session().await);
    let hasty = ["sync_binlog", "sync_relay_log", "innodb_flush_log_at_trx_commit"];
    let hasty = hasty.map(|name| format!("SET GLOBAL {name} = 0"));
    on_a.run(&hasty).await.unwrap();
    on_b.run(&hasty).await.unwrap();
    b.follow(&mut on_b, a, true).await;
    for round in 0..5 {
        let rows = round * 500..(round + 1) * 500;
        on_a.run(rows.map(|id| format!("INSERT INTO t.w VALUES ({id})"))).await.unwrap();
        until("b has them", async || b.rows().await == a.rows().await).await;
        // Simulates a crash with a position that is far behind.
        let back = "CHANGE REPLICATION SOURCE TO SOURCE_AUTO_POSITION = 0, RELAY_LOG_POS = 4";
        on_b.run(["STOP REPLICA", back]).await.unwrap();
        timeout(WITHIN, b.follow(&mut on_b, a, true)).await.expect("its workers wait for ever");
    }
}

/// `a` commits 2 MB, and `b` gets half of it.
async fn receive_a_part(a: &Server, b: &Server, compressed: bool) {
    let (upstream, ended) = stalling_proxy(a, 1 << 20).await;
    let mut session = b.session().await;
    b.instance.follow(&mut session, ADMIN, &upstream, WITHIN).await.unwrap();
    let before = noise(a).await;
    until("b has what came before", async || {
        session.history().await.unwrap() == a.session().await.history().await.unwrap()
    })
    .await;
    let how = format!("SET SESSION binlog_transaction_compression = {compressed}");
    let insert = "INSERT INTO t.noise (bytes) SELECT RANDOM_BYTES(1024) FROM t.w LIMIT 2000";
    a.session().await.run([&how, insert]).await.unwrap();
    ended.await.unwrap();
    let owned = "SELECT @@global.gtid_owned";
    until("a worker has begun with it", async || {
        compressed || !session.query(owned).await.unwrap().value().is_empty()
    })
    .await;
    assert_eq!(noise(b).await, before);
}

async fn noise(server: &Server) -> String {
    let count = server.session().await.query("SELECT COUNT(*) FROM t.noise").await;
    count.unwrap().value().to_owned()
}

/// The server's receiver and applier threads.
async fn replicators(server: &Server) -> Vec<Vec<Option<String>>> {
    let ids = "SELECT ID FROM information_schema.PROCESSLIST WHERE USER = 'system user'";
    server.session().await.query(ids).await.unwrap().rows
}

mod full {
    use super::*;

    #[tokio::test]
    #[ignore = "needs MySQL"]
    async fn mysql_standby_stops_during_a_partial_transaction() {
        let root = temp_dir();
        let (a, b) = two_of_mysql(root.path()).await;
        while_it_reads_its_relay_logs_again(&a, &b).await;

        a.session().await.run(["CREATE TABLE t.noise (id SERIAL, bytes BLOB)"]).await.unwrap();
        let mut session = b.session().await;
        // Of a compressed transaction only the GTID has arrived; otherwise a worker has some rows.
        for compressed in [true, false] {
            receive_a_part(&a, &b, compressed).await;
            timeout(WITHIN, b.follow(&mut session, &a, true)).await.expect("it waits for the rest");
            until("b has all of it", async || noise(&b).await == noise(&a).await).await;
        }

        let threads = replicators(&b).await;
        b.follow(&mut session, &a, true).await;
        let new = replicators(&b).await.into_iter().filter(|id| !threads.contains(id));
        assert_eq!(new.count(), 1, "between two transactions only the receiver is started again");

        let before = noise(&b).await;
        receive_a_part(&a, &b, false).await;
        let none = sync(0, &[]);
        let promoted = b.instance.promote(&mut session, ADMIN, Generation(2), &none);
        timeout(WITHIN, promoted).await.expect("it waits for the rest").unwrap();
        assert_eq!(noise(&b).await, before, "the part is thrown away");
    }
}
