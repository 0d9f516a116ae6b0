//! The group topology.

use crate::{
    common::{cluster::Cluster, told},
    mariadb::{
        operations::{LockHolder, wait_for_event, wait_for_value},
        rig::{
            EngineSetup, MARIADB, Writer, administer, cluster_of, connect, has_rows, routed,
            signal_database, trust, try_to_administer,
        },
    },
};
use nix::sys::signal::Signal;
use sempre_model::Condition;
use sempre_mysql::Error;
use std::process::Stdio;
use tokio::runtime::Runtime;

const ALL: [&str; 3] = ["a", "b", "c"];

#[test]
fn a_group_loses_no_acknowledged_row() {
    survives_failures(&MARIADB);
}

#[test]
fn restart_right_after_a_failure_keeps_the_group() {
    planned_stop_after_a_failure(&MARIADB, &["restart", "b"]);
}

#[test]
fn reinit_right_after_a_failure_keeps_the_group() {
    planned_stop_after_a_failure(&MARIADB, &["reinit", "b", "--yes"]);
}

/// The group counts a failed member for a while, in which no second member may leave.
pub fn planned_stop_after_a_failure(make: &EngineSetup, command: &[&str]) {
    let mut cluster = cluster_of(make, "group", &ALL);
    // The agents then notice the failure before the group does.
    cluster.use_default_timers();
    let generation = cluster.until_healthy()["generation"].clone();
    cluster.kill_members(&["c"]);
    cluster.ok_at("a", command);
    administer(&cluster, "a", "INSERT INTO t.w VALUES (1)");
    assert_eq!(cluster.status().unwrap()["generation"], generation);
}

/// The server answers every statement as a member that has lost its group does.
#[test]
fn login_waits_while_the_primary_is_outside_its_group() {
    let cluster = cluster_of(&MARIADB, "group", &ALL);
    let refuse = "SET GLOBAL wsrep_reject_queries = ALL; SELECT COUNT(*) FROM t.w";
    let error = try_to_administer(&cluster, "a", refuse).unwrap_err();
    assert!(error.contains("ERROR 1047"), "{error}");
    let writer = Writer::through(&cluster, "b", 0);
    administer(&cluster, "a", "SET wsrep_on = OFF; SELECT SLEEP(1)");
    assert_eq!(writer.count(), 0, "the login did not wait");
    administer(&cluster, "a", "SET wsrep_on = OFF; SET GLOBAL wsrep_reject_queries = NONE");
    writer.until_written(20);
    writer.stop_without_errors();
}

/// Runs one group through a failure and return of the primary, a switchover, and a power failure of
/// all members.
pub fn survives_failures(make: &EngineSetup) {
    let mut cluster = cluster_of(make, "group", &ALL);
    let writer = Writer::direct(&cluster, 0);
    writer.until_written(50);
    signal_database(&cluster, "a", Signal::SIGKILL);
    writer.until_written(50);
    let first = writer.stop();
    cluster.until_healthy();
    for member in ALL {
        has_rows(&cluster, member, &first);
    }
    handed_to_one_that_is_late(&cluster);

    let writer = Writer::direct(&cluster, 1_000_000);
    // The member that had applied the most is the new primary.
    let to = if cluster.status().unwrap()["primary"] == "c" { "b" } else { "c" };
    let others: Vec<_> = ALL.into_iter().filter(|member| *member != to).collect();
    cluster.switchover(&["--to", to]);
    cluster.primary_is(to);
    writer.until_written(50);
    cluster.kill_members(&[to]);
    writer.until_written(50);
    // Only the remaining members receive the following writes.
    cluster.kill_members(&others);
    let second = writer.stop();

    // The group is not formed while members that may have more transactions are down.
    cluster.run(to);
    cluster.run(others[0]);
    cluster.until("it is said who is waited for", waits);
    cluster.run(others[1]);
    cluster.until_healthy();
    for member in ALL {
        has_rows(&cluster, member, &first);
        has_rows(&cluster, member, &second);
    }

    // An operator can force it. Members that return later are not part of the new history.
    cluster.kill_members(&ALL);
    cluster.run("a");
    cluster.run("b");
    cluster.until("it is said who is waited for", waits);
    cluster.ok_at("a", &["failover", "--to", "a", "--allow-data-loss", "--yes"]);
    cluster.primary_is("a");
    administer(&cluster, "a", "INSERT INTO t.w VALUES (-1)");
    cluster.run("c");
    cluster.until_healthy();
    let rows = |member| administer(&cluster, member, "SELECT COUNT(*), MIN(id), SUM(id) FROM t.w");
    assert_eq!(rows("c"), rows("a"));
    assert!(rows("c").contains("-1"));
}

