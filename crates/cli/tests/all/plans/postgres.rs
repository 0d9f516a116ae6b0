//! A plan with a PostgreSQL cluster, a file set and an image.

use super::{PlanFile, common, open_dir, states};
use crate::common::cluster::{Cluster, data, query, witness};
use std::{fs, net::TcpStream};

const RESTORES: [&str; 2] = [
    "do = 'restore-files'\nfiles = 'uploads'\ntarget = 'uploads'",
    "do = 'restore-image'\nimage = 'vm'\ntarget = 'vm.raw'",
];
const UNSAFE: &str = "do = 'command'\nrun = 'touch dns'";
const QUERY: &str = "do = 'wait-query'\nuser = 'postgres'\nquery = 'select count(*) from w'";

/// Checks and tests a plan. Also returns the path of the disk that it restores.
fn rehearsed() -> (Cluster, PlanFile, String) {
    let cluster = Cluster::start(vec![data("m1"), data("m2"), witness("w1")], &[]);
    let (repository, source) = (open_dir(&cluster, "repository"), open_dir(&cluster, "source"));
    let disk = format!("{source}/disk");
    fs::write(&disk, vec![7; 1 << 20]).unwrap();
    let writes = format!(
        "name = '<b>write</b>'\ndo = 'command'\nsafe_in_test = true\nrun = '''\n\
         cmp \"$SEMPRE_FILES_UPLOADS{disk}\" \"$SEMPRE_IMAGE_VM\"\n\
         psql -XU postgres -c 'insert into w values (2)'\n'''"
    );
    let two_rows = format!("{QUERY}\nexpect = '2'");
    let routed = &cluster.member("m1");
    let port = format!("do = 'wait-port'\naddress = '{}:{}'", routed.address, routed.port + 1);
    let steps = ["do = 'switchover'", RESTORES[0], RESTORES[1], UNSAFE, &port, &writes, &two_rows];
    let plan = PlanFile::new(&cluster.member("m2").config, &steps);

    // Missing backups stop the plan before its first step.
    let line = |line: &str| cluster.ok(&Vec::from_iter(line.split(' ')));
    line(&format!("backup init main --dir {repository}"));
    plan.fails("check", 2, &["step 2: main has no snapshot", "step 3:", "no backup of image"]);
    plan.fails("run", 2, &["SEMPRE-0095"]);
    let generation = cluster.primary_is("m1")["generation"].clone();
    line(&format!("backup files add uploads --member m1 --path {source}"));
    line(&format!("backup images add vm --member m1 --path {disk}"));
    for what in ["", " --files uploads", " --images vm"] {
        line(&format!("backup run{what}"));
    }
    fs::write(plan.at("vm.raw"), "precious").unwrap();
    plan.fails("run", 2, &["vm.raw already exists"]);
    fs::remove_file(plan.at("vm.raw")).unwrap();
    assert_eq!(plan.ok("check")["warnings"], serde_json::json!([]));

    // A test changes only its copies.
    let direct = cluster.member("m1").direct();
    query(&direct, "insert into w values (1)").unwrap();
    cluster.until_wal_archived();
    let report = plan.ok("test");
    assert_eq!(states(&report), "passed passed passed skipped passed passed passed");
    assert_eq!(report["steps"][0]["rpo_ms"], 0);
    assert_eq!(report["rpo_ms"], report["steps"][1]["rpo_ms"]);
    assert!(report["steps"][4]["detail"].as_str().unwrap().starts_with("127.0.0.1:"), "{report}");
    assert_eq!(query(&direct, "select count(*) from w").unwrap().trim(), "1");
    assert_eq!(cluster.until_healthy()["generation"], generation);
    assert!(["dns", "uploads", "vm.raw"].iter().all(|name| !plan.at(name).exists()));
    assert!(plan.has_no_copies() && common::processes_below(plan.dir.path()).is_empty());

    (cluster, plan, disk)
}

