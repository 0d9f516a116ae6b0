//! Zones (failure domains): the sync set, the place of the primary, and routing.

use crate::common::{
    base_port,
    cluster::{Cluster, data, dsn, query},
    run,
    writer::Writer,
    zones,
};
use serde_json::{Value, json};

/// Waits until the cluster is healthy and the sync set has a member outside the primary's zone.
fn spanned(cluster: &Cluster) -> Value {
    cluster.until("the set lies in two zones", |cluster| {
        Some(cluster.until_healthy()).filter(spans_zones)
    })
}

/// Whether the sync set has a member outside the primary's zone.
fn spans_zones(status: &Value) -> bool {
    let members = status["members"].as_array().unwrap();
    let zone = |name: &Value| &members.iter().find(|m| m["name"] == *name).unwrap()["zone"];
    let home = zone(&status["primary"]);
    let relied = status["sync"]["record"]["members"].as_array().unwrap();
    relied.iter().any(|member| zone(member) != home)
}

#[test]
fn commits_never_wait_for_the_primarys_own_zone_alone() {
    // With one synchronous standby, the order of names alone would select m2.
    let cluster = Cluster::start(
        vec![
            data("m1").zone("east"),
            data("m2").zone("east"),
            data("m3").zone("west"),
            data("m4").zone("west"),
        ],
        &["sync_spares=0"],
    );
    spanned(&cluster);
    let writer = Writer::start(&cluster.member("m2").read_write(), 0);

    // Switch over to the other zone, and within it.
    for to in ["m3", "m4", "m2"] {
        cluster.switchover(&["--to", to]);
        writer.goes_on();
        assert_eq!(spanned(&cluster)["primary"], to);
    }

    // A sync set of two also spans both zones.
    cluster.ok(&["config", "set", "sync_spares=1"]);
    cluster.until("the set has two members", |cluster| {
        let relied = spanned(cluster)["sync"]["record"]["members"].as_array()?.len();
        (relied == 2).then_some(())
    });
    cluster.has_rows(&writer.stop());
}

/// The port of the database that a connection to `address` reaches.
fn reached(address: &str) -> Option<u16> {
    query(address, "show port").ok()?.parse().ok()
}

/// Checks the routing of readers. Returns a cluster whose commits wait for the other zone.
fn with_commits_across_zones() -> Cluster {
    let cluster = Cluster::start(zones::members(), &[]);
    let log = cluster.member("m3").log();
    assert!(log.contains("Clone { from: m1"), "{log}");

    for (settings, hint) in [
        ("preferred_zone=east", "did you mean `East`?"),
        ("preferred_zone=wset", "SEMPRE-0085"),
        ("preferred_zone=moon", "the zones are East, west"),
        ("preferred_member=db9", "there is no member `db9`"),
        ("preferred_zone=west preferred_member=m1", "is not in preferred_zone"),
        ("prefered_zone=west", "did you mean `preferred_zone`?"),
        ("failback_after_ms=5s", "requires preferred_zone or preferred_member"),
    ] {
        let arguments: Vec<_> = ["config", "set"].into_iter().chain(settings.split(' ')).collect();
        let (code, _, message) = cluster.at("m1", &arguments);
        assert!(code == 2 && message.contains(hint), "{settings}: exit {code}, {message}");
    }
    assert!(cluster.events().iter().all(|event| event["text"] != "policy changed"));
    assert_eq!(run(&["route", "run", "--members", "127.0.0.1:1", "--zone", ""]).0, 2);

    // Readers reach the standby in the zone of their router.
    let port = base_port();
    let _router = cluster.start_router(port, &["--zone", "west"]);
    let beside = dsn(&cluster.member("m1").address, port + 1);
    let own = |name| cluster.member(name).read_only();
    for (address, standby) in [(own("m1"), "m3"), (own("m2"), "m2"), (beside, "m2")] {
        let expected = Some(cluster.member(standby).port);
        cluster.until("the standby serves", |_| (reached(&address) == expected).then_some(()));
        assert_eq!([(); 4].map(|()| reached(&address)), [expected; 4]);
    }

    cluster.ok(&["config", "set", "sync_across_zones=on"]);
    let status = cluster.until("commits wait only for the other zone", |cluster| {
        Some(cluster.until_healthy()).filter(|s| s["sync"]["record"]["members"] == json!(["m2"]))
    });
    assert_eq!(status["survives"]["any_zone"], false, "{status}");
    cluster
}

#[test]
fn primary_stays_in_its_zone_and_fails_back() {
    // A failover stays in the zone, although that standby is not in the sync set.
    let mut cluster = with_commits_across_zones();
    let writer = Writer::start(&cluster.member("m2").read_write(), 0);
    writer.goes_on();
    let mut rows = writer.stop();
    let writer = zones::fails_over_and_back(&mut cluster, |cluster| {
        Writer::start(&cluster.member("m2").read_write(), 1_000_000)
    });

    // A switchover stays in the zone too, and the next failback waits twice as long.
    cluster.switchover(&[]);
    cluster.primary_is("m1");
    let history = cluster.json(&["history"]);
    assert_eq!(history["history"].as_array().unwrap().iter().nth_back(1).unwrap()["primary"], "m3");
    let events = cluster.events();
    let failbacks: Vec<_> = events.iter().filter(|event| event["rule"] == "failback").collect();
    assert_eq!(failbacks.len(), 2, "{failbacks:?}");
    assert!(failbacks[1]["text"].as_str().unwrap().ends_with("healthy for 2000 ms"));
    writer.goes_on();
    rows.extend(writer.stop());
    cluster.has_rows(&rows);
}

mod smoke {
    #[test]
    fn readers_stay_in_their_zone_and_commits_wait_for_another() {
        super::with_commits_across_zones();
    }
}
