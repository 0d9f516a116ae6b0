//! Two data members with a witness, and members that change their address.

use crate::common::{
    cluster::{Cluster, data, query, witness},
    writer::Writer,
};

#[test]
fn members_can_change_address() {
    let mut cluster = Cluster::start(vec![data("m1"), data("m2"), witness("w1")], &[]);
    let writer = Writer::start(&cluster.member("w1").read_write(), 0);
    for (mover, other) in [("m2", "m1"), ("m1", "m2"), ("w1", "m2")] {
        let before = cluster.member(mover).address.clone();
        cluster.stop(mover);
        cluster.relocate(mover);
        cluster.run(mover);
        let address = cluster.member(mover).address.clone();
        assert_ne!(address, before);
        let status = cluster.until("its new address is known, and all is well", |cluster| {
            let status = cluster.status_at(other)?;
            let members = status["members"].as_array()?;
            let moved = members.iter().find(|m| m["name"] == mover)?["paths"][0]["host"] == address;
            (moved && crate::common::has_no_warnings(&status)).then_some(status)
        });
        if mover == "w1" {
            break;
        }
        writer.goes_on();
        // Replication uses the new address.
        let primary = status["primary"].as_str().unwrap();
        let standby = if primary == "m1" { "m2" } else { "m1" };
        let sql = "select sender_host || ':' || sender_port from pg_stat_wal_receiver";
        let sender = cluster.sql(standby, sql);
        let upstream = cluster.member(primary);
        assert_eq!(sender, format!("{}:{}", upstream.address, upstream.port));
        // Routing uses the new address.
        let sql = "show port";
        let led = query(&cluster.member(other).read_write(), sql).unwrap();
        assert_eq!(led, upstream.port.to_string());
        let led = query(&cluster.member(other).read_only(), sql).unwrap();
        assert_eq!(led, cluster.member(standby).port.to_string());
    }
    let acknowledged = writer.stop();
    cluster.until_healthy();
    cluster.has_rows(&acknowledged);

    // Only the agents restart. A database moves to the new address at its own restart, which the
    // status requests. A primary restarts by itself if its lease ends before the agent is back.
    for name in ["m1", "m2"] {
        let started =
            |cluster: &Cluster| cluster.try_sql(name, "select pg_postmaster_start_time()");
        let (before, was_primary) =
            (started(&cluster).unwrap(), cluster.status().unwrap()["primary"] == name);
        cluster.kill_agent(name);
        cluster.readdress(name);
        cluster.run(name);
        let address = cluster.member(name).address.clone();
        // The member has no majority until its new address is committed.
        cluster.until("the address is known and a restart is asked for", |cluster| {
            let status = cluster.status()?;
            let member = status["members"].as_array()?.iter().find(|m| m["name"] == name)?;
            let known = member["paths"][0]["host"] == address && status["raft"]["quorum"] == true;
            let asked = status["oddities"].to_string().contains("listen_addresses");
            let has_restarted = was_primary && started(cluster).is_ok_and(|at| at != before);
            (known && (asked || has_restarted) && status["writable"] == true).then_some(())
        });
        cluster.ok(&["restart", name]);
        cluster.until_healthy();
        let direct = cluster.member(name).direct();
        assert_eq!(query(&direct, "select 1").unwrap(), "1");
    }

    // A standby at a new address can be promoted.
    cluster.switchover(&[]);
    let writer = Writer::start(&cluster.member("w1").read_write(), 1_000_000);
    cluster.until_healthy();
    cluster.has_rows(&writer.stop());
}

/// The leader calls the old address, so the member cannot learn from it who leads.
#[test]
fn member_that_missed_an_election_or_lost_its_state_can_change_address() {
    let mut cluster = Cluster::start(vec![data("m1"), data("m2"), witness("w1")], &[]);
    let leader_at = |cluster: &Cluster, name: &str| {
        Some(cluster.status_at(name)?["raft"]["leader"].as_str()?.to_owned())
    };
    let until_moved = |cluster: &Cluster, name: &str| {
        cluster.until("the member has received its new address", |cluster| {
            let status = cluster.status_at(name)?;
            let member = status["members"].as_array()?.iter().find(|m| m["name"] == name)?;
            let moved = member["paths"][0]["host"] == cluster.member(name).address;
            (status["answered_by"] == name && moved).then_some(())
        });
        cluster.until_healthy();
    };

    let mover = cluster.until("there is a leader", |cluster| leader_at(cluster, "m1"));
    let other = if mover == "w1" { "m2" } else { "w1" };
    cluster.stop(&mover);
    cluster.until("another member leads", |cluster| {
        leader_at(cluster, other).filter(|leader| *leader != mover)
    });
    // The member's log lacks the new leader's entry, so it wins no election. There is no leader
    // until it has forgotten the last one.
    cluster.stop(other);
    cluster.relocate(&mover);
    cluster.run(&mover);
    cluster.until_logged(&mover, "waiting for the other members");
    cluster.run(other);
    until_moved(&cluster, &mover);

    cluster.stop("w1");
    std::fs::write(cluster.member("w1").dir.join("record/record.redb"), [0xff; 8192]).unwrap();
    cluster.relocate("w1");
    cluster.run("w1");
    until_moved(&cluster, "w1");
}

mod smoke {
    use super::*;

    #[test]
    fn two_databases_and_a_witness_survive_the_loss_of_either() {
        let mut cluster = Cluster::start(vec![data("m1"), data("m2"), witness("w1")], &[]);
        assert_eq!(cluster.until_healthy()["members"][2]["role"], "witness");
        assert!(!cluster.data_dir("w1").exists(), "a witness has no database");
        let writer = Writer::start(&cluster.member("w1").read_write(), 0);

        // Lose the standby. Writes continue, and the status reports the reduced redundancy.
        cluster.kill_members(&["m2"]);
        writer.goes_on();
        let status = cluster.until_field("/sync/record/k", 0);
        assert_eq!((&status["primary"], &status["writable"]), (&"m1".into(), &true.into()));
        cluster.until_condition(sempre_model::Condition::NoSynchronousStandby, "instead of 1");
        writer.goes_on();
        cluster.run("m2");
        cluster.until_healthy();

        // Lose the primary.
        cluster.kill_members(&["m1"]);
        cluster.primary_is("m2");
        writer.goes_on();
        cluster.run("m1");
        cluster.until_healthy();
        cluster.has_rows(&writer.stop());
    }
}
