//! Tests of replication between real servers.

use crate::servers::{ADMIN, Server, sync, temp_dir, until};
use nix::sys::signal::Signal;
use sempre_model::{Generation, Timeline};
use sempre_mysql::{Busy, Error, Recovery, ReplicationState, Session, Watch, gtid};
use std::time::Duration;
use tokio::time::timeout;

/// Long enough for a commit that does not wait, and short enough to detect one that does.
const SOON: Duration = Duration::from_millis(500);

#[tokio::test]
async fn commit_waits_only_for_the_sync_set() {
    let root = temp_dir();
    let a = Server::first(root.path()).await;
    let b = a.standby_of(root.path(), "b", 2, true).await;
    let c = a.standby_of(root.path(), "c", 3, false).await;
    let mut session = a.session().await;
    session.enforce(&sync(1, &["b"])).await.unwrap();
    a.write(1).await;

    // Without b, no acknowledgement counts: c has the row, but the commit waits.
    b.session().await.stop_receiving().await.unwrap();
    let mut commit = tokio::spawn({
        let mut session = a.session().await;
        async move { session.run(["INSERT INTO t.w VALUES (2)"]).await }
    });
    until("c has it", async || c.rows().await == ["1", "2"]).await;
    assert!(timeout(SOON, &mut commit).await.is_err(), "it was answered without b");

    // c enters the sync set and reconnects. It already has the row and does not acknowledge it
    // again, so the primary's monitor must release the commit.
    session.enforce(&sync(1, &["b", "c"])).await.unwrap();
    c.follow(&mut c.session().await, &a, true).await;
    let mut watch = Watch::new(&a.instance, ADMIN).await.unwrap();
    until("the commit is answered", async || {
        watch.observe().await.unwrap();
        commit.is_finished()
    })
    .await;
    commit.await.unwrap().unwrap();

    // After leaving the sync set, c cannot use its synchronous account.
    session.enforce(&sync(1, &["b"])).await.unwrap();
    let mut of_c = c.session().await;
    c.try_to_follow(&mut of_c, &a, true).await;
    until("it is refused", async || {
        matches!(of_c.link().await.unwrap(), ReplicationState::Connects(why) if why.contains("locked"))
    })
    .await;
}

#[tokio::test]
async fn received_transactions_survive_a_crash_of_both_servers() {
    let root = temp_dir();
    let mut a = Server::first(root.path()).await;
    let mut b = a.standby_of(root.path(), "b", 2, true).await;
    a.session().await.enforce(&sync(1, &["b"])).await.unwrap();
    a.write(1).await;
    until("b has it", async || b.rows().await == ["1"]).await;
    // Received, acknowledged, and not applied when the power fails.
    b.session().await.run(["STOP SLAVE SQL_THREAD"]).await.unwrap();
    a.write(2).await;
    a.write(3).await;
    a.end(Signal::SIGKILL);
    b.end(Signal::SIGKILL);

    let mut session = b.start(None, Recovery::Keep).await;
    assert_eq!(b.rows().await, ["1"]);
    b.instance.settle(&mut session, ADMIN, SOON).await.unwrap();
    assert_eq!(b.rows().await, ["1", "2", "3"]);
    let before = session.history().await.unwrap();
    assert_eq!(before.end().0, Timeline(1));

    let none = sync(0, &[]);
    let promoted = b.instance.promote(&mut session, ADMIN, Generation(2), &none);
    let history = promoted.await.unwrap();
    assert_eq!(history.ancestors(), [before.end()], "the old timeline ends where it did");
    assert_eq!(history.end().0, Timeline(2));
    assert_eq!(gtid::sequence(history.end().1), gtid::sequence(before.end().1) + 1);
}

