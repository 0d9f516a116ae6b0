//! Cluster administration: pause, restarts, parameters, reinit and member removal.

use crate::common::{
    cluster::{Cluster, data, query, witness},
    until, words,
    writer::Writer,
};
use serde_json::Value;
use std::os::unix::fs::MetadataExt;

#[test]
fn while_paused_a_killed_database_is_left_alone() {
    let cluster = Cluster::start(vec![data("m1"), data("m2"), data("m3")], &[]);
    let writer = Writer::start(&cluster.member("m2").read_write(), 0);
    cluster.ok(&["pause"]);
    writer.goes_on();
    cluster.kill_database("m1");
    let status = cluster.until_field("/members/0/state", "crashed");
    assert_eq!(status["paused"], true);
    let odd = status["oddities"].to_string();
    assert!(odd.contains("the cluster is paused: automatic failover"), "{odd}");
    assert!(
        odd.contains("the database of m1: crashed") && odd.contains("`sempre resume`"),
        "{odd}"
    );

    // Wait many times longer than a failover would take, and check that none happens.
    let at = |status: &Value| status["at_unix_ms"].as_u64().unwrap();
    let begun = at(&status);
    cluster.until("a failover would long be over", |cluster| {
        let status = cluster.status()?;
        assert_eq!((&status["generation"], &status["primary"]), (&1.into(), &"m1".into()));
        assert_eq!((&status["phase"], &status["writable"]), (&"serving".into(), &false.into()));
        assert!(cluster.postmaster("m1").is_none(), "it was started again");
        (at(&status) > begun + 6_000).then_some(())
    });
    let events = cluster.events();
    let last = events.last().unwrap();
    assert_eq!(last["rule"], "lost-in-pause", "{last}");
    let text = last["text"].as_str().unwrap();
    assert!(text.contains("m1 has failed") && text.contains("no action is taken"), "{last}");

    cluster.ok(&["resume"]);
    let status = cluster.until_healthy();
    assert_eq!(status["paused"], false);
    writer.goes_on();
    cluster.has_rows(&writer.stop());
    let events = cluster.events();
    assert!(events.iter().any(|e| e["rule"] == "pause" && e["text"] == "resumed"));
}

/// The members that have a pending restart for this parameter.
fn pending(cluster: &Cluster, parameter: &str) -> Option<Vec<String>> {
    let shown = cluster.json(&["config", "show"]);
    let members = shown["pending_restart"].as_object()?.iter();
    let waits = members.filter(|(_, list)| list.as_array().unwrap().contains(&parameter.into()));
    Some(waits.map(|(name, _)| name.clone()).collect())
}

