//! Site failovers, and the return of the old site.

use crate::{
    common::{
        cluster::{Cluster, data, dsn, query, witness},
        site::SiteRouter,
        told,
        writer::Writer,
    },
    sites::{two_sites, until_equal},
};
use std::process::Stdio;

#[test]
fn old_site_saves_its_diverged_log_and_becomes_the_standby() {
    let (mut east, mut west) = two_sites();
    let refusal = west.refused(&["site", "failover", "--yes"], "SEMPRE-0013");
    assert!(refusal.contains("reachable and writable") || refusal.contains("still replicates"));
    east.refused(&["site", "failover", "--yes"], "SEMPRE-0022");
    let router = SiteRouter::start(&[&east, &west], &[]);
    let routed = dsn("127.0.0.1", router.port);
    let replicated = Writer::start(&routed, 0).stop();
    until_equal(&east, &west);

    // The standby site misses a commit, and starts again when the primary site is gone.
    west.kill_site();
    east.sql("a1", "insert into w values (-1)");
    east.until("the primary site shows the lag", |east| {
        let site = east.site_status()?;
        (site["lag_bytes"].as_u64()? > 0 && site["other"]["reachable"] == false).then_some(())
    });
    east.refused(&["site", "switchover", "--yes"], "is unreachable");
    east.kill_site();
    west.run_site();
    west.until("the standbys run", |west| {
        let status = west.status()?;
        let members = status["members"].as_array()?;
        (members.iter().filter(|m| m["role"] == "standby").count() == 2).then_some(())
    });
    assert_eq!(west.site_status().unwrap()["lag_seconds"], serde_json::Value::Null);

    // Of two operators, one succeeds.
    let failover = |name| west.at(name, &["site", "failover", "--yes"]);
    let mut outcomes = std::thread::scope(|scope| {
        ["b1", "b2"].map(|name| scope.spawn(move || failover(name))).map(|run| run.join().unwrap())
    });
    outcomes.sort();
    assert_eq!((outcomes[0].0, outcomes[1].0), (0, 3), "{outcomes:?}");
    assert!(outcomes[0].2.contains("has everything up to"), "{outcomes:?}");
    assert_eq!(west.site_status().unwrap()["epoch"], 2);
    assert_eq!(west.last_change()["cause"], "site_failover");
    west.has_rows(&replicated);
    let writer = Writer::start(&routed, 1_000_000);

    east.run_site();
    east.until("the old site follows", |east| {
        east.refuses_write("a1", "insert into w values (-2)");
        (east.status()?["phase"] == "following").then_some(())
    });
    east.until_following();
    let saved = |event: &serde_json::Value| event["text"].as_str().unwrap().contains("saved in");
    assert!(east.events().iter().any(saved), "{:?}", east.events());
    east.until_sql("a1", "select count(*) from w where id < 0", "0");

    west.until_healthy();
    assert_eq!(west.site(&["switchover", "--yes"])["epoch"], 3);
    writer.goes_on();
    east.has_rows(&[replicated, writer.stop()].concat());
    west.until_following();
    until_equal(&east, &west);
}

#[test]
fn only_database_of_an_old_site_takes_over_before_it_has_rejoined() {
    let mut east = Cluster::start(vec![data("a1")], &["durability=async"]);
    let mut west =
        east.standby_site(vec![data("b1"), witness("w1"), witness("w2")], &["durability=async"]);
    let rows = Writer::start(&east.member("a1").read_write(), 0).stop();
    east.kill_site();
    west.site(&["failover", "--yes"]);
    west.primary_is("b1");

    // The witnesses tell the old site of the new epoch, but it finds no primary to follow.
    west.kill_members(&["b1"]);
    east.run_site();
    east.until("the old site yields", |east| (east.site_status()?["epoch"] == 2).then_some(()));
    west.kill_members(&["w1", "w2"]);
    east.until_field("/members/0/role", "standby");
    assert_eq!(east.site(&["failover", "--yes"])["epoch"], 3);
    east.primary_is("a1");
    east.has_rows(&rows);
}

#[test]
fn site_takes_over_after_the_reinitialization_of_its_only_member_is_cancelled() {
    let mut east = Cluster::start(vec![data("a1")], &["durability=async"]);
    let west = east.standby_site(vec![data("b1")], &[]);
    east.sql("a1", "insert into w values (1)");
    until_equal(&east, &west);
    east.kill_site();
    west.until_field("/site/other/reachable", false);
    let mut reinit = west.member("b1").command();
    let reinit =
        reinit.args(["reinit", "b1", "--yes", "--wait"]).stderr(Stdio::piped()).spawn().unwrap();
    west.operation("reinit");
    west.refused(&["site", "failover", "--yes"], "reinitialization");
    assert!(
        west.status().unwrap()["oddities"].to_string().contains("sempre operations --cancel 1")
    );
    west.ok(&["operations", "--cancel", "1", "--yes"]);
    west.site(&["failover", "--yes"]);
    assert_eq!(query(&west.member("b1").read_write(), "select id from w").unwrap(), "1");
    let (code, _, error) = told(reinit.wait_with_output().unwrap());
    assert!(code == 3 && error.contains("reinitialization of b1 was cancelled"), "{error}");
}
