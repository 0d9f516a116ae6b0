//! Standbys that spend a long time on one statement, as they do on `ALTER TABLE`.

use crate::{
    common::{cluster::Cluster, until},
    mariadb::{
        operations::wait_for_value,
        rig::{EngineSetup, MARIADB, administer, cluster, mysql, signal_database},
    },
};
use nix::sys::signal::Signal;
use std::time::{Duration, Instant};

/// Keeps the appliers of `standbys` busy until [`release`].
fn occupy(cluster: &Cluster, standbys: &[&str]) {
    for member in standbys {
        administer(cluster, member, "SET GLOBAL long_query_time = 77");
    }
    administer(
        cluster,
        "a",
        "DELIMITER //
        CREATE FUNCTION t.slow() RETURNS INT DETERMINISTIC BEGIN
            WHILE @@global.long_query_time = 77 DO DO SLEEP(0.1); END WHILE; RETURN -1; END //
        DELIMITER ;
        SET binlog_format = STATEMENT; INSERT INTO t.w VALUES (t.slow())",
    );
    for member in standbys {
        let sleeping =
            "SELECT COUNT(*) FROM information_schema.PROCESSLIST WHERE STATE = 'User sleep'";
        wait_for_value(cluster, member, sleeping, "1");
    }
}

fn release(cluster: &Cluster, member: &str) {
    administer(cluster, member, "SET GLOBAL long_query_time = 10");
}

fn until_sync_set(cluster: &Cluster, members: &[&str]) {
    cluster.until_status(&format!("the sync set is {members:?}"), |status| {
        status["sync"]["record"]["members"] == serde_json::json!(members)
    });
}

/// Waits until the receiver of `member` has a new commit of `primary`.
fn until_received(cluster: &Cluster, (primary, member): (&str, &str), row: u32) {
    let position = |name: &str| {
        let status = cluster.status()?;
        let found = status["members"].as_array()?.iter().find(|known| known["name"] == name)?;
        found["database"]["lsn"].as_str().map(str::to_owned)
    };
    let before = until("the primary has a position", || position(primary));
    administer(cluster, primary, &format!("INSERT INTO t.w VALUES ({row})"));
    until(&format!("{member} has received row {row}"), || {
        position(member).filter(|own| *own != before && Some(own) == position(primary).as_ref())
    });
}

fn standbys_return_to_the_sync_set(make: &EngineSetup) -> Cluster {
    let cluster = cluster(make, &["a", "b", "c"]);
    until_sync_set(&cluster, &["b", "c"]);
    occupy(&cluster, &["b", "c"]);
    for (row, paused, left) in [(1, &["b"][..], &["c"][..]), (2, &["b", "c"], &[])] {
        paused.iter().for_each(|member| signal_database(&cluster, member, Signal::SIGSTOP));
        administer(&cluster, "a", &format!("INSERT INTO t.w VALUES (10{row})"));
        until_sync_set(&cluster, left);
        paused.iter().for_each(|member| signal_database(&cluster, member, Signal::SIGCONT));
        until_sync_set(&cluster, &["b", "c"]);
        for member in ["b", "c"] {
            until_received(&cluster, ("a", member), 10 * row + u32::from(member == "c"));
            let applied = administer(&cluster, member, "SELECT COUNT(*) FROM t.w");
            assert_eq!(applied.trim(), "0", "{member} must still be busy");
        }
    }
    cluster
}

#[test]
fn mariadb_standbys_keep_receiving_while_they_apply() {
    let cluster = standbys_return_to_the_sync_set(&MARIADB);
    let status = |name| {
        administer(&cluster, "a", &format!("SHOW STATUS LIKE 'Rpl_semi_sync_master_{name}'"))
    };
    let until_clients = |count| {
        until("the standbys acknowledge", || {
            status("clients").trim().ends_with(count).then_some(())
        })
    };
    until_clients("\t2");

    // A standby that stays outside the sync set receives, but does not acknowledge.
    cluster.ok(&["config", "set", "sync_spares=0"]);
    until_sync_set(&cluster, &["b"]);
    until_received(&cluster, ("a", "c"), 30);
    until_clients("\t1");
    for member in ["b", "c"] {
        release(&cluster, member);
        wait_for_value(&cluster, member, "SELECT COUNT(*) FROM t.w", "8");
    }
}

#[test]
fn busy_mariadb_standby_does_not_hold_up_the_commits_of_a_new_primary() {
    let cluster = cluster(&MARIADB, &["a", "b", "c"]);
    until_sync_set(&cluster, &["b", "c"]);
    occupy(&cluster, &["c"]);
    // The command does not wait for a member that was late before it.
    cluster.until_field("/members/2/database/replay_is_late", true);
    cluster.switchover(&["--to", "b"]);
    // MariaDB cannot change its source while it applies, so status must not count on c.
    until_sync_set(&cluster, &["a"]);
    until_received(&cluster, ("b", "a"), 1);
    assert_eq!(administer(&cluster, "c", "SELECT COUNT(*) FROM t.w").trim(), "0");
    release(&cluster, "c");
    until_sync_set(&cluster, &["a", "c"]);
    wait_for_value(&cluster, "c", "SELECT COUNT(*) FROM t.w", "2");
}

#[test]
fn switchover_just_after_a_long_statement_waits_while_writes_go_on() {
    let cluster = cluster(&MARIADB, &["a", "b"]);
    until_sync_set(&cluster, &["b"]);
    occupy(&cluster, &["b"]);
    std::thread::scope(|scope| {
        let command = scope.spawn(|| cluster.at("a", &["switchover", "--yes"]));
        let began = Instant::now();
        cluster.until("the preparation of the switchover is over", |cluster| {
            let status = cluster.status()?;
            assert_eq!(status["phase"], "serving", "{status}");
            (began.elapsed() > Duration::from_secs(7)).then_some(())
        });
        administer(&cluster, "a", "INSERT INTO t.w VALUES (1)");
        release(&cluster, "b");
        let (exit, _, error) = command.join().unwrap();
        assert_eq!(exit, 0, "{error}");
    });
    assert_eq!(administer(&cluster, "b", "SELECT COUNT(*) FROM t.w").trim(), "2");
}

#[test]
#[ignore = "needs MySQL"]
fn mysql_standbys_keep_receiving_while_they_apply() {
    let cluster = standbys_return_to_the_sync_set(&mysql());
    release(&cluster, "b");
    wait_for_value(&cluster, "b", "SELECT COUNT(*) FROM t.w", "7");
    cluster.until_status("b is current enough for a switchover", |status| {
        status["members"][1]["database"]["replay_is_late"] != true
    });
    cluster.switchover(&["--to", "b"]);
    until_received(&cluster, ("b", "c"), 30);
    assert_eq!(administer(&cluster, "c", "SELECT COUNT(*) FROM t.w").trim(), "0");
    release(&cluster, "c");
    wait_for_value(&cluster, "c", "SELECT COUNT(*) FROM t.w", "8");
}
