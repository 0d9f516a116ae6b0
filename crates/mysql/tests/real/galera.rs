//! A member of a Galera group, while it does not run.

use crate::servers::{ADMIN, Server, folder, until};
use nix::sys::signal::Signal;
use sempre_model::{Generation, Lsn};
use sempre_mysql::{GroupSettings, GroupWatch, Instance, Peer, Session};
use std::{
    fs::{self, File},
    path::Path,
    time::{Duration, SystemTime},
};

/// What Galera writes before it changes a table.
const NOTHING: &str = "# GALERA saved state\nversion: 2.1\nuuid:    00000000-0000-0000-0000-000000000000\nseqno:   -1\nsafe_to_bootstrap: 0\n";

/// The only member of its group.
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

/// A group of one, which takes writes.
async fn first_of_group(root: &Path) -> (Server, Session) {
    let mut server = Server::place(root, "a", 1);
    server.instance.init_db(ADMIN).await.unwrap();
    server.instance.write_group_config(&alone(&server.instance)).unwrap();
    let mut session = server.run(&["--wsrep-new-cluster"]).await;
    until("it takes writes", async || session.run(["CREATE DATABASE t"]).await.is_ok()).await;
    (server, session)
}

#[tokio::test]
async fn who_is_killed_while_a_table_is_changed_still_has_its_transactions() {
    let root = folder();
    let (mut server, mut session) = first_of_group(root.path()).await;
    session
        .run(["CREATE TABLE t.w (id INT PRIMARY KEY)", "INSERT INTO t.w VALUES (1)"])
        .await
        .unwrap();
    server.end(Signal::SIGKILL);
    let reach = server.instance.reach().await.unwrap();
    assert!(reach > Lsn(0));

    fs::write(server.instance.layout.data_dir.join("grastate.dat"), NOTHING).unwrap();
    assert_eq!(server.instance.stand().await.unwrap(), None, "it needs a fresh copy");
    // Somebody with the same who needs none is preferred.
    assert_eq!(server.instance.reach().await.unwrap(), Lsn(reach.0 - 1));
}

/// Found by the lab, when all hosts lost their power.
#[tokio::test]
async fn a_commit_behind_a_savepoint_survives_a_crash() {
    let root = folder();
    let (mut server, mut session) = first_of_group(root.path()).await;
    session.run(["CREATE TABLE t.w (id INT PRIMARY KEY)"]).await.unwrap();
    for row in 1..=2 {
        let insert = format!("INSERT INTO t.w VALUES ({row})");
        session.run(["BEGIN", &insert, "SAVEPOINT s", "COMMIT"]).await.unwrap();
        server.end(Signal::SIGKILL);
        let stand = server.instance.stand().await.unwrap();
        server.instance.set_stand(stand.as_ref(), true).unwrap();
        session = server.run(&["--wsrep-new-cluster"]).await;
        until("it is in its group", async || session.run(["SELECT * FROM t.w"]).await.is_ok())
            .await;
        assert_eq!(server.rows().await.len(), row);
        // The second time somebody has changed what that rests on.
        session.run(["SET GLOBAL innodb_flush_log_at_trx_commit = 1"]).await.unwrap();
        GroupWatch::new(&server.instance, ADMIN).await.unwrap().observe().await.unwrap();
    }
}

/// Does it miss a member that has been silent for so long?
async fn misses_after(session: &mut Session, time: &str) -> bool {
    let options = session.query("SELECT @@wsrep_provider_options").await.unwrap();
    options.value().contains(&format!("evs.suspect_timeout = {time};"))
}

#[tokio::test]
async fn silence_is_expected_for_a_moment() {
    let root = folder();
    let (server, mut session) = first_of_group(root.path()).await;
    let mut other = server.session().await;
    until("it misses others sooner", async || {
        let look = async {
            tokio::time::sleep(Duration::from_millis(100)).await;
            misses_after(&mut session, "PT0.3S").await
        };
        let (told, sooner) = tokio::join!(other.expect_silence(), look);
        told.unwrap();
        sooner
    })
    .await;
    assert!(misses_after(&mut session, "PT0.5S").await, "it goes back to that by itself");
}

/// Its last word is the end of its group, and it is still there long after.
#[test]
fn who_has_left_its_group_while_it_started_is_known_by_its_last_word() {
    let root = folder();
    let server = Server::place(root.path(), "a", 1);
    let log = &server.instance.layout.log_file;
    fs::create_dir_all(log.parent().unwrap()).unwrap();
    let gone = "6:07:29 0 [Note] WSREP: RECV thread exiting -131: State not recoverable\n";
    let says = |text: &str, ago: u64| {
        fs::write(log, text).unwrap();
        let at = SystemTime::now() - Duration::from_secs(ago);
        File::options().write(true).open(log).unwrap().set_modified(at).unwrap();
        server.instance.has_given_up()
    };
    assert!(says(gone, 60));
    assert!(!says(gone, 1), "it may be about to end");
    assert!(!says(&format!("{gone}6:07:30 0 [Note] Starting MariaDB\n"), 60), "another one starts");
    assert!(!says("", 60));
}
