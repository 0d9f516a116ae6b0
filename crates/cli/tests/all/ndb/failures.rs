//! Failures of nodes, of members, and of a whole node group.

use super::rig::{self, data_node, process, writer};
use crate::{
    common::cluster::signal,
    mariadb::rig::{administer, connect, has_code, has_rows, routed, trust},
    scenario::{database::Rows, until_leader_replaces},
};
use nix::sys::signal::Signal;
use sempre_model::Condition;
use std::{fs, time::Duration};

#[test]
#[ignore = "needs MySQL and NDB Cluster"]
fn failed_nodes_restart_and_sessions_continue() {
    let cluster = rig::start();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let mut session = runtime.block_on(connect(&routed(&cluster, "b"), &trust(&cluster))).unwrap();
    runtime.block_on(session.run(["USE t", "SET time_zone = '+03:00'"])).unwrap();
    let clients = [1, 2, 3, 4].map(|number| writer(&cluster, "b", number * 1_000_000));

    signal(process(&cluster, "a", "--ndbcluster"), Signal::SIGKILL);
    cluster.primary_is("b");
    let state = runtime
        .block_on(session.query("SELECT CONCAT_WS(' ', DATABASE(), @@time_zone, @@server_id)"));
    assert_eq!(state.unwrap().value(), "t +03:00 2");
    cluster.until_healthy();

    for (member, fault) in [("a", Signal::SIGKILL), ("b", Signal::SIGSTOP)] {
        let process = data_node(&cluster, member);
        signal(process, fault);
        cluster.until_condition(Condition::NdbDataNodeDown, "node group 0 has one copy");
        clients[0].until_written(20);
        cluster.until_healthy();
        assert_ne!(data_node(&cluster, member), process);
    }

    // A row exists if it was acknowledged, and may exist only if its outcome was reported as unknown.
    for written in clients.map(|it| it.finish()) {
        has_rows(&cluster, "a", &written.rows);
        let stored = administer(&cluster, "a", "SELECT id FROM t.w");
        let stored = Rows::from_iter(stored.lines().map(|it| it.parse::<i64>().unwrap()));
        for (row, error) in written.errors.iter().filter(|(row, _)| stored.contains(row)) {
            assert!(error.contains("1180") || error == "no answer", "{row}: {error}");
        }
    }
}

#[test]
#[ignore = "needs MySQL and NDB Cluster"]
fn lost_node_group_recovers_to_its_checkpoint_and_a_shutdown_loses_nothing() {
    let mut cluster = rig::start();
    let client = writer(&cluster, "a", 1);
    let (on_disk, nodes) = (client.count(), ["a", "b"].map(|it| data_node(&cluster, it)));
    // This is the tested bound: the checkpoint interval, and a write to a busy disk.
    std::thread::sleep(Duration::from_secs(2));
    nodes.into_iter().for_each(|node| signal(node, Signal::SIGKILL));
    cluster.until_field("/writable", false);
    let mut written = client.stop();
    written.truncate(on_disk);
    assert!(cluster.until_healthy()["ndb"]["last_down_unix_ms"].is_u64());
    cluster.until_event("all data nodes have stopped");
    has_rows(&cluster, "b", &written);

    let client = writer(&cluster, "b", 1_000_000);
    ["a", "b", "w"].iter().for_each(|member| cluster.stop(member));
    let written = client.stop();
    ["a", "b", "w"].iter().for_each(|member| cluster.run(member));
    cluster.until_healthy();
    has_rows(&cluster, "a", &written);
}