#[test]
fn plan_is_resumed_reported_and_fails_over() {
    let (mut cluster, plan, disk) = rehearsed();
    let generation = cluster.primary_is("m1")["generation"].clone();
    let two_rows = format!("{QUERY}\nexpect = '2'");

    // A run that is killed during its switchover does not switch back when it is resumed.
    let mut run = plan.spawn("run");
    common::until("the switchover is requested", || {
        let text = cluster.get("m1", "/v1/status");
        (!text.contains("\"switchover\":null") || text.contains("\"primary\":\"m2\"")).then_some(())
    });
    run.kill().unwrap();
    run.wait().unwrap();
    eprintln!("killed at: {}", states(&plan.ok("report")));
    let report = plan.ok("run --resume");
    assert_eq!(
        (report["state"].as_str(), &report["steps"][0]["rpo_ms"]),
        (Some("passed"), &0.into())
    );
    assert_eq!(cluster.primary_is("m2")["generation"], generation.as_u64().unwrap() + 1);
    assert_eq!(fs::read(plan.at("vm.raw")).unwrap(), fs::read(&disk).unwrap());
    assert!(plan.at("dns").exists() && plan.at("uploads").join(&disk[1..]).exists());
    cluster.has_rows(&[1, 2]);

    // Every member has the reports, also after a restart.
    cluster.kill_agent("w1");
    cluster.run("w1");
    cluster.until("w1 listens", |cluster| TcpStream::connect(cluster.member("w1").rest()).ok());
    cluster.until_healthy();
    assert!(cluster.get("w1", "/v1/plans").contains(report["id"].as_str().unwrap()));
    let page = cluster.get("w1", "/ui/plans");
    assert!(page.contains("6 of 7 steps passed, 1 skipped") && page.contains("7 of 7"), "{page}");
    assert!(page.contains("&lt;b&gt;write") && !page.contains("insert into"), "{page}");

    // A failover step reaches its goal after the loss of the primary.
    cluster.kill_members(&["m2"]);
    let plan = PlanFile::new(&cluster.member("m1").config, &["do = 'failover'\nto = 'm3'"]);
    plan.fails("run", 2, &["`m3` is unknown"]);
    plan.write(&["do = 'failover'\nto = 'm1'", "do = 'wait-port'", &two_rows]);
    assert_eq!(states(&plan.ok("run")), "passed passed passed");
    cluster.primary_is("m1");

    // The copy of a killed test stops, and the next test removes the rest.
    let blocks = "do = 'command'\nsafe_in_test = true\nrun = 'touch began; sleep 600'";
    plan.write(&["do = 'switchover'", blocks]);
    let mut test = plan.spawn("test");
    plan.until_exists("began");
    test.kill().unwrap();
    test.wait().unwrap();
    plan.until_no_process_is_left();
    plan.write(&[QUERY, "do = 'command'\nsafe_in_test = true\nrun = '! psql -l'"]);
    assert_eq!(states(&plan.ok("test")), "skipped passed");
    assert!(plan.has_no_copies());
}

#[test]
fn check_warns_of_a_user_who_cannot_log_in() {
    let cluster = Cluster::start(vec![data("m1")], &["durability=async"]);
    let plan =
        PlanFile::new(&cluster.member("m1").config, &[&QUERY.replace("postgres", "monitor")]);
    let warnings = plan.ok("check")["warnings"].to_string();
    assert!(warnings.contains("could not log in") && warnings.contains("monitor"), "{warnings}");
    cluster.sql("m1", "create role monitor login");
    assert_eq!(plan.ok("check")["warnings"], serde_json::json!([]));
}

mod smoke {
    use super::*;

    #[test]
    fn plan_is_checked_rehearsed_and_run() {
        let (cluster, plan, disk) = rehearsed();
        assert_eq!(plan.ok("run")["state"], "passed");
        cluster.primary_is("m2");
        assert_eq!(fs::read(plan.at("vm.raw")).unwrap(), fs::read(&disk).unwrap());
        cluster.has_rows(&[1, 2]);
    }
}