/// The next primary cannot apply acknowledged commits for some seconds. Clients must still see them
/// after the switchover.
fn handed_to_one_that_is_late(cluster: &Cluster) {
    let status = cluster.until_healthy();
    let from = status["primary"].as_str().unwrap();
    let to = *ALL.iter().find(|member| **member != from).unwrap();
    std::thread::scope(|scope| {
        scope.spawn(|| try_to_administer(cluster, to, "LOCK TABLES t.w READ; DO SLEEP(150)"));
        let holder = cluster.until("the table is locked", |cluster| {
            let holds = "SELECT ID FROM information_schema.PROCESSLIST WHERE STATE = 'User sleep'";
            administer(cluster, to, holds).trim().parse::<u64>().ok()
        });
        administer(cluster, from, "INSERT INTO t.w VALUES (900000)");
        // The agent may disconnect both sessions first.
        scope.spawn(move || try_to_administer(cluster, to, &format!("DO SLEEP(4); KILL {holder}")));
        cluster.switchover(&["--to", to]);
        cluster.primary_is(to);
        assert_eq!(administer(cluster, to, "SELECT id FROM t.w WHERE id = 900000"), "900000\n");
    });
}

/// With `write_anywhere`, clients write to all members concurrently, including to the same row, and
/// no update is lost. One member is cloned again meanwhile.
pub fn written_anywhere(cluster: &Cluster, make: &EngineSetup) {
    administer(cluster, "a", "CREATE TABLE t.c (id INT PRIMARY KEY, n INT)");
    administer(cluster, "a", "INSERT INTO t.c VALUES (1, 0), (2, 0)");
    cluster.ok(&["config", "set", "write_anywhere=true"]);
    let writers = [
        Writer::only(cluster, "a", 0),
        Writer::only(cluster, "b", 1_000_000),
        Writer::spread(cluster, "a", 2_000_000),
    ];
    writers.iter().for_each(|writer| writer.until_written(50));

    // Each transaction holds its change briefly, so that it overlaps with one on another member.
    let add = "BEGIN; UPDATE t.c SET n = n + 1 WHERE id = 1; DO SLEEP(0.1); COMMIT";
    let add_on =
        |member| (0..20).filter(|_| try_to_administer(cluster, member, add).is_ok()).count();
    let added: usize = std::thread::scope(|scope| {
        let clients = ALL.map(|member| scope.spawn(move || add_on(member)));
        clients.into_iter().map(|client| client.join().unwrap()).sum()
    });
    assert!((1..60).contains(&added), "{added} of 60 changes of one row");
    if make.name == "mysql" {
        // MySQL counts only the conflicts that certification finds. The lock keeps b from applying
        // the first change, which would abort the second one earlier.
        administer(cluster, "a", "CREATE TABLE t.gate (id INT PRIMARY KEY)");
        wait_for_value(cluster, "b", "SELECT COUNT(*) FROM t.gate", "0");
        let gate = LockHolder::start(cluster, make, "b", "LOCK TABLES t.gate READ");
        let change = "UPDATE t.c SET n = n + 1 WHERE id = 2";
        administer(
            cluster,
            "a",
            &format!("BEGIN; INSERT INTO t.gate VALUES (1); {change}; COMMIT"),
        );
        let error = try_to_administer(cluster, "b", change).unwrap_err();
        assert!(error.contains("ERROR 3101"), "{error}");
        gate.release(cluster, "b");
    }
    cluster.until("conflicts are counted", |cluster| {
        let members = cluster.status()?["members"].as_array()?.clone();
        let counted = members.iter().map(|m| m["database"]["group"]["conflicts"].as_u64());
        counted.sum::<Option<u64>>().filter(|conflicts| *conflicts > 0)
    });
    assert!(cluster.ok(&["status"]).contains(" conflicts"));

    cluster.ok(&["reinit", "c", "--yes"]);
    cluster.until_event("c was reinitialized");
    cluster.until_healthy();
    cluster.until_old_data_are_removed("c");
    let written = writers.map(Writer::stop);
    for member in ALL {
        written.iter().for_each(|written| has_rows(cluster, member, written));
        let n = administer(cluster, member, "SELECT n FROM t.c WHERE id = 1");
        assert_eq!(n.trim(), added.to_string(), "on {member}");
    }
}

