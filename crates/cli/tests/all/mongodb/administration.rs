//! Parameters, tags, removal, and commands that an administrator runs behind sempre's back.

use crate::{
    common::cluster::{Cluster, data},
    mongodb::rig::{self, READ_WRITE, eval, on, until_on, uri},
};
use sempre_model::Condition;
use serde_json::json;
use std::{io::Write, net::TcpStream};

const RIGHTS: &str = "{m['host']: [m['votes'], m['priority'] > 0] \
    for m in admin.command('replSetGetConfig')['config']['members']}";

#[test]
#[ignore = "needs MongoDB"]
fn manual_changes_are_healed_or_reported() {
    let never = data("m3").tags("never_primary = true");
    let cluster = rig::start(vec![data("m1"), data("m2"), never]);
    let [m1, m2, m3] = ["m1", "m2", "m3"].map(|name| rig::host(&cluster, name));
    assert_eq!(
        on(&cluster, "m1", RIGHTS),
        json!({ &m1: [1, true], &m2: [1, true], &m3: [1, false] })
    );
    on(&cluster, "m1", "app.rows.insert_one({'_id': 'kept'}).acknowledged");
    cluster.refused(&["site", "token"], "one replica set spans its sites");
    settings_are_repaired(&cluster);
    manual_step_down_and_shutdown_are_followed(&cluster);
    index_build_outlives_a_switchover(&cluster);

    cluster.ok(&["remove", "m3", "--yes"]);
    until_on(&cluster, "m1", RIGHTS, json!({ &m1: [1, true], &m2: [1, true] }));
    let routed = uri(&cluster, "m1", READ_WRITE);
    assert_eq!(eval(&routed, "app.rows.count_documents({'_id': 'kept'})").unwrap(), 1);
}

#[test]
#[ignore = "needs MongoDB"]
fn member_parameters_override_the_cluster() {
    let mut cluster = rig::start(vec![data("m1"), data("m2")]);
    let value = "admin.command('getParameter', cursorTimeoutMillis=1)['cursorTimeoutMillis']";
    let mut reload = |lines: &str| {
        cluster.member_mut("m2").spec.route = format!("[parameters]\n{lines}");
        cluster.rewrite_config("m2");
        cluster.at("m2", &["reload"]).2
    };
    assert!(reload("net.port = 1").contains("sempre manages"));
    assert_eq!(reload("setParameter.cursorTimeoutMillis = 123000"), "");
    until_on(&cluster, "m2", value, 123_000);
    assert_eq!(on(&cluster, "m1", value), 600_000);
}

fn settings_are_repaired(cluster: &Cluster) {
    on(cluster, "m1", "admin.command('setDefaultRWConcern', defaultWriteConcern={'w': 1})");
    cluster.until_event("set it to majority");
    on(cluster, "m1", "admin.command('updateUser', 'sempre', pwd='rotated')");
    cluster.until_event("had another password; restored it");
    let reconfig = "[admin.command('replSetReconfig', c | {'version': c['version'] + 1, \
        'settings': c['settings'] | {'electionTimeoutMillis': 60000}, \
        'members': [c['members'][0] | {'priority': 5}, *c['members'][1:]]}) \
        for c in [admin.command('replSetGetConfig')['config']]]";
    on(cluster, "m1", reconfig);
    cluster.until_event("its priority was changed outside sempre");
    let timeout =
        "admin.command('replSetGetConfig')['config']['settings']['electionTimeoutMillis']";
    until_on(cluster, "m1", timeout, 5_000);
    for port in [0, READ_WRITE] {
        let member = cluster.member("m1");
        let mut stream = TcpStream::connect((member.address.as_str(), member.port + port)).unwrap();
        stream.write_all(&[0xff; 4096]).unwrap();
    }
    assert_eq!(cluster.until_healthy()["generation"], 1);
}

fn manual_step_down_and_shutdown_are_followed(cluster: &Cluster) {
    on(cluster, "m1", "admin.command('replSetStepDown', 11)");
    cluster.primary_is("m2");
    assert_eq!(cluster.last_change()["cause"], "election");
    cluster.until_healthy();

    cluster.ok(&["pause"]);
    rig::fails(&uri(cluster, "m3", 0), "admin.command('shutdown')", "AutoReconnect");
    cluster.until_condition(Condition::DatabaseDown, "a paused cluster does not restart it");
    cluster.ok(&["resume"]);
    cluster.until_healthy();
    let refusal = cluster.refused(&["failover", "--to", "m3", "--yes"], "SEMPRE-0021");
    assert!(refusal.contains("not eligible"), "{refusal}");
}

