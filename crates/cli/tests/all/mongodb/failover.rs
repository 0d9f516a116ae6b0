//! Formation, routing and failover.

use crate::{
    common::{
        cluster::{Cluster, data, signal, witness},
        demo::Demo,
        told,
    },
    mongodb::rig::{self, Load, READ_ONLY, READ_WRITE, eval, on, server, uri},
};
use nix::sys::signal::Signal;
use sempre_model::Condition;
use serde_json::json;
use std::{fs, process::Command};

/// Waits until the history has the change of primary, and checks its cause.
fn replaced(cluster: &Cluster, old: &str, cause: &str) {
    cluster.until_successor(old);
    let change = cluster.last_change();
    assert_eq!((&change["from"], &change["cause"]), (&json!(old), &json!(cause)), "{change}");
    cluster.until_healthy();
    rig::until_loads_progress(&uri(cluster, "m1", READ_WRITE));
}

#[test]
#[ignore = "needs MongoDB"]
fn clients_see_no_error_in_a_switchover_a_crash_a_hang_and_a_restart() {
    let mut cluster = rig::start(rig::three());
    // A hung server is restarted after four times this.
    cluster.ok(&["config", "set", "hang_ms=5s"]);
    set_is_secure_and_routed(&cluster);
    let load = Load::start(&(uri(&cluster, "m2", READ_WRITE) + &rig::tls(&cluster)));
    cluster.switchover(&["--to", "m3"]);
    assert_eq!(cluster.until_primary(), "m3");
    replaced(&cluster, "m1", "switchover");
    for (fault, cause) in
        [(Signal::SIGKILL, "database_crashed"), (Signal::SIGSTOP, "database_hung")]
    {
        let old = cluster.until_primary();
        signal(server(&cluster, &old), fault);
        replaced(&cluster, &old, cause);
    }
    let old = cluster.until_primary();
    cluster.ok(&["restart", &old]);
    replaced(&cluster, &old, "switchover");
    load.finish();
    set_elects_without_agents(&mut cluster);
}

fn set_is_secure_and_routed(cluster: &Cluster) {
    let anonymous = format!("mongodb://{}/?directConnection=true", rig::host(cluster, "m1"));
    rig::fails(&anonymous, "app.rows.find_one()", "authentication");
    let mode = on(cluster, "m2", "admin.command('getParameter', tlsMode=1)['tlsMode']");
    assert_eq!(mode, "preferTLS");
    let defaults = on(cluster, "m1", "admin.command('getDefaultRWConcern')");
    assert_eq!(defaults["defaultWriteConcern"]["w"], "majority");
    let hello = |offset| eval(&uri(cluster, "m3", offset), "admin.command('hello')").unwrap();
    assert_eq!(hello(READ_WRITE)["me"], rig::host(cluster, "m1"));
    assert_eq!(hello(READ_ONLY)["secondary"], true);
    for (name, path, code) in [
        ("m1", "/primary", "200"),
        ("m1", "/replica", "503"),
        ("m2", "/primary", "503"),
        ("m2", "/replica", "200"),
        ("m2", "/readiness", "200"),
    ] {
        assert_eq!(&cluster.get(name, path)[9..12], code, "{path} on {name}");
    }
    assert!(cluster.get("m1", "/metrics").contains("sempre_replay_delay_seconds{"));
    let status = cluster.status().unwrap();
    assert!(status["members"][1]["database"]["lag_ms"].is_u64(), "{status}");
    assert!(
        status["lease"].is_null() && status["members"][1]["database"]["replay_lag_bytes"].is_null()
    );
}

fn set_elects_without_agents(cluster: &mut Cluster) {
    let (old, generation) = (cluster.until_primary(), cluster.last_change()["generation"].clone());
    let hosts = ["m1", "m2", "m3"].map(|name| rig::host(cluster, name)).join(",");
    let set = format!("mongodb://sempre:{}@{hosts}/?replicaSet=test", rig::password(cluster));
    for name in ["m1", "m2", "m3"] {
        cluster.stop_agent(name);
    }
    assert_eq!(
        eval(&set, "admin.command('replSetGetStatus')['term']").unwrap().to_string(),
        generation.to_string()
    );
    signal(server(cluster, &old), Signal::SIGKILL);
    eval(&set, "app.rows.insert_one({'_id': 'alone'}).acknowledged").unwrap();
    for name in ["m1", "m2", "m3"] {
        cluster.run(name);
    }
    cluster.until_successor(&old);
    cluster.until_healthy();
    rig::until_on(cluster, &old, "app.rows.count_documents({'_id': 'alone'})", 1);
}

