//! Tests of a Galera member's position, durability and timeouts.

use crate::servers::{ADMIN, Server, temp_dir, until};
use nix::sys::signal::Signal;
use sempre_model::{Generation, Lsn};
use sempre_mysql::{GroupSettings, GroupWatch, Instance, Peer, Session};
use sempre_test_support::poll::PATIENCE;
use std::{
    fs::{self, File},
    path::Path,
    time::{Duration, SystemTime},
};

/// The state file that Galera writes before DDL.
const NOTHING: &str = "# GALERA saved state\nversion: 2.1\nuuid:    00000000-0000-0000-0000-000000000000\nseqno:   \
     -1\nsafe_to_bootstrap: 0\n";

/// The settings of a single-member group.
fn alone(instance: &Instance) -> GroupSettings {
    let host = "127.0.0.1".to_owned();
    let (port, agent_port) = (instance.port, instance.port);
    GroupSettings {
        cluster: "0123456789abcdef".into(),
        formed: Generation(1),
        me: Peer { name: "a".into(), hosts: vec![host.clone()], host, port, agent_port },
        others: Vec::new(),
        donors: Vec::new(),
        password: ADMIN.into(),
        parameters: [("innodb_buffer_pool_size".into(), "32M".into())].into(),
    }
}

/// Starts a writable single-member group.
async fn first_of_group(root: &Path) -> (Server, Session) {
    let mut server = Server::place(root, "a", 1);
    server.prepare().await;
    server.instance.write_group_config(&alone(&server.instance)).unwrap();
    let mut session = server.run(&["--wsrep-new-cluster"]).await;
    until("it takes writes", async || session.run(["CREATE DATABASE t"]).await.is_ok()).await;
    (server, session)
}

#[tokio::test]
async fn member_killed_during_ddl_keeps_its_position() {
    let root = temp_dir();
    let (mut server, mut session) = first_of_group(root.path()).await;
    session
        .run(["CREATE TABLE t.w (id INT PRIMARY KEY)", "INSERT INTO t.w VALUES (1)"])
        .await
        .unwrap();
    server.end(Signal::SIGKILL);
    let reach = server.instance.reach().await.unwrap();
    assert!(reach > Lsn(0));

    fs::write(server.instance.layout.data_dir.join("grastate.dat"), NOTHING).unwrap();
    assert_eq!(server.instance.stand().await.unwrap(), None, "the member must be cloned again");
    // A member with the same position that needs no clone is preferred.
    assert_eq!(server.instance.reach().await.unwrap(), Lsn(reach.0 - 1));
}

/// Whether the suspect timeout has this value.
async fn has_suspect_timeout(session: &mut Session, time: &str) -> bool {
    let options = session.query("SELECT @@wsrep_provider_options").await.unwrap();
    options.value().contains(&format!("evs.suspect_timeout = {time};"))
}

#[tokio::test]
async fn suspect_timeout_is_shortened_and_restored() {
    let root = temp_dir();
    let (server, mut session) = first_of_group(root.path()).await;
    let mut other = server.session().await;
    // The server itself watches the timeout, from before the change on.
    let watch = "BEGIN NOT ATOMIC DO GET_LOCK('watching', 0); \
        WHILE @@wsrep_provider_options NOT LIKE '%evs.suspect_timeout = PT0.3S;%' DO DO SLEEP(0.005); END WHILE; END";
    let shorten = async {
        until("the server watches", async || {
            other.query("SELECT IS_FREE_LOCK('watching')").await.unwrap().value() == "0"
        })
        .await;
        other.shorten_suspect_timeout().await.unwrap();
    };
    let (seen, ()) = tokio::join!(tokio::time::timeout(PATIENCE, session.run([watch])), shorten);
    seen.expect("the timeout was never shorter").unwrap();
    assert!(has_suspect_timeout(&mut session, "PT0.5S").await, "the server restores the timeout");
}

#[tokio::test]
async fn provider_options_of_the_cluster_take_effect() {
    let root = temp_dir();
    let mut server = Server::place(root.path(), "a", 1);
    server.prepare().await;
    let mut settings = alone(&server.instance);
    let options =
        "gcache.size=16M; gcs.fc_limit=99; evs.suspect_timeout=PT5S; evs.inactive_timeout=PT5S";
    settings.parameters.insert(sempre_mysql::PROVIDER_OPTIONS.into(), options.into());
    server.instance.write_group_config(&settings).unwrap();
    let mut session = server.run(&["--wsrep-new-cluster"]).await;
    assert!(has_suspect_timeout(&mut session, "PT5S").await);
    let options = session.query("SELECT @@wsrep_provider_options").await.unwrap();
    for expected in ["gcache.size = 16M;", "gcs.fc_limit = 99;", "pc.recovery = false;"] {
        assert!(options.value().contains(expected), "{expected}: {}", options.value());
    }
}

/// The log has ended with the exit of the receiver thread for a long time.
#[test]
fn hung_join_is_detected_from_the_last_log_line() {
    let root = temp_dir();
    let server = Server::place(root.path(), "a", 1);
    let log = &server.instance.layout.log_file;
    fs::create_dir_all(log.parent().unwrap()).unwrap();
    let gone = "6:07:29 0 [Note] WSREP: RECV thread exiting -131: State not recoverable\n";
    let says = |text: &str, ago: u64| {
        fs::write(log, text).unwrap();
        let at = SystemTime::now() - Duration::from_secs(ago);
        File::options().write(true).open(log).unwrap().set_modified(at).unwrap();
        server.instance.is_hung_after_join()
    };
    assert!(says(gone, 60));
    assert!(!says(gone, 1), "the server may be about to exit");
    assert!(!says(&format!("{gone}6:07:30 0 [Note] Starting MariaDB\n"), 60), "another one starts");
    assert!(!says("", 60));
}

mod full {
    use super::*;

    /// Covers a power failure of all hosts.
    #[tokio::test]
    async fn commit_with_a_savepoint_survives_a_crash() {
        let root = temp_dir();
        let (mut server, mut session) = first_of_group(root.path()).await;
        session.run(["CREATE TABLE t.w (id INT PRIMARY KEY)"]).await.unwrap();
        for row in 1..=2 {
            let insert = format!("INSERT INTO t.w VALUES ({row})");
            session.run(["BEGIN", &insert, "SAVEPOINT s", "COMMIT"]).await.unwrap();
            server.end(Signal::SIGKILL);
            let stand = server.instance.stand().await.unwrap();
            server.instance.set_galera_position(stand.as_ref(), true).unwrap();
            session = server.run(&["--wsrep-new-cluster"]).await;
            until("it is in its group", async || session.run(["SELECT * FROM t.w"]).await.is_ok())
                .await;
            assert_eq!(server.rows().await.len(), row);
            // Before the second round, an administrator weakens the durability setting.
            session.run(["SET GLOBAL innodb_flush_log_at_trx_commit = 1"]).await.unwrap();
            GroupWatch::new(&server.instance, ADMIN).await.unwrap().observe().await.unwrap();
        }
    }

    #[tokio::test]
    async fn failed_recovery_of_the_position_quotes_innodb() {
        let root = temp_dir();
        let (mut server, _session) = first_of_group(root.path()).await;
        server.end(Signal::SIGKILL);
        fs::write(server.instance.layout.data_dir.join("ib_logfile0"), "").unwrap();
        let error = server.instance.reach().await.unwrap_err().to_string();
        assert!(error.contains("[ERROR] InnoDB"), "{error}");
    }
}