/// Both checks share one cluster, because it is slow to create.
#[test]
fn galera_tolerates_keyless_table_and_multi_primary_writes() {
    let cluster = without_a_key(&MARIADB);
    administer(&cluster, "a", "INSERT INTO t.plain VALUES (1), (1), (2)");
    administer(
        &cluster,
        "a",
        "DELETE FROM t.plain WHERE w = 1 LIMIT 1; UPDATE t.plain SET w = 3 WHERE w = 2",
    );
    for member in ALL {
        wait_for_value(&cluster, member, "SELECT w FROM t.plain ORDER BY w", "1\n3");
    }
    administer(&cluster, "a", "ALTER TABLE t.plain ADD PRIMARY KEY (w)");
    cluster.until_healthy();
    written_anywhere(&cluster, &MARIADB);
}

/// A group with a table that has no primary key, which `status` names.
pub fn without_a_key(make: &EngineSetup) -> Cluster {
    let cluster = cluster_of(make, "group", &ALL);
    administer(&cluster, "a", "CREATE TABLE t.plain (w INT)");
    cluster.until_condition(Condition::UnsupportedTables, "t.plain");
    cluster
}

/// Checks that the group is not formed, because a member that may have more transactions is down.
pub fn waits(cluster: &Cluster) -> Option<()> {
    let notes = cluster.status()?["members"].to_string();
    notes.contains("may have the newest commits").then_some(())
}

#[test]
fn galera_replication_that_is_turned_off_is_turned_on_again() {
    let mut cluster = cluster_of(&MARIADB, "group", &["a", "b"]);
    let (runtime, trust) = (Runtime::new().unwrap(), trust(&cluster));
    for (row, name, value) in [(1, "wsrep_on", "OFF"), (2, "wsrep_osu_method", "RSU")] {
        let mut client = runtime.block_on(connect(&routed(&cluster, "b"), &trust)).unwrap();
        runtime.block_on(client.run(["SELECT 1"])).unwrap();
        // The agent may disconnect this session before it ends.
        try_to_administer(&cluster, "a", &format!("SET GLOBAL {name} = {value}")).ok();
        wait_for_event(&cluster, "a", &format!("`{name}` was changed and has been set back"));
        cluster.until_condition(Condition::ComparisonIncomplete, "a may have changes");
        let refused = runtime.block_on(client.run(["INSERT INTO t.w VALUES (9)"]));
        let has_ended = matches!(refused, Err(Error::Connection(_)));
        assert!(has_ended, "the session outlived the repair of {name}: {refused:?}");
        let change = format!("CREATE INDEX i{row} ON t.w (id); INSERT INTO t.w VALUES ({row})");
        administer(&cluster, "a", &change);
        wait_for_value(
            &cluster,
            "b",
            &format!("SELECT MAX(id) FROM t.w USE INDEX (i{row})"),
            &row.to_string(),
        );
        if row == 2 {
            cluster.stop_agent("a");
            cluster.run("a");
            cluster.until("the restarted agent repeats its warning", |cluster| {
                let status = cluster.status_at("a").filter(|it| it["answered_by"] == "a")?;
                let condition = Condition::ComparisonIncomplete;
                crate::common::conditions::warning(&status, condition, "a may have").map(drop)
            });
        }
        cluster.ok(&["compare"]);
        cluster.until_healthy();
    }
}