#[test]
#[ignore = "needs MySQL and NDB Cluster"]
fn outdated_copy_starts_only_when_an_operator_accepts_the_loss() {
    let mut cluster = rig::start();
    rig::write_durably(&cluster, "INSERT INTO t.w VALUES (1)");
    cluster.kill_members(&["b"]);
    cluster.until_event("the data nodes continue without b");
    rig::write_durably(&cluster, "INSERT INTO t.w VALUES (2)");

    // The copy that is known to be the newest restarts alone.
    signal(data_node(&cluster, "a"), Signal::SIGKILL);
    cluster.until_event("recovered from their disks");
    cluster.primary_is("a");
    assert_eq!(administer(&cluster, "a", "SELECT SUM(id) FROM t.w"), "3\n");

    cluster.kill_members(&["a"]);
    cluster.run("b");
    cluster.until_silent("a");
    rig::until_outage(&cluster, Condition::NdbNodeGroupDown, "the newest commits may be only on a");
    // A request is refused if the cluster state changes at the same moment.
    cluster.until("the second outage is stored", |it| {
        let says =
            |event: &&serde_json::Value| event["text"].to_string().contains("nodes have stopped");
        (it.events().iter().filter(says).count() >= 2).then_some(())
    });
    cluster.fails("b", &["failover", "--to", "b", "--yes"], "--allow-data-loss");
    cluster.fails("b", &["reinit", "b", "--yes"], "would have no copy");
    cluster.ok(&["failover", "--to", "b", "--allow-data-loss", "--yes"]);
    cluster.primary_is("b");
    administer(&cluster, "b", "INSERT INTO t.w VALUES (4)");
    cluster.run("a");
    cluster.until_event("all data nodes may start");
    rig::remove_salvage(&cluster, "a");
    cluster.until_healthy();
    cluster.kill_members(&["b"]);
    cluster.primary_is("a");
    assert_eq!(administer(&cluster, "a", "SELECT SUM(id) FROM t.w"), "5\n");
}

#[test]
#[ignore = "needs MySQL and NDB Cluster"]
fn lost_member_is_replaced_and_empty_volumes_start_no_empty_cluster() {
    let mut cluster = rig::start();
    administer(&cluster, "a", "CREATE VIEW t.v AS SELECT id FROM t.w");
    let client = writer(&cluster, "a", 1);
    cluster.fails("a", &["remove", "b", "--yes"], "odd number of data members");
    cluster.kill_members(&["b"]);
    cluster.until_event("the data nodes continue without b");
    cluster.until_silent("b");
    cluster.ok(&["remove", "b", "--yes"]);
    fs::remove_dir_all(&cluster.member("b").dir).unwrap();
    cluster.join("b");
    cluster.until_healthy();
    let written = client.stop();
    assert_eq!(administer(&cluster, "b", "SELECT MIN(id) FROM t.v"), "1\n");
    rig::write_durably(&cluster, "INSERT INTO t.w VALUES (-1)");

    cluster.kill_members(&["a", "b"]);
    let volumes =
        ["a", "b"].map(|it| (it, cluster.data_dir(it), cluster.member(it).dir.join("unmounted")));
    for (member, mounted, unmounted) in &volumes {
        fs::rename(mounted, unmounted).unwrap();
        cluster.run(member);
    }
    cluster.until_warning("its directory is empty");
    std::thread::sleep(Duration::from_secs(5));
    for (member, mounted, unmounted) in &volumes {
        assert!(!mounted.join("ndb").exists(), "{member} has started a node");
        fs::rename(unmounted, mounted).unwrap();
    }
    cluster.until_healthy();
    has_rows(&cluster, "b", &written);
}

