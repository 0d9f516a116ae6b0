//! The effects of an administrator's statements on single servers.

use crate::servers::{ADMIN, Server, WITHIN, mysql, temp_dir, until};
use sempre_model::Generation;
use sempre_mysql::{Error, Session, Watch};

#[tokio::test]
async fn agent_works_despite_global_session_settings_and_reports_read_only() {
    let root = temp_dir();
    let server = Server::first(root.path()).await;
    let mut session = server.session().await;
    assert_eq!(session.health().await.unwrap().read_only_by, None);
    let hostile = "SET GLOBAL autocommit = 0, GLOBAL sql_select_limit = 0, GLOBAL tx_read_only = 1";
    session.run([hostile]).await.unwrap();

    server.write(1).await;
    assert_eq!(server.rows().await, ["1"]);
    assert_eq!(session.health().await.unwrap().read_only_by, Some("tx_read_only"));
    session.run(["SET GLOBAL read_only = 1"]).await.unwrap();
    assert_eq!(session.health().await.unwrap().read_only_by, Some("read_only"));
}

#[tokio::test]
async fn reserve_admits_the_agent_when_privileged_clients_use_every_connection() {
    let root = temp_dir();
    let server = Server::first(root.path()).await;
    server.session().await.run(["SET GLOBAL max_connections = 10"]).await.unwrap();
    let mut crowd = Vec::new();
    while let Ok(session) = Session::connect(&server.instance.socket(), "sempre", ADMIN).await {
        crowd.push(session);
    }

    server.instance.probe(ADMIN).await.expect("a refusal is an answer");
    let mut sessions = [server.session().await, server.session().await];
    assert_eq!(sessions[1].health().await.unwrap().max_connections, 10);
}

/// A standby changes its upstream while `mariadb-backup` blocks commits.
#[tokio::test]
async fn backup_that_blocks_a_change_of_upstream_is_ended() {
    let root = temp_dir();
    let server = Server::first(root.path()).await;
    let (mut backup, mut job) = (server.session().await, server.session().await);
    let mut unblocker = server.session().await;
    backup.run(["BACKUP STAGE START", "BACKUP STAGE BLOCK_COMMIT"]).await.unwrap();
    let change = job.run(["SET GLOBAL gtid_slave_pos = @@global.gtid_binlog_pos"]);
    let unblock = async {
        let mut was_blocked = false;
        loop {
            let is_blocked = unblocker.is_blocked(false).await.unwrap();
            if was_blocked && !is_blocked {
                break;
            }
            was_blocked = is_blocked;
            unblocker.end_blocking_backups().await;
            tokio::time::sleep(std::time::Duration::from_millis(10)).await;
        }
    };
    let both = tokio::time::timeout(WITHIN, async { tokio::join!(change, unblock) });
    both.await.expect("the change is still blocked").0.unwrap();
    let error = backup.run(["BACKUP STAGE END"]).await.unwrap_err();
    assert!(matches!(error, Error::Connection(_) | Error::Server { code: 1927, .. }), "{error}");
}

mod full {
    use super::*;

    /// The former standby still has its position from that time, which `mariadb-backup` then reports.
    #[tokio::test]
    async fn clone_of_a_reset_primary_is_refused_until_its_history_is_restored() {
        let root = temp_dir();
        let a = Server::first(root.path()).await;
        let b = a.standby_of(root.path(), "b", 2, false).await;
        let mut session = b.session().await;
        session.run(["STOP SLAVE SQL_THREAD"]).await.unwrap();
        let mut watch = Watch::new(&b.instance, ADMIN).await.unwrap();
        assert!(watch.observe().await.unwrap().replay.paused);
        session.resume_applier().await.unwrap();
        a.write(1).await;
        until("b has the row", async || b.rows().await == ["1"]).await;
        session.stop_receiving().await.unwrap();
        b.instance.settle(&mut session, ADMIN, WITHIN).await.unwrap();
        b.instance.promote(&mut session, ADMIN, Generation(2), &Default::default()).await.unwrap();
        assert!(!b.instance.restore_history(&mut session).await.unwrap());
        let before = session.history().await.unwrap().end();

        session.run(["RESET MASTER"]).await.unwrap();
        b.write(2).await;
        let c = Server::place(root.path(), "c", 3);
        let refused = c.try_to_copy(&b).await.unwrap_err().to_string();
        assert!(refused.contains("not in the binary log of its source"), "{refused}");

        assert!(b.instance.restore_history(&mut session).await.unwrap());
        assert!(session.history().await.unwrap().end() > before);
        c.copy(&b).await;
    }

    #[tokio::test]
    async fn accounts_are_restored_although_a_plugin_forbids_the_reuse_of_passwords() {
        let root = temp_dir();
        let server = Server::first(root.path()).await;
        let mut session = server.session().await;
        session.run(["INSTALL SONAME 'password_reuse_check'"]).await.unwrap();
        let archiver = format!("{}@'%'", sempre_mysql::ARCHIVER);
        for _ in 0..2 {
            session.restore_archiver("secret").await.unwrap();
            assert!(
                session
                    .query(&format!("SHOW GRANTS FOR {archiver}"))
                    .await
                    .unwrap()
                    .value()
                    .contains("X509")
            );
            session.run([format!("ALTER USER {archiver} REQUIRE NONE")]).await.unwrap();
            session.run(["ALTER USER sempre@localhost ACCOUNT LOCK"]).await.unwrap();
            session.restore_admin(ADMIN).await.unwrap();
            Session::connect(&server.instance.socket(), "sempre", ADMIN).await.unwrap();
        }

        session.run([format!("ALTER USER {archiver} IDENTIFIED BY 'other'")]).await.unwrap();
        session.restore_archiver("secret").await.expect_err("another password must be reported");
    }

    #[tokio::test]
    #[ignore = "needs MySQL"]
    async fn mysql_sessions_are_listed_while_a_statement_has_an_emoji() {
        let root = temp_dir();
        let server = Server::place(root.path(), "a", 1).of(&mysql()).begin().await;
        let (mut client, mut session) = (server.session().await, server.session().await);
        let sleeps = client.query("SELECT SLEEP(600), 'it''s \\\\ \u{1f600}'");
        let lists = async {
            let find =
                "SELECT ID, INFO FROM information_schema.PROCESSLIST WHERE STATE = 'User sleep'";
            loop {
                let found = session.query(find).await.unwrap();
                if !found.rows.is_empty() {
                    session.health().await.unwrap();
                    session.open_work().await.unwrap();
                    break found.get("INFO").to_owned();
                }
                tokio::time::sleep(std::time::Duration::from_millis(10)).await;
            }
        };
        tokio::select! {
            ended = sleeps => panic!("{ended:?}"),
            shown = lists => assert_eq!(shown, "SELECT SLEEP(600), 'it''s \\\\ \u{1f600}'"),
        }
    }
}