#[test]
fn comparison_that_began_before_local_changes_does_not_end_their_warning() {
    let cluster = cluster_of(&MARIADB, "group", &["a", "b"]);
    let lock = LockHolder::start(&cluster, &MARIADB, "b", "LOCK TABLES t.w WRITE");
    let mut command = cluster.member("a").command();
    let running = command.arg("compare").stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
    let waiting = "SELECT COUNT(*) > 0 FROM information_schema.PROCESSLIST \
                   WHERE STATE = 'Waiting for table metadata lock'";
    wait_for_value(&cluster, "b", waiting, "1");
    try_to_administer(&cluster, "a", "SET GLOBAL wsrep_osu_method = RSU").ok();
    cluster.until_condition(Condition::ComparisonIncomplete, "a may have changes");
    lock.release(&cluster, "b");
    let (code, out, err) = told(running.unwrap().wait_with_output().unwrap());
    assert!(code == 1 && err.contains("a may have changed data"), "{out}{err}");
    cluster.until_condition(Condition::ComparisonIncomplete, "a may have changes");
    cluster.ok(&["compare"]);
    cluster.until_healthy();
}

#[test]
fn galera_member_that_rejects_queries_is_reported_with_its_other_warnings() {
    let cluster = cluster_of(&MARIADB, "group", &["a", "b"]);
    cluster.ok(&["config", "set", "mariadb.net_retry_count=7"]);
    for (member, condition) in
        [("b", Condition::ParameterOverridden), ("a", Condition::NotWritable)]
    {
        wait_for_value(&cluster, member, "SELECT @@global.net_retry_count", "7");
        administer(&cluster, member, "SET GLOBAL wsrep_reject_queries = ALL");
        let status = cluster.until_condition(condition, "`wsrep_reject_queries` is set");
        assert_eq!(status["writable"], member != "a");
        administer(&cluster, member, "SET GLOBAL net_retry_count = 8");
        let words = format!("`net_retry_count` is overridden on {member}");
        cluster.until_condition(Condition::ParameterOverridden, &words);
        administer(
            &cluster,
            member,
            "SET GLOBAL wsrep_reject_queries = NONE, GLOBAL net_retry_count = 7",
        );
        cluster.until_healthy();
    }
}

#[test]
fn galera_member_serves_neither_writes_nor_old_data() {
    member_serves_neither_writes_nor_old_data(
        &MARIADB,
        "SET GLOBAL wsrep_desync = ON; FLUSH TABLES WITH READ LOCK",
    );
}

/// `lock` keeps a member from applying transactions.
pub fn member_serves_neither_writes_nor_old_data(make: &EngineSetup, lock: &str) {
    let cluster = cluster_of(make, "group", &["a", "b"]);
    // A reload also sets the variable, without an event. This one follows that of the join, and
    // sets its parameter last.
    cluster.ok(&["config", "set", "parameters.net_retry_count=7"]);
    wait_for_value(&cluster, "b", "SELECT @@global.net_retry_count", "7");
    administer(&cluster, "b", "SET GLOBAL read_only = 0");
    wait_for_event(&cluster, "b", "read_only` was changed");
    wait_for_value(&cluster, "b", "SELECT @@global.read_only", "1");

    let (runtime, trust) = (Runtime::new().unwrap(), trust(&cluster));
    let (address, port) = routed(&cluster, "a");
    let until_read = |query: &str, expected: &str| {
        cluster.until(&format!("`{query}` returns {expected} on the read-only port"), |_| {
            let mut client =
                runtime.block_on(connect(&(address.clone(), port + 1), &trust)).ok()?;
            (runtime.block_on(client.query(query)).ok()?.value() == expected).then_some(())
        });
    };
    until_read("SELECT @@global.read_only", "1");
    let holder = LockHolder::start(&cluster, make, "b", lock);
    administer(&cluster, "a", "INSERT INTO t.w VALUES (1)");
    cluster.until_condition(Condition::ReplayLag, "replay on b");
    until_read("SELECT COUNT(*) FROM t.w", "1");
    holder.release(&cluster, "b");
    cluster.until_condition_ends(Condition::ReplayLag);
    until_read("SELECT @@global.read_only + COUNT(*) FROM t.w", "2");
}