#[test]
fn parameter_changes_and_restarts_are_ordered_and_reported() {
    let cluster = Cluster::start(vec![data("m1"), data("m2"), data("m3")], &[]);
    let show = |name: &str| cluster.sql(name, "show max_connections");

    // The change is refused as a whole, including its valid parts.
    let before = cluster.ok(&["--json", "config", "show"]);
    for (changes, code) in [
        (["detect_ms=700ms", "lease_ttl_ms=300ms"], "SEMPRE-0032"),
        (["fast_promotion=true", "durability=async"], "SEMPRE-0032"),
        (["detect_ms=700ms", "lease_tll_ms=3s"], "SEMPRE-0030"),
        (["postgresql.work_mem=9MB", "lease_ttl_ms=soon"], "SEMPRE-0031"),
        (["detect_ms=700ms", "postgresql.fsync=off"], "SEMPRE-0033"),
        (["detect_ms=700ms", "postgresql.no_such_parameter=1"], "SEMPRE-0033"),
        (["postgresql.work_mem=9MB", "postgresql.max_connections=many"], "SEMPRE-0033"),
    ] {
        let (exit, _, err) = cluster.at("m1", &["config", "set", changes[0], changes[1]]);
        assert!([2, 3].contains(&exit) && err.contains(code), "{changes:?}: {exit}, {err}");
    }
    assert_eq!(cluster.ok(&["--json", "config", "show"]), before);
    // Values that are valid only in combination are accepted together.
    cluster.ok(&words("config set heartbeat_ms=700 election_min_ms=2000 election_max_ms=2500"));
    cluster.use_patient_timers();

    // For a larger value, the standbys restart first.
    let writer = Writer::start(&cluster.member("m2").read_write(), 0);
    let old = show("m1");
    cluster.ok(&["config", "set", "postgresql.max_connections=150"]);
    cluster.until("all wait for a restart", |cluster| {
        (pending(cluster, "max_connections")?.len() == 3).then_some(())
    });
    let shown = cluster.ok(&["status"]);
    assert!(shown.contains("m2 waits for a restart"), "{shown}");
    assert_eq!(show("m2"), old);
    let refusal = cluster.refused(&["restart", "m1"], "SEMPRE-0013");
    assert!(refusal.contains("`sempre restart m2` first"), "{refusal}");
    for name in ["m2", "m3", "m1"] {
        cluster.ok(&["restart", name]);
        cluster.until_sql(name, "show max_connections", "150");
        cluster.until("it waits no more", |cluster| {
            (!pending(cluster, "max_connections")?.contains(&name.to_owned())).then_some(())
        });
        writer.goes_on();
    }
    assert_eq!(cluster.until_healthy()["generation"], 1, "a restart on request is no failover");
    let restarts = cluster.events_of(&["restart"]);
    for line in ["restart of m2 requested", "m2 restarted", "m1 restarted"] {
        assert!(restarts.iter().any(|text| text == line), "{restarts:?}");
    }

    // For a smaller value, the primary restarts first, because a standby with a lower value than
    // the primary would not start. The standbys keep the larger value until then.
    cluster.ok(&["config", "set", "postgresql.max_connections=120"]);
    cluster.until("the primary waits for a restart", |cluster| {
        pending(cluster, "max_connections")?.contains(&"m1".to_owned()).then_some(())
    });
    cluster.ok(&["restart", "m2"]);
    assert_eq!(show("m2"), "150");
    for name in ["m1", "m2", "m3"] {
        let end = cluster.sql("m1", "select pg_current_wal_flush_lsn()");
        cluster.until_sql(
            name,
            &format!("select not pg_is_in_recovery() or pg_last_wal_replay_lsn() >= '{end}'"),
            "t",
        );
        cluster.ok(&["restart", name]);
        cluster.until_sql(name, "show max_connections", "120");
    }
    cluster.until_healthy();
    writer.goes_on();

    // The failover is reported with its rule, evidence and write stall.
    cluster.ok(&["config", "set", "on_crash=failover"]);
    cluster.kill_database("m1");
    cluster.until_status("another is primary", |s| s["generation"] == 2 && s["writable"] == true);
    writer.goes_on();
    let change = cluster.last_change();
    assert_eq!((&change["from"], &change["cause"]), (&"m1".into(), &"database_crashed".into()));
    assert!(change["stall_ms"].as_u64().unwrap() > 0, "{change}");
    let evidence = change["evidence"].to_string();
    assert!(evidence.contains("m1: the database process exited unexpectedly"), "{evidence}");
    assert!(evidence.contains("is the most advanced of"), "{evidence}");
    for (rule, word) in [
        ("begin-failover", "generation 2: replacing m1 (m1: the database process exited"),
        ("promote", "generation 2: "),
        ("serving", "timeline 2 from "),
    ] {
        let told = cluster.events_of(&[rule]);
        assert!(told.iter().any(|text| text.contains(word)), "{rule}: {told:?}");
    }
    let serving = cluster.events_of(&["serving"]).pop().unwrap();
    assert!(serving.contains(&format!("after {} ms", change["stall_ms"])), "{serving}");
    let shown = cluster.ok(&["history"]);
    assert!(shown.contains("database crashed") && shown.contains("m1 → "), "{shown}");
    cluster.until_healthy();
    cluster.has_rows(&writer.stop());
}