#[tokio::test]
async fn former_primary_rolls_back_unacknowledged_transactions() {
    let root = temp_dir();
    let mut a = Server::first(root.path()).await;
    let b = a.standby_of(root.path(), "b", 2, true).await;
    a.session().await.enforce(&sync(1, &["b"])).await.unwrap();
    a.write(1).await;
    b.session().await.stop_receiving().await.unwrap();
    let lost = tokio::spawn({
        let mut session = a.session().await;
        async move { session.run(["INSERT INTO t.w VALUES (66)"]).await }
    });
    let waits = "SELECT 1 FROM information_schema.PROCESSLIST WHERE STATE LIKE '%semi-sync%'";
    let mut look = a.session().await;
    until("it waits", async || !look.query(waits).await.unwrap().rows.is_empty()).await;
    a.end(Signal::SIGKILL);
    let error = lost.await.unwrap().unwrap_err();
    assert!(matches!(error, Error::Connection(_)), "{error}");

    let mut on_b = b.session().await;
    b.instance.settle(&mut on_b, ADMIN, SOON).await.unwrap();
    b.instance.promote(&mut on_b, ADMIN, Generation(2), &sync(0, &[])).await.unwrap();
    on_b.admit(true, "").await.unwrap();
    b.write(2).await;

    let mut session = a.start(None, Recovery::RollBack).await;
    a.follow(&mut session, &b, false).await;
    until("a has what b has", async || a.rows().await == ["1", "2"]).await;
}

#[tokio::test]
async fn diverged_transactions_are_detected_and_saved() {
    let root = temp_dir();
    let mut a = Server::first(root.path()).await;
    let b = a.standby_of(root.path(), "b", 2, true).await;
    a.write(1).await;
    until("b has it", async || b.rows().await == ["1"]).await;
    let mut on_b = b.session().await;
    on_b.stop_receiving().await.unwrap();
    let fork = on_b.history().await.unwrap();
    a.write(66).await;
    a.end(Signal::SIGKILL);
    b.instance.promote(&mut on_b, ADMIN, Generation(2), &sync(0, &[])).await.unwrap();
    on_b.admit(true, "").await.unwrap();
    b.write(2).await;

    let saved = a.instance.save_after(&fork.last_gtid()).await.unwrap().unwrap();
    let text = std::fs::read_to_string(saved).unwrap();
    assert!(text.contains("@1=66") && !text.contains("@1=1\n"), "{text}");
    let mut session = a.start(None, Recovery::Keep).await;
    a.try_to_follow(&mut session, &b, false).await;
    until("the divergence is reported", async || {
        matches!(session.link().await.unwrap(), ReplicationState::Diverged(_))
    })
    .await;
    let end = session.history().await.unwrap().last_gtid();
    assert_eq!(a.instance.save_after(&end).await.unwrap(), None);
}

async fn write_elsewhere(server: &Server, row: u32) {
    let insert = format!("INSERT INTO t.w VALUES ({row})");
    server.session().await.run(["SET SESSION gtid_domain_id = 5", &insert]).await.unwrap();
}

#[tokio::test]
async fn mariadb_clients_write_only_while_admitted() {
    let root = temp_dir();
    let mut a = Server::first(root.path()).await;
    a.session()
        .await
        .run(["CREATE USER app@localhost IDENTIFIED BY 'x'", "GRANT ALL ON t.* TO app@localhost"])
        .await
        .unwrap();
    a.end(Signal::SIGTERM);
    assert!(a.instance.clean_end().is_some());
    let mut session = a.start(Some(1), Recovery::Keep).await;
    assert!(a.instance.clean_end().is_none(), "it runs");
    let app = async || {
        let mut app = sempre_mysql::Session::connect(&a.instance.socket(), "app", "x").await?;
        app.run(["INSERT INTO t.w VALUES (1)"]).await
    };
    // The server aborts the connection with error 1184, because `init_connect` fails.
    let is_turned_away =
        |error: &Error| matches!(error, Error::Connection(_) | Error::Server { code: 1184, .. });
    let error = app().await.unwrap_err();
    assert!(is_turned_away(&error), "{error}");
    session.admit(true, "").await.unwrap();
    app().await.unwrap();
    session.admit(false, "").await.unwrap();
    let error = app().await.unwrap_err();
    assert!(is_turned_away(&error), "{error}");
}