#[test]
#[ignore = "needs MongoDB"]
fn demo_serves_nodejs_mongosh_and_mongodump_through_a_switchover_and_a_crash() {
    let demo = Demo::start("demo", &["--engine", "mongodb"]);
    let uri = demo.text("read_write");
    let run = |arguments: &[&str]| demo.sempre(arguments);
    let healthy = |after: u64| {
        crate::common::until("the demo is healthy", || {
            let status: serde_json::Value =
                serde_json::from_str(&run(&["status", "--json"]).1).ok()?;
            let is_new = status["generation"].as_u64()? > after;
            (is_new && crate::common::has_no_warnings(&status)).then_some(status)
        })
    };
    let home = tempfile::tempdir().unwrap();
    let modules = rig::variable("SEMPRE_MONGODB_NODE").join("node_modules");
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/all/mongodb/client.cjs");
    let mut node = Command::new("node");
    node.env("NODE_PATH", &modules).args([script, uri]);
    // mongosh reports its use and looks for updates, unless its settings forbid that.
    let settings = home.path().join(".mongodb/mongosh");
    fs::create_dir_all(&settings).unwrap();
    fs::write(settings.join("config"), r#"{"enableTelemetry": false, "updateURL": ""}"#).unwrap();
    let mut shell = Command::new(modules.join(".bin/mongosh"));
    shell.env("HOME", home.path()).args(["--quiet", uri, "--file", script]);
    let mut status = healthy(0);
    demo.console_shows("", "Accepting writes on m1");
    let loads = [node, shell].map(Load::of);
    for is_crash in [false, true] {
        let members = status["members"].as_array().unwrap();
        let old = members.iter().find(|member| member["name"] == status["primary"]).unwrap();
        match old["database"]["pid"].as_i64().filter(|_| is_crash) {
            Some(pid) => signal(nix::unistd::Pid::from_raw(pid as i32), Signal::SIGKILL),
            None => assert_eq!(run(&["switchover", "--yes"]).0, 0),
        }
        // A dump that begins during the change is held like any other client.
        let mut dump = Command::new(rig::program("mongodump"));
        dump.arg(format!("--uri={}&authSource=demo", uri.replace("/demo?", "/app?")));
        let (code, _, err) = told(dump.arg("--out").arg(home.path()).output().unwrap());
        assert!(code == 0 && err.contains("(2 documents)"), "{err}");
        status = healthy(status["generation"].as_u64().unwrap());
        rig::until_loads_progress(uri);
    }
    loads.into_iter().for_each(Load::finish);
    assert_eq!(eval(demo.text("read_only"), "admin.command('hello')['secondary']").unwrap(), true);
}

#[test]
#[ignore = "needs MongoDB"]
fn secondary_that_fails_with_unapplied_writes_loses_its_vote() {
    let own = json!({"setParameter": {"enableTestCommands": 1}});
    let mut cluster = rig::start_with(vec![data("m1"), data("m2"), witness("w")], &own);
    rig::until_electable(&cluster);
    on(
        &cluster,
        "m2",
        "admin.command('configureFailPoint', 'pauseBatchApplicationBeforeCompletion', mode='alwaysOn')['ok']",
    );
    let write = "[app.rows.insert_one({}).acknowledged for _ in range(5)]";
    on(&cluster, "m1", write);
    cluster.kill_members(&["m2"]);
    assert!(cluster.until_event("now has no vote").contains("forced"));
    on(&cluster, "m1", write);

    cluster.kill_members(&["m1"]);
    cluster.run("m2");
    assert_eq!(
        cluster.until_condition(Condition::NotElectable, "bring back the last primary")["writable"],
        false
    );
    cluster.run("m1");
    cluster.until_healthy();
    cluster.switchover(&["--to", "m2"]);
    on(&cluster, "m2", write);
    assert_eq!(on(&cluster, "m2", "app.rows.count_documents({})"), 15);
}

#[test]
#[ignore = "needs MongoDB"]
fn with_a_witness_majority_writes_outlive_the_secondary_unless_strict() {
    let mut cluster = rig::start(vec![data("m1"), data("m2"), witness("w")]);
    let states = "sorted(m['stateStr'] for m in admin.command('replSetGetStatus')['members'])";
    rig::until_on(&cluster, "m1", states, json!(["ARBITER", "PRIMARY", "SECONDARY"]));
    cluster.until("the status says that writes do not outlive the primary", |cluster| {
        let fatal = cluster.status()?["survives"]["not_survived"][0].take();
        (fatal["name"] == "m1" && fatal["why"].as_str()?.contains("writes would wait"))
            .then_some(())
    });
    let load = Load::start(&uri(&cluster, "m1", READ_WRITE));
    cluster.kill_members(&["m2"]);
    cluster.until_condition(Condition::NoSynchronousStandby, "commits wait for 0 standbys");
    cluster.until_event("priority 0: its vote is about to be removed");
    on(&cluster, "m1", "app.rows.insert_one({'_id': 'without m2'}).acknowledged");
    cluster.run("m2");
    cluster.until_healthy();
    load.finish();

    cluster.ok(&["config", "set", "strict=true"]);
    cluster.kill_members(&["m2"]);
    assert_eq!(cluster.until_warning("strict=false")["writable"], false);
    let write = "app.rows.with_options(write_concern=pymongo.WriteConcern('majority', 4000)).insert_one({})";
    rig::fails(&uri(&cluster, "m1", 0), write, "WTimeoutError");
    cluster.run("m2");
    cluster.until_healthy();

    // The arbiter elects the secondary, which has no member to replicate to.
    cluster.ok(&["config", "set", "strict=false"]);
    cluster.kill_members(&["m1"]);
    let status = cluster.until_condition(
        Condition::MajorityWritesBlocked,
        "before the new primary has replicated a write",
    );
    assert_eq!((&status["primary"], &status["writable"]), (&json!("m2"), &json!(false)));
    cluster.kill_members(&["m2", "w"]);
    cluster.ok_at("m2", &["recover", "--yes"]);
    cluster.run("m2");
    cluster.primary_is("m2");
    assert_eq!(cluster.last_change()["cause"], "recover");
    on(&cluster, "m2", "app.rows.insert_one({}).acknowledged");
    assert_eq!(on(&cluster, "m2", "app.rows.count_documents({'_id': 'without m2'})"), 1);
}