#[test]
fn members_are_reinitialized_removed_and_rejoined() {
    let mut cluster = Cluster::start(vec![data("m1"), data("m2"), data("m3")], &[]);
    let writer = Writer::start(&cluster.member("m1").read_write(), 0);

    // Only an explicit `reinit` replaces the data directory.
    let inode = |cluster: &Cluster| {
        let file = cluster.data_dir("m3").join("PG_VERSION");
        std::fs::metadata(file).map(|m| (m.ino(), m.mtime(), m.mtime_nsec())).ok()
    };
    let before = inode(&cluster).unwrap();
    cluster.refused(&["reinit", "m1", "--yes"], "SEMPRE-0028");
    cluster.refused(&["reinit", "m9", "--yes"], "SEMPRE-0020");
    let done = cluster.ok(&["reinit", "m3", "--yes"]);
    assert_eq!(done, "m3 was cloned again\n");
    assert!(cluster.postmaster("m3").is_some());
    cluster.until("m3 was reinitialized", |cluster| {
        cluster.events_of(&["reinit"]).iter().any(|t| t == "m3 was reinitialized").then_some(())
    });
    cluster.until_healthy();
    assert_ne!(inode(&cluster), Some(before));
    writer.goes_on();

    // An administrator promotes the standby without sempre.
    let m3 = cluster.member("m3").direct();
    // The agent may undo the promotion before the statement returns.
    if let Err(error) = query(&m3, "select pg_promote()") {
        assert!(error.contains("terminating connection"), "{error}");
    }
    until("it is a standby again", || {
        (query(&m3, "select pg_is_in_recovery()").ok()? == "t").then_some(())
    });
    cluster.until_healthy();
    writer.goes_on();

    // The quorum is protected: while m2 is down, m3 cannot be removed.
    cluster.refused(&["remove", "m1", "--yes"], "SEMPRE-0028");
    cluster.refused(&["remove", "m9", "--yes"], "SEMPRE-0020");
    cluster.kill_members(&["m2"]);
    cluster.until_field("/members/1/state", "silent");
    cluster.refused(&["remove", "m3", "--yes"], "SEMPRE-0029");

    // The dead member is removed, and its host joins as a new member of the same name.
    writer.goes_on();
    cluster.ok(&["remove", "m2", "--yes"]);
    let status = cluster.until_healthy();
    assert_eq!(
        (status["members"].as_array().unwrap().len(), &status["raft"]["voters"]),
        (2, &2.into())
    );
    let slots = "select count(*) from pg_replication_slots where slot_name ~ 'm2'";
    let primary = cluster.member("m1").direct();
    until("its slot keeps no WAL back any more", || {
        (query(&primary, slots).ok()? == "0").then_some(())
    });
    let token = cluster.ok(&["token"]);
    cluster.fails("m2", &["join", token.trim()], "holds member m2");
    // With its old directory, it is refused.
    cluster.run("m2");
    cluster.until_logged("m2", "m2 is not a member of this cluster (any more)");
    assert_eq!(cluster.status().unwrap()["members"].as_array().unwrap().len(), 2);
    cluster.kill_members(&["m2"]);
    std::fs::remove_dir_all(&cluster.member("m2").dir).unwrap();
    cluster.join("m2");
    assert_eq!(cluster.until_healthy()["raft"]["voters"], 3);

    // A removed standby stops replicating even if its agent never learns of the removal. With
    // --force, the primary can be removed too.
    cluster.kill_agent("m3");
    cluster.ok(&["remove", "m3", "--yes"]);
    cluster.until_sql(
        "m1",
        "select count(*) from pg_stat_replication where application_name = 'm3'",
        "0",
    );
    cluster.kill_members(&["m3"]);
    std::fs::remove_dir_all(&cluster.member("m3").dir).unwrap();
    cluster.join("m3");
    cluster.until_healthy();
    let acknowledged = writer.stop();
    cluster.ok_at("m2", &["remove", "m1", "--force", "--yes"]);
    cluster.until("another is primary", |cluster| {
        let status = cluster.status_at("m2")?;
        (status["primary"] != "m1" && status["writable"] == true).then_some(())
    });
    cluster.until("the removed one takes no writes", |cluster| {
        cluster.try_sql("m1", "insert into w values (-1)").err()
    });
    cluster.kill_members(&["m1"]);
    let writer = Writer::start(&cluster.member("m2").read_write(), 1_000_000);
    let status = cluster.until("two are left, and are whole", |cluster| {
        let status = cluster.status_at("m2")?;
        (crate::common::has_no_warnings(&status) && status["raft"]["voters"] == 2).then_some(status)
    });
    assert_eq!(status["members"].as_array().unwrap().len(), 2);
    cluster.has_rows(&acknowledged);
    cluster.has_rows(&writer.stop());
}

mod smoke {
    use super::*;

    #[test]
    fn standby_is_reinitialized_and_a_removed_witness_joins_again() {
        let mut cluster = Cluster::start(vec![data("m1"), data("m2"), witness("w1")], &[]);
        cluster.sql("m1", "insert into w values (1)");
        assert_eq!(cluster.ok(&["reinit", "m2", "--yes"]), "m2 was cloned again\n");
        cluster.until_sql("m2", "select id from w", "1");

        cluster.ok(&["remove", "w1", "--yes"]);
        cluster.until_field("/raft/voters", 2);
        cluster.kill_members(&["w1"]);
        std::fs::remove_dir_all(&cluster.member("w1").dir).unwrap();
        cluster.join("w1");
        assert_eq!(cluster.until_healthy()["raft"]["voters"], 3);
    }
}