/// A switchover waits for open transactions and polls for them every few milliseconds.
#[tokio::test]
async fn end_of_a_transaction_is_seen_despite_frequent_polling() {
    let root = temp_dir();
    let a = Server::first(root.path()).await;
    let mut session = a.session().await;
    let ann = ["CREATE USER ann@localhost IDENTIFIED BY 'x'", "GRANT ALL ON t.* TO ann@localhost"];
    session.run(ann).await.unwrap();
    let mut client = Session::connect(&a.instance.socket(), "ann", "x").await.unwrap();
    let mut busy = Busy::default();
    client.run(["BEGIN", "INSERT INTO t.w VALUES (1)"]).await.unwrap();
    until("it is seen", async || busy.look(&mut session).await.unwrap()).await;
    client.run(["COMMIT"]).await.unwrap();
    until("it is over", async || !busy.look(&mut session).await.unwrap()).await;
}

mod full {
    use super::*;

    /// Missing transactions are found by sequence number, because the earlier ones have another server
    /// id.
    #[tokio::test]
    async fn transactions_received_from_a_new_primary_survive_its_crash() {
        let root = temp_dir();
        let mut a = Server::first(root.path()).await;
        let mut b = a.standby_of(root.path(), "b", 2, true).await;
        let mut c = a.standby_of(root.path(), "c", 3, true).await;
        a.write(1).await;
        until("both have it", async || b.rows().await == ["1"] && c.rows().await == ["1"]).await;
        a.end(Signal::SIGKILL);

        // c has applied nothing of generation 2 when the power fails.
        let mut on_c = c.session().await;
        c.follow(&mut on_c, &b, false).await;
        on_c.run(["STOP SLAVE SQL_THREAD"]).await.unwrap();
        let mut on_b = b.session().await;
        b.instance.promote(&mut on_b, ADMIN, Generation(2), &sync(0, &[])).await.unwrap();
        on_b.admit(true, "").await.unwrap();
        b.write(2).await;
        b.write(3).await;
        let end = on_b.history().await.unwrap().end();
        until("c has received all", async || {
            c.instance.received(&mut on_c).await.unwrap().end() == end
        })
        .await;
        assert_eq!(on_c.history().await.unwrap().end().0, Timeline(1));
        b.end(Signal::SIGKILL);
        c.end(Signal::SIGKILL);

        let mut session = c.start(None, Recovery::Keep).await;
        assert_eq!(c.rows().await, ["1"]);
        c.instance.settle(&mut session, ADMIN, SOON).await.unwrap();
        assert_eq!(c.rows().await, ["1", "2", "3"]);
        assert_eq!(session.history().await.unwrap().end(), end);
    }

    /// The statement continues in the next relay log, and its rows exceed `max_allowed_packet`.
    #[tokio::test]
    async fn large_received_statement_survives_a_crash_of_both_servers() {
        let root = temp_dir();
        let mut a = Server::first(root.path()).await;
        let mut b = a.standby_of(root.path(), "b", 2, true).await;
        a.session().await.enforce(&sync(1, &["b"])).await.unwrap();
        let small = ["SET GLOBAL max_relay_log_size = 4096", "STOP SLAVE SQL_THREAD"];
        b.session().await.run(small).await.unwrap();
        a.write(1).await;
        let rows: Vec<_> = (1000..6000).map(|id| format!("({id})")).collect();
        let insert = format!("INSERT INTO t.w VALUES {}", rows.join(","));
        // The next binary log starts with a GTID list of the earlier logs.
        a.session().await.run([&insert, "FLUSH BINARY LOGS"]).await.unwrap();
        a.write(2).await;
        let all = a.rows().await;
        a.end(Signal::SIGKILL);
        b.end(Signal::SIGKILL);

        let mut session = b.start(None, Recovery::Keep).await;
        session.run(["SET GLOBAL max_allowed_packet = 16384"]).await.unwrap();
        b.instance.settle(&mut session, ADMIN, SOON).await.unwrap();
        assert!(b.rows().await == all, "not all rows are there");
        let limit = session.query("SELECT @@global.max_allowed_packet").await.unwrap();
        assert_eq!(limit.value(), "16384");
    }

