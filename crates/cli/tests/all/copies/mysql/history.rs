//! Transactions that the position of a standby does not count.

use super::fail_over;
use crate::{
    common::cluster::{data, signal},
    mariadb::{
        operations::{count_events, wait_for_event, wait_for_value},
        rig::{EngineSetup, MARIADB, Writer, administer, cluster, cluster_with, has_rows, mysql},
    },
};
use nix::{sys::signal::Signal, unistd::Pid};

#[test]
fn mariadb_flush_on_standbys_causes_no_clone() {
    flush_on_standbys(&MARIADB);
}

#[test]
#[ignore = "needs MySQL"]
fn mysql_flush_on_standbys_causes_no_clone() {
    flush_on_standbys(&mysql());
}

fn flush_on_standbys(make: &EngineSetup) {
    let mut cluster = cluster(make, &["a", "b", "c"]);
    cluster.until_protected_by(2);
    let writer = Writer::paced(&cluster, "b", 0);
    for standby in ["b", "c"] {
        administer(&cluster, standby, "FLUSH PRIVILEGES; FLUSH TABLES");
    }
    for standby in ["b", "c"] {
        wait_for_event(&cluster, standby, "removed from its history");
    }
    writer.until_written(20);
    cluster.until_protected_by(2);

    // The primary fails before the agents have removed the statements.
    let agents = ["b", "c"].map(|standby| cluster.agent(standby));
    for (standby, agent) in ["b", "c"].into_iter().zip(agents) {
        signal(agent, Signal::SIGSTOP);
        administer(&cluster, standby, "FLUSH PRIVILEGES");
    }
    administer(&cluster, "a", "INSERT INTO t.w VALUES (-1)");
    cluster.kill_members(&["a"]);
    for agent in agents {
        signal(agent, Signal::SIGCONT);
    }
    cluster.until_successor("a");
    writer.until_written(20);
    let written = writer.stop();
    for member in ["b", "c"] {
        wait_for_value(&cluster, member, "SELECT MIN(id) FROM t.w", "-1");
        assert_eq!(count_events(&cluster, member, "cloned"), 0);
    }
    administer(&cluster, &cluster.until_successor("a"), "DELETE FROM t.w WHERE id < 0");
    for member in ["b", "c"] {
        wait_for_value(&cluster, member, "SELECT MIN(id) >= 0 FROM t.w", "1");
        has_rows(&cluster, member, &written);
    }
}

#[test]
#[ignore = "needs MySQL"]
fn mysql_cascading_standby_forgets_a_flush_that_it_received() {
    let last = data("c").tags("replicate_from = \"b\"");
    let mut cluster = cluster_with(&mysql(), "standbys", vec![data("a"), data("b"), last]);
    let source = "SELECT HOST FROM performance_schema.replication_connection_configuration";
    wait_for_value(&cluster, "c", source, &cluster.member("b").address);
    cluster.until_healthy();
    cluster.kill_agent("b");
    let flushed = administer(&cluster, "b", "FLUSH PRIVILEGES; SELECT @@server_uuid");
    let has_flush = format!("SELECT @@gtid_executed LIKE '%{}%'", flushed.trim());
    wait_for_value(&cluster, "c", &has_flush, "1");
    cluster.kill_members(&["b"]);
    administer(&cluster, "a", "INSERT INTO t.w VALUES (-1)");
    wait_for_value(&cluster, "c", "SELECT MIN(id) FROM t.w", "-1");
    wait_for_value(&cluster, "c", &has_flush, "0");
    assert_eq!(count_events(&cluster, "c", "cloned"), 0);
}

#[test]
fn failover_keeps_a_commit_in_another_gtid_domain() {
    let mut cluster = cluster(&MARIADB, &["a", "b", "c"]);
    cluster.until_protected_by(2);
    let pid = std::fs::read_to_string(cluster.member("b").dir.join("run/mariadb.pid")).unwrap();
    let stalled = Pid::from_raw(pid.trim().parse().unwrap());
    // The agent would follow the commit with a transaction in the main domain.
    signal(cluster.agent("a"), Signal::SIGSTOP);
    signal(stalled, Signal::SIGSTOP);
    administer(&cluster, "a", "SET gtid_domain_id = 5; INSERT INTO t.w VALUES (7)");
    signal(stalled, Signal::SIGKILL);
    assert_eq!(fail_over(&mut cluster, "a"), "c");
    wait_for_value(&cluster, "b", "SELECT id FROM t.w", "7");
}

#[test]
fn second_errant_transaction_at_the_same_position_is_saved_beside_the_first() {
    let cluster = cluster(&MARIADB, &["a", "b"]);
    for round in [1, 2] {
        administer(&cluster, "b", &format!("INSERT INTO t.w VALUES (7700{round})"));
        cluster.until("b was cloned", |c| {
            (count_events(c, "b", "it was cloned again") == round).then_some(())
        });
        cluster.until_healthy();
    }
    let files = std::fs::read_dir(cluster.member("b").dir.join("salvage")).unwrap().flatten();
    let saved: String = files.flat_map(|file| std::fs::read_to_string(file.path())).collect();
    assert!(saved.contains("(77001)") && saved.contains("(77002)"), "{saved}");
}

#[test]
fn removed_primary_that_joins_with_its_old_data_saves_its_commits() {
    let mut cluster = cluster(&MARIADB, &["a", "b", "c"]);
    cluster.ok(&["config", "set", "durability=async"]);
    wait_for_value(&cluster, "a", "SELECT @@rpl_semi_sync_master_enabled", "0");
    for standby in ["b", "c"] {
        cluster.kill_agent(standby);
        administer(&cluster, standby, "STOP SLAVE IO_THREAD");
    }
    administer(&cluster, "a", "INSERT INTO t.w VALUES (77001)");
    cluster.kill_members(&["a"]);
    cluster.run("b");
    cluster.run("c");
    // The restarted agents do not know how far the standbys were behind.
    cluster.until_field("/members/1/state", "fenced");
    cluster.ok_at("b", &["failover", "--to", "b", "--allow-data-loss", "--yes"]);
    let primary = cluster.until_successor("a");
    cluster.ok_at(&primary, &["remove", "a", "--yes"]);
    let dir = cluster.member("a").dir.clone();
    for entry in std::fs::read_dir(&dir).unwrap().flatten().filter(|e| e.file_name() != "data") {
        let path = entry.path();
        std::fs::remove_dir_all(&path).or_else(|_| std::fs::remove_file(&path)).unwrap();
    }
    let token = cluster.ok_at(&primary, &["token"]);
    cluster.ok_at("a", &["join", token.trim()]);
    cluster.run("a");
    cluster.until("a answers", |c| c.status_at("a"));
    wait_for_event(&cluster, "a", "it was cloned again");
    let files = std::fs::read_dir(dir.join("salvage")).unwrap().flatten();
    let saved: String = files.flat_map(|file| std::fs::read_to_string(file.path())).collect();
    assert!(saved.contains("(77001)"), "{saved}");
}
