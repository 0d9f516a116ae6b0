//! Tests of commits that wait for transactions that a synchronous standby already has.

use crate::servers::{ADMIN, REPLICATION, Server, mysql, sync, temp_dir, until};
use sempre_mysql::{Credentials, Recovery, SourcePosition, Watch};
use sempre_net::Identity;
use std::sync::Arc;
use tokio::task::JoinHandle;

fn credentials(server: &Server) -> Credentials {
    let identity = Identity::load(&server.instance.layout.tls_dir).unwrap();
    let mut tls = sempre_net::client_config(Arc::new(identity)).unwrap();
    tls.alpn_protocols.clear();
    let tls = Arc::new(tls);
    Arc::new(move || Ok((tls.clone(), REPLICATION.into())))
}

/// Starts a commit, and waits until it is in the binary log. The next one is in another group.
async fn begin_commit(primary: &Server, id: u32) -> JoinHandle<()> {
    let (mut session, mut monitor) = (primary.session().await, primary.session().await);
    let before = monitor.history().await.unwrap();
    let insert = format!("INSERT INTO t.w VALUES ({id})");
    let commit = tokio::spawn(async move { session.run([insert]).await.unwrap() });
    until("the commit is logged", async || monitor.history().await.unwrap() != before).await;
    commit
}

/// Two commit groups wait for `c`, which is absent. `b` has applied both asynchronously, and then
/// enters the sync set.
async fn enter_with_two_waiting_groups(a: &Server, b: &Server) -> [JoinHandle<()>; 2] {
    let mut session = a.session().await;
    session.enforce(&sync(1, &["c"])).await.unwrap();
    let commits = [begin_commit(a, 1).await, begin_commit(a, 2).await];
    until("b has both rows", async || b.rows().await == ["1", "2"]).await;
    assert!(!commits.iter().any(JoinHandle::is_finished));
    session.enforce(&sync(1, &["b", "c"])).await.unwrap();
    b.follow(&mut b.session().await, a, true).await;
    commits
}

async fn status(server: &Server, name: &str) -> String {
    let query = format!("SHOW GLOBAL STATUS LIKE 'Rpl_semi_sync_%_{name}'");
    server.session().await.query(&query).await.unwrap().get("Value").to_owned()
}

#[tokio::test]
async fn acknowledgement_covers_only_what_a_synchronous_standby_has_received() {
    let root = temp_dir();
    let a = Server::first(root.path()).await;
    let b = a.standby_of(root.path(), "b", 2, false).await;
    let (mut on_a, mut on_b, credentials) = (a.session().await, b.session().await, credentials(&b));
    let start = on_a.history().await.unwrap();

    // b receives the first commit, and is fenced before the second.
    on_a.enforce(&sync(1, &["c"])).await.unwrap();
    let first = begin_commit(&a, 1).await;
    until("b has the row", async || b.rows().await == ["1"]).await;
    on_b.stop_receiving().await.unwrap();
    let second = begin_commit(&a, 2).await;
    let replication = on_b.query("SHOW SLAVE STATUS").await.unwrap();
    let position = SourcePosition {
        host: "127.0.0.1".into(),
        port: a.instance.port,
        user: sempre_mysql::account(&b.instance.me, true),
        file: replication.get("Master_Log_File").into(),
        offset: replication.get("Read_Master_Log_Pos").parse().unwrap(),
        received: replication.get("Gtid_IO_Pos").parse().unwrap(),
    };

    // Outside the sync set, b cannot log in.
    let refused = position.acknowledge(&credentials).await.unwrap_err();
    assert!(refused.to_string().contains("locked"), "{refused}");

    // A position at which the primary has other transactions is not acknowledged.
    on_a.enforce(&sync(1, &["b"])).await.unwrap();
    let behind = SourcePosition { received: start, ..position.clone() };
    let inside = SourcePosition { offset: position.offset + 1, ..position.clone() };
    for foreign in [behind, inside] {
        assert!(!foreign.acknowledge(&credentials).await.unwrap());
    }
    assert_eq!(status(&a, "yes_tx").await, "0");

    // Its own position releases only the first commit.
    assert!(position.acknowledge(&credentials).await.unwrap());
    first.await.unwrap();
    until("the second commit waits", async || status(&a, "wait_sessions").await == "1").await;
    assert_eq!(a.rows().await, ["1"]);
    assert!(!second.is_finished());
}

mod full {
    use super::*;

    #[tokio::test]
    async fn mysql_marker_releases_two_commit_groups_that_a_standby_already_has() {
        let (root, installation) = (temp_dir(), mysql());
        let a = Server::place(root.path(), "a", 1).of(&installation).begin().await;
        let mut b = Server::place(root.path(), "b", 2).of(&installation);
        b.fetch(&a).await.unwrap();
        let mut session = b.start(None, Recovery::Keep).await;
        b.follow(&mut session, &a, false).await;
        let commits = enter_with_two_waiting_groups(&a, &b).await;

        let mut on_a = Watch::new(&a.instance, ADMIN).await.unwrap();
        until("both commits return", async || {
            on_a.observe().await.unwrap();
            commits.iter().all(JoinHandle::is_finished)
        })
        .await;
        assert_eq!(a.rows().await, ["1", "2"]);
        assert_eq!(status(&a, "no_tx").await, "0", "a commit returned without an acknowledgement");
    }

    #[tokio::test]
    async fn mariadb_standby_releases_two_commit_groups_that_it_already_has() {
        let root = temp_dir();
        let a = Server::first(root.path()).await;
        let b = a.standby_of(root.path(), "b", 2, false).await;
        let commits = enter_with_two_waiting_groups(&a, &b).await;

        let mut on_a = Watch::new(&a.instance, ADMIN).await.unwrap();
        let mut on_b = Watch::new(&b.instance, ADMIN).await.unwrap().acknowledging(credentials(&b));
        until("both commits return", async || {
            on_a.observe().await.unwrap();
            on_b.observe().await.unwrap();
            commits.iter().all(JoinHandle::is_finished)
        })
        .await;
        a.write(3).await;
        assert_eq!(a.rows().await, ["1", "2", "3"]);
        assert_eq!(status(&a, "no_tx").await, "0", "a commit returned without an acknowledgement");
    }
}