    /// An administrator can write in other domains, whose last transactions are not recorded.
    #[tokio::test]
    async fn transactions_of_other_domains_are_saved_too() {
        let root = temp_dir();
        let a = Server::first(root.path()).await;
        write_elsewhere(&a, 1).await;
        let b = a.standby_of(root.path(), "b", 2, true).await;
        b.session().await.run(["SET GLOBAL read_only = 0"]).await.unwrap();
        write_elsewhere(&b, 66).await;
        a.write(2).await;
        let last = a.session().await.history().await.unwrap().last_gtid();
        a.write(3).await;
        until("b has all", async || b.rows().await == ["1", "2", "3", "66"]).await;

        let saved = b.instance.save_after(&last).await.unwrap().unwrap();
        let text = std::fs::read_to_string(saved).unwrap();
        assert!(text.contains("@1=3\n") && !text.contains("@1=2\n"), "{text}");
        let history = b.session().await.history().await.unwrap();
        let saved = b.instance.save_errant(&history).await.unwrap();
        let text = std::fs::read_to_string(saved).unwrap();
        assert!(text.contains("@1=66\n") && !text.contains("@1=3\n"), "{text}");
    }

    /// The standby acknowledges transactions that it cannot apply, because their numbers are taken.
    #[tokio::test]
    async fn received_position_is_known_despite_errant_transactions() {
        let root = temp_dir();
        let a = Server::first(root.path()).await;
        let mut b = a.standby_of(root.path(), "b", 2, true).await;
        a.write(1).await;
        until("b has it", async || b.rows().await == ["1"]).await;
        let mut on_b = b.session().await;
        assert!(!b.instance.has_errant_transactions(&mut on_b).await.unwrap());
        on_b.run(["SET GLOBAL read_only = 0", "INSERT INTO t.w VALUES (66)"]).await.unwrap();
        assert!(b.instance.has_errant_transactions(&mut on_b).await.unwrap());
        let before = a.session().await.history().await.unwrap().end();
        assert_eq!(b.instance.received(&mut on_b).await.unwrap().end(), before);
        a.write(2).await;
        a.write(3).await;
        let end = a.session().await.history().await.unwrap().end();
        until("b has received all", async || {
            b.instance.received(&mut on_b).await.unwrap().end() == end
        })
        .await;
        on_b.stop_receiving().await.unwrap();
        assert_eq!(b.instance.received(&mut on_b).await.unwrap().end(), end);
        assert_eq!(b.rows().await, ["1", "66"]);

        // After a restart, the server no longer knows its received position, and has applied less.
        b.end(Signal::SIGKILL);
        let mut on_b = b.start(None, Recovery::Keep).await;
        let error = b.instance.received(&mut on_b).await.map(drop).unwrap_err().to_string();
        assert!(error.contains("received position is unknown"), "{error}");
        // Only the first transaction's number is taken. Applying the second would hide the gap.
        b.instance.settle(&mut on_b, ADMIN, SOON).await.unwrap();
        assert_eq!(b.rows().await, ["1", "66"]);
        assert!(b.instance.has_errant_transactions(&mut on_b).await.unwrap());
    }

    #[tokio::test]
    async fn standby_that_reconnects_lets_its_backup_finish() {
        let root = temp_dir();
        let a = Server::first(root.path()).await;
        let b = a.standby_of(root.path(), "b", 2, true).await;
        a.write(1).await;
        until("b has it", async || b.rows().await == ["1"]).await;
        let (mut backup, mut session) = (b.session().await, b.session().await);
        backup.run(["BACKUP STAGE START", "BACKUP STAGE BLOCK_COMMIT"]).await.unwrap();
        let finish = async {
            let waiting = "SELECT COUNT(*) FROM information_schema.PROCESSLIST \
                WHERE STATE = 'Waiting for backup lock' AND INFO LIKE '%gtid_slave_pos%'";
            let mut other = b.session().await;
            until("the standby waits", async || other.query(waiting).await.unwrap().value() == "1")
                .await;
            // This is what `mariadb-backup` does under its lock.
            let read = timeout(Duration::from_secs(20), backup.query("SHOW VARIABLES")).await;
            read.expect("the backup is deadlocked").unwrap();
            backup.run(["BACKUP STAGE END"]).await.unwrap();
        };
        tokio::join!(b.follow(&mut session, &a, true), finish);
        a.write(2).await;
        until("b has both rows", async || b.rows().await == ["1", "2"]).await;
    }
}
