//! Restores to points on both sides of a failover.

use super::fixture::{Setup, time_text};
use crate::{
    common::until,
    mariadb::rig::{Writer, administer, signal_database, try_to_administer},
    scenario::{database::Rows, until_leader_replaces},
};
use nix::sys::signal::Signal;
use sempre_member::clock::now_unix_ms;

/// MariaDB's binary log has times in seconds. A restore may leave out commits of the target's second.
const RESOLUTION_MS: u64 = 1_000;

/// A transaction of its own, and all rows after it.
struct Mark {
    row: i64,
    gtid: String,
    rows: Rows,
}

fn mark(setup: &Setup, row: i64) -> Mark {
    Mark { row, gtid: setup.insert(row), rows: setup.rows() }
}

/// A random time while a writer runs, and what a restore to it must and must not have.
struct Moment {
    unix_ms: u64,
    /// The number of rows that the writer saw acknowledged at least a resolution before.
    before: usize,
    /// The number that it saw acknowledged just after. One more may have been in flight.
    after: usize,
}

fn random_moment(writer: &Writer) -> Moment {
    writer.until_written(rand::random_range(1..50));
    let (before, earliest) = (writer.count(), now_unix_ms() + RESOLUTION_MS);
    until("a second has passed", || (now_unix_ms() > earliest).then_some(()));
    let moment = Moment { unix_ms: now_unix_ms() - 1, before, after: writer.count() };
    writer.until_written(10);
    moment
}

/// Kills the primary in the middle of a backup, clones a member, and restores to times and GTIDs
/// before and after that.
pub fn around_a_failover(mut setup: Setup) -> Setup {
    let first = mark(&setup, -1);
    let writer = Writer::direct(&setup.cluster, 0);
    let early = random_moment(&writer);

    let rate = if setup.make.name == "mysql" { "20MB" } else { "5MB" };
    let rate = format!("backup_max_bytes_per_s={rate}");
    setup.cluster.ok(&["config", "set", &rate, "backup_keep_last=7"]);
    if !setup.is_group {
        setup.cluster.ok(&["config", "set", "on_crash=failover"]);
    }
    let (code, _, err) = std::thread::scope(|scope| {
        let cluster = &setup.cluster;
        let backup = scope.spawn(|| cluster.at("b", &["backup", "run", "--full"]));
        cluster.until("files are copied", |cluster| {
            let status = cluster.status()?;
            (status["repositories"][0]["progress"]["done_bytes"].as_u64()? > 0).then_some(())
        });
        signal_database(cluster, &setup.primary(), Signal::SIGKILL);
        writer.until_written(50);
        backup.join().unwrap()
    });
    // The backup of a standby may survive the failover. The restores below then use it.
    assert!(code == 0 || err.contains("SEMPRE-0073"), "{err}");
    setup.cluster.ok(&["config", "set", "backup_max_bytes_per_s=0"]);
    let primary = setup.primary();
    assert!(setup.cluster.last_change()["from"].as_str().is_some_and(|from| from != primary));

    // The clone has no binary logs from before, and then becomes the primary.
    let cloned = if primary == "c" { "b" } else { "c" };
    setup.cluster.ok(&["reinit", cloned, "--yes"]);
    setup.cluster.until_event(&format!("{cloned} was reinitialized"));
    setup.until_streaming();
    setup.cluster.switchover(&["--to", cloned]);
    setup.cluster.primary_is(cloned);
    let late = random_moment(&writer);
    let written = writer.stop();
    let second = mark(&setup, -2);
    let last = mark(&setup, -3);
    assert!(written.iter().all(|row| last.rows.contains(row)));
    setup.archived();
    setup.cluster.kill_members(&["a", "b", "c"]);

    for moment in [early, late] {
        let rows = setup.restored_rows(&["--to-time", &time_text(moment.unix_ms)]);
        // One client wrote ascending rows, so each past state is a prefix of the last one.
        let newest = *rows.last().unwrap();
        let prefix = last.rows.range(first.row..=newest).copied().collect::<Rows>();
        assert_eq!(rows, prefix);
        let (earliest, latest) = (written[moment.before - 1], written[moment.after]);
        assert!((earliest..=latest).contains(&newest), "{earliest} {newest} {latest}");
    }
    assert_eq!(setup.restored_rows(&["--to-gtid", &first.gtid]), first.rows);
    assert_eq!(setup.restored_rows(&["--before-gtid", &last.gtid]), second.rows);
    setup.expected = last.rows;
    setup
}

/// The archiver receives a transaction that no standby has, and then the primary is lost.
pub fn without_discarded_transaction(mut setup: Setup) {
    setup.insert(1);
    setup.cluster.ok(&["config", "set", "strict=true"]);
    setup.archived();
    let flushed = |setup: &Setup| {
        setup.cluster.status_at("a")?["repositories"][0]["archive"]["flushed"].as_u64()
    };
    let before = flushed(&setup).unwrap();
    let timeline =
        setup.cluster.status().unwrap()["repositories"][0]["archive"]["timeline"].clone();
    // A paused cluster does not restart standbys that hang.
    setup.cluster.ok(&["pause"]);
    for standby in ["b", "c"] {
        signal_database(&setup.cluster, standby, Signal::SIGSTOP);
    }
    std::thread::scope(|scope| {
        let insert = || try_to_administer(&setup.cluster, "a", "INSERT INTO t.w VALUES (666)");
        let client = scope.spawn(insert);
        until("the transaction is archived", || (flushed(&setup)? > before).then_some(()));
        signal_database(&setup.cluster, "a", Signal::SIGKILL);
        let error = client.join().unwrap().expect_err("the transaction was acknowledged");
        // The client reports the loss of a connection with TLS under a code of its own.
        assert!(error.contains("ERROR 2013") || error.contains("ERROR 2026"), "{error}");
    });
    setup.cluster.kill_members(&["a"]);
    for standby in ["b", "c"] {
        signal_database(&setup.cluster, standby, Signal::SIGKILL);
    }
    until_leader_replaces(&setup.cluster, "a");
    setup.cluster.ok_at("b", &["resume"]);
    let primary = setup.cluster.until_successor("a");
    administer(&setup.cluster, &primary, "INSERT INTO t.w VALUES (2)");
    setup.until_archive_leaves(&timeline);
    setup.archived();
    setup.cluster.kill_members(&["b", "c"]);
    let discarded = ["--timeline", &timeline.to_string(), "--set", "strict=false"];
    assert_eq!(setup.restored_rows(&discarded), [1, 666].into());

    // The saved policy is strict, so a single member cannot serve.
    let copy = setup.restored(&["r"], &[]);
    copy.until_status_says("config set strict=false");
    copy.ok(&["config", "set", "strict=false"]);
    copy.primary_is("r");
    assert_eq!(administer(&copy, "r", "SELECT id FROM t.w ORDER BY id").trim(), "1\n2");
}