#[test]
#[ignore = "needs MySQL and NDB Cluster"]
fn sql_nodes_do_not_differ_silently() {
    let mut cluster = rig::start();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let mut session = runtime.block_on(connect(&routed(&cluster, "b"), &trust(&cluster))).unwrap();
    administer(
        &cluster,
        "a",
        "CREATE USER no_password; GRANT ALL ON *.* TO no_password; \
         CREATE ROLE old, kept; GRANT old, kept TO app@'%'; SET DEFAULT ROLE kept TO app@'%'; GRANT SELECT, INSERT ON t.w TO app@'%'",
    );
    cluster.until("the roles are shared", |it| {
        administer(it, "b", "SHOW GRANTS FOR app").contains("`t`.`w`").then_some(())
    });
    // The duplicate key ends the transaction, so none is lost with the SQL node.
    let insert = "INSERT INTO t.w VALUES (1)";
    has_code(runtime.block_on(session.run(["BEGIN", insert, insert])), 1062);

    cluster.kill_agent("a");
    cluster.primary_is("b");
    cluster.until_condition(Condition::NdbSchedulerOff, "events could run twice");

    assert_eq!(administer(&cluster, "b", "SELECT @@event_scheduler"), "OFF\n");
    cluster.kill_members(&["a"]);
    cluster.until_event("the data nodes continue without a");
    runtime.block_on(session.run([insert])).unwrap();
    cluster.until("events run", |it| {
        (administer(it, "b", "SELECT @@event_scheduler") == "ON\n").then_some(())
    });

    administer(
        &cluster,
        "b",
        "REVOKE FILE, BACKUP_ADMIN ON *.* FROM no_password; \
         REVOKE DELETE ON t.* FROM app@'%'; REVOKE SELECT ON t.w FROM app@'%'; REVOKE old FROM app@'%'",
    );
    cluster.run("a");
    cluster.until_healthy();
    let account = "SHOW GRANTS FOR app@'%'; SELECT * FROM mysql.default_roles; \
        SHOW GRANTS FOR no_password; SHOW CREATE USER no_password";
    cluster.until("the revocations are copied", |it| {
        (administer(it, "a", account) == administer(it, "b", account)).then_some(())
    });

    administer(&cluster, "b", rig::TRIGGER);
    cluster.until("the trigger is copied", |it| {
        administer(it, "a", "SHOW TRIGGERS FROM t").contains("doubles").then_some(())
    });
    administer(&cluster, "b", "ALTER TABLE t.doubled ADD COLUMN more INT");
    cluster.switchover(&[]);
    rig::has_trigger(&cluster, "a");

    // The stopped agent cannot hand out the trigger that b loses here.
    cluster.ok(&["pause"]);
    cluster.kill_agent("a");
    administer(&cluster, "a", "ALTER TABLE t.doubled ADD COLUMN last INT");
    until_leader_replaces(&cluster, "a");
    cluster.ok_at("b", &["resume"]);
    cluster.primary_is("b");
    rig::has_trigger(&cluster, "b");
    cluster.until_event("b had lost these objects");
}

#[test]
#[ignore = "needs MySQL and NDB Cluster"]
fn recovery_of_the_quorum_keeps_the_data_directories() {
    let mut cluster = rig::start();
    rig::write_durably(&cluster, "INSERT INTO t.w VALUES (1), (2)");
    cluster.kill_members(&["a", "b", "w"]);
    cluster.fails("w", &["recover", "--yes"], "a witness has no data");
    cluster.exits("a", &["recover", "--yes"], 0, "do not delete it");
    cluster.run("a");
    fs::remove_dir_all(&cluster.member("w").dir).unwrap();
    for entry in fs::read_dir(&cluster.member("b").dir).unwrap().map(|it| it.unwrap().path()) {
        if entry != cluster.data_dir("b") {
            sempre_fs_util::remove_entry(&entry).unwrap();
        }
    }
    cluster.join("w");
    cluster.join("b");
    cluster.until_healthy();
    assert_eq!(administer(&cluster, "b", "SELECT SUM(id) FROM t.w"), "3\n");
}

#[test]
#[ignore = "needs MySQL and NDB Cluster"]
fn cluster_restarts_by_itself_after_a_power_failure_during_a_reinitialization() {
    let mut cluster = rig::start();
    rig::write_durably(&cluster, "INSERT INTO t.w VALUES (1), (2)");
    let mut reinit = cluster.member("a").command().args(["reinit", "b", "--yes"]).spawn().unwrap();
    let salvage = cluster.member("b").dir.join("salvage");
    cluster.until("the files are set aside", |_| {
        (fs::read_dir(&salvage).ok()?.count() == 2).then_some(())
    });
    cluster.kill_members(&["a", "b", "w"]);
    reinit.kill().unwrap();
    reinit.wait().unwrap();
    ["a", "b", "w"].iter().for_each(|member| cluster.run(member));
    cluster.until_field("/ndb/data_nodes/1/state", "started");
    cluster.until_event("the data nodes continue without b");
    rig::remove_salvage(&cluster, "b");
    cluster.until_healthy();
    assert_eq!(administer(&cluster, "b", "SELECT SUM(id) FROM t.w"), "3\n");
}
