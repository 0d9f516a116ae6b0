//! Plans with two sites.

use crate::{
    common::cluster::{Cluster, data},
    plans::{PlanFile, states, until_archived},
};
use std::fs;

#[test]
fn site_failover_is_rehearsed_and_run() {
    let mut east = Cluster::start(vec![data("a1")], &["durability=async"]);
    let west = east.standby_site(vec![data("b1")], &["durability=async"]);
    east.add_repository();
    east.ok(&["backup", "run"]);
    east.sql("a1", "insert into w values (1)");
    until_archived(&east);

    let count = "do = 'wait-query'\nuser = 'postgres'\nquery = 'select count(*) = 1 from w'";
    let plan = PlanFile::new(&west.member("b1").config, &["do = 'site-failover'", count]);
    plan.fails("test", 2, &["step 1: it cannot be tested"]);
    fs::write(plan.at("key.json"), east.ok(&["--json", "backup", "key"])).unwrap();
    let failover = ["do = 'site-failover'\nrepository_file = 'key.json'", count];
    plan.write(&failover);
    let report = plan.ok("test");
    assert!(states(&report) == "passed passed" && report["rpo_ms"].is_u64(), "{report}");
    assert_eq!(west.until_following()["site"]["epoch"], 1);

    plan.write(&["do = 'site-switchover'\nto = 'north'"]);
    plan.fails("run", 2, &["`north` is unknown"]);
    for (step, standby) in [("", &east), ("to = 'test'", &west)] {
        plan.write(&[&format!("do = 'site-switchover'\n{step}")]);
        assert_eq!(plan.ok("run")["rpo_ms"], 0);
        standby.until("the sites can switch again", |site| {
            let status = site.status()?;
            let is_ready = status["site"]["not_ready"].is_null();
            (is_ready && status["phase"] == "following").then_some(())
        });
    }

    // The failover is refused while the primary site works, and the run resumes without it.
    plan.write(&failover);
    plan.fails("run", 1, &["SEMPRE-0096", "SEMPRE-0013"]);
    east.kill_site();
    let report = plan.ok("run");
    eprintln!("{report}");
    assert!(states(&report) == "passed passed" && report["rpo_ms"].is_u64(), "{report}");
    assert_eq!(west.site_status().unwrap()["role"], "primary");
    assert!(plan.ok("run")["steps"][0]["detail"].as_str().unwrap().contains("already"));
}