fn index_build_outlives_a_switchover(cluster: &Cluster) {
    // The build cannot commit until the locked secondary has built the index too.
    let (old, routed) = (cluster.until_primary(), uri(cluster, "m1", READ_WRITE));
    on(cluster, "m3", "admin.command('fsync', lock=True)");
    let build = std::thread::spawn(move || eval(&routed, "app.rows.create_index('late')"));
    let building = "any('createIndexes' in op.get('command', {}) for op in admin.command('currentOp')['inprog'])";
    until_on(cluster, &old, building, true);
    // MongoDB refuses to elect a member for as long as its manual step-down lasts.
    on(cluster, "m1", "admin.command('replSetFreeze', 0)");
    cluster.switchover(&["--to", "m1"]);
    on(cluster, "m3", "admin.command('fsyncUnlock')");
    // `createIndexes` cannot be retried, but the build goes on. The router may close the connection
    // before the server answers.
    let error = build.join().unwrap().unwrap_err();
    assert!(
        error.contains("InterruptedDueToReplStateChange") || error.contains("AutoReconnect"),
        "{error}"
    );
    until_on(cluster, "m1", "'late_1' in app.rows.index_information()", true);
    cluster.until_healthy();
}

#[test]
#[ignore = "needs MongoDB"]
fn parameters_are_checked_applied_and_survive_exhausted_connections() {
    let mut cluster = Cluster::configure(vec![data("m1")]);
    let advice = rig::init(&mut cluster);
    assert!(advice.contains("mongosh --host") && advice.contains("admin.password"), "{advice}");
    cluster.until_primary();
    for (setting, cause) in [
        ("mongodb.net.maxIncomingConnection=5", "Unrecognized option"),
        ("mongodb.setParameter.cursorTimeoutMillis=soon", "Bad value"),
        ("mongodb.net.port=1", "sempre manages"),
        ("durability=async", "majority"),
        ("route_max_lag_bytes=1MB", "measured in time"),
    ] {
        cluster.fails("m1", &["config", "set", setting], cause);
    }
    let settings = [
        "mongodb.cursorTimeoutMillis=70000",
        "mongodb.net.tls.mode=requireTLS",
        "mongodb.net.maxIncomingConnections=40",
    ];
    cluster.ok(&[&["config", "set"], &settings[..]].concat());
    let status = cluster.until_condition(Condition::RestartNeeded, "waits for a restart");
    let pending = &status["members"][0]["database"]["pending_restart"];
    assert_eq!(*pending, json!(["net.maxIncomingConnections"]));
    let encrypted = uri(&cluster, "m1", READ_WRITE) + &rig::tls(&cluster);
    let value = "admin.command('getParameter', cursorTimeoutMillis=1)['cursorTimeoutMillis']";
    assert_eq!(eval(&encrypted, value).unwrap(), 70_000);
    cluster.ok(&["restart", "m1"]);
    cluster.until_primary();
    let plain = uri(&cluster, "m1", 0) + "&serverSelectionTimeoutMS=1000";
    rig::fails(&plain, "admin.command('ping')", "ServerSelectionTimeoutError");

    cluster.kill_agent("m1");
    let clients: Vec<_> =
        (0..50).map(|_| TcpStream::connect(rig::host(&cluster, "m1")).unwrap()).collect();
    cluster.run("m1");
    let status = cluster.until_condition(
        Condition::ConnectionsNearlyExhausted,
        "connections are nearly exhausted on m1",
    );
    assert_eq!(status["members"][0]["state"], "running");
    drop(clients);
    cluster.until_primary();
    eval(&encrypted, "app.rows.insert_one({}).acknowledged").unwrap();
}

#[test]
#[ignore = "needs MongoDB"]
fn cluster_is_not_writable_while_a_needed_member_is_locked() {
    let cluster = rig::start(vec![data("m1"), data("m2")]);
    for (name, condition) in [("m1", Condition::NotWritable), ("m2", Condition::ServerLocked)] {
        rig::on(&cluster, name, "admin.command('fsync', lock=True)['ok']");
        cluster.until_condition(condition, "fsyncLock");
        assert_eq!(cluster.status().unwrap()["writable"], false);
        rig::on(&cluster, name, "admin.command('fsyncUnlock')['ok']");
        cluster.until_field("/writable", true);
    }
}

#[test]
#[ignore = "needs MongoDB"]
fn index_build_that_waits_for_a_lost_voter_is_reported() {
    let mut cluster = rig::start(rig::three());
    on(&cluster, "m1", "app.rows.insert_one({'n': 1}).acknowledged");
    cluster.kill_members(&["m3"]);
    let address = uri(&cluster, "m1", READ_WRITE);
    let build = std::thread::spawn(move || eval(&address, "app.rows.create_index('n')"));
    cluster.until_condition(Condition::IndexBuildWaits, "n_1");
    let remedy = "app.command('setIndexCommitQuorum', 'rows', indexNames=['n_1'], \
        commitQuorum='majority')['ok']";
    on(&cluster, "m1", remedy);
    assert_eq!(build.join().unwrap().unwrap(), "n_1");
    cluster.until_condition_ends(Condition::IndexBuildWaits);
}

#[test]
#[ignore = "needs MongoDB"]
fn cluster_with_a_locked_secondary_does_not_claim_to_survive_a_loss() {
    let cluster = rig::start(rig::three());
    cluster.until_field("/survives/any_member", true);
    on(&cluster, "m2", "admin.command('fsync', lock=True)['ok']");
    cluster.until_condition(Condition::ServerLocked, "m2");
    assert_eq!(cluster.status().unwrap()["survives"]["any_member"], false);
    on(&cluster, "m2", "admin.command('fsyncUnlock')['ok']");
    cluster.until_field("/survives/any_member", true);
}
