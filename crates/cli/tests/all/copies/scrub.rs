//! `sempre scrub`, and what a member remembers of damage and of its scrub.

use crate::common::{
    Background,
    cluster::{Cluster, data, witness},
};
use sempre_model::Condition;
use serde_json::Value;
use std::{fs, os::unix::fs::FileExt, process::Stdio};

/// Creates the table `orders` on `m1`, inverts 16 bytes of its page 5, and empties the cache.
fn damage_orders(cluster: &Cluster) {
    let create = "CREATE TABLE orders WITH (autovacuum_enabled = off) AS \
                  SELECT i, md5(i::text) v FROM generate_series(1, 2000) i";
    for statement in [create, "VACUUM FREEZE orders", "CHECKPOINT"] {
        cluster.sql("m1", statement);
    }
    let path = cluster.sql("m1", "SELECT pg_relation_filepath('orders')");
    let path = cluster.data_dir("m1").join(path);
    let file = fs::File::options().read(true).write(true).open(path).unwrap();
    let (mut bytes, offset) = ([0_u8; 16], 5 * 8_192 + 6_000);
    file.read_exact_at(&mut bytes, offset).unwrap();
    file.write_all_at(&bytes.map(|byte| !byte), offset).unwrap();
    file.sync_all().unwrap();
    cluster.ok(&["restart", "m1"]);
    cluster.primary_is("m1");
}

/// Runs an unthrottled scrub, and returns its exit code, its members and its error.
fn scrub(cluster: &Cluster) -> (i32, Value, String) {
    let (code, out, err) = cluster.at("m1", &["scrub", "--unthrottled", "--json"]);
    let report: Value = serde_json::from_str(&out).unwrap_or_else(|_| panic!("{out}{err}"));
    (code, report["members"].clone(), err)
}

mod smoke {
    use super::*;

    #[test]
    fn scrub_finds_and_repairs_a_damaged_page_of_the_primary() {
        let cluster = Cluster::start(vec![data("m1"), data("m2")], &[]);
        damage_orders(&cluster);
        cluster.until_healthy();

        let (code, members, err) = scrub(&cluster);
        assert_eq!(code, 0, "{members:#}{err}");
        let counts =
            |index: usize| ["found", "repaired"].map(|key| members[index][key].as_u64().unwrap());
        assert_eq!([counts(0), counts(1)], [[1, 1], [0, 0]], "{members:#}");
        assert!(members[1]["bytes"].as_u64() > Some(1 << 20), "{members:#}");
        assert_eq!(cluster.sql("m1", "SELECT count(v) FROM orders"), "2000");
        let event = cluster.until_event("was repaired");
        assert!(event.starts_with("m1: page 5 of table") && event.contains("orders"), "{event}");
    }
}

#[test]
fn scrub_resumes_after_the_agent_is_killed() {
    let mut cluster = Cluster::start(["m1", "m2", "m3"].map(data).into(), &[]);
    cluster.ok(&["config", "set", "scrub_max_bytes_per_s=128kB"]);
    let mut command = cluster.member("m1").command();
    let waiting = command.args(["--json", "scrub", "m2"]).stdout(Stdio::piped()).spawn().unwrap();
    let file = cluster.member("m2").dir.join("scrub.json");
    let stored = || {
        let stored: Value = serde_json::from_slice(&fs::read(&file).ok()?).ok()?;
        stored["scan"]["running"]["progress"]["done_bytes"].as_u64()
    };
    cluster.until("a position is stored", |_| stored().filter(|bytes| *bytes >= 512 << 10));
    cluster.kill_agent("m2");
    let stored_bytes = stored().unwrap();

    let (code, _, err) = cluster.at("m1", &["scrub", "m2"]);
    assert!(code == 1 && err.contains("SEMPRE-0136"), "{err}");

    cluster.run("m2");
    let running = cluster.until("the new agent reports its scrub", |cluster| {
        let status = cluster.status_at("m2").filter(|status| status["answered_by"] == "m2")?;
        status.pointer("/members/1/integrity/running").cloned()
    });
    assert_eq!(running["run"], 1);
    assert!(running["done_bytes"].as_u64() >= Some(stored_bytes), "{running}");

    cluster.ok(&["config", "set", "scrub_max_bytes_per_s=0"]);
    let output = waiting.wait_with_output().unwrap();
    assert!(output.status.success(), "{output:?}");
}

#[test]
fn removal_waits_for_a_long_scrub_of_the_only_other_copy() {
    let cluster = Cluster::start(vec![data("m1"), data("m2"), witness("w1")], &[]);
    cluster.ok(&["config", "set", "scrub_max_bytes_per_s=128kB"]);
    let command = || cluster.member("m1").command();
    let _scrub = Background(command().args(["scrub", "m1"]).spawn().unwrap());
    cluster.until_field("/members/0/integrity/running/run", 1);

    let log = cluster.folder.path().join("remove.log");
    let messages = fs::File::create(&log).unwrap();
    let removal = command().args(["remove", "m2", "--yes"]).stderr(messages).spawn();
    let mut removal = Background(removal.unwrap());
    let said = || fs::read_to_string(&log).unwrap();
    cluster.until("the command waits", |_| {
        assert!(removal.0.try_wait().unwrap().is_none(), "{}", said());
        said().contains("waiting for the scrub of m1").then_some(())
    });
    assert_eq!(cluster.status().unwrap()["members"][1]["name"], "m2");

    cluster.ok(&["config", "set", "scrub_max_bytes_per_s=0"]);
    assert!(removal.0.wait().unwrap().success(), "{}", said());
    assert_eq!(cluster.status().unwrap()["members"][1]["name"], "w1");
}

#[test]
fn damage_of_the_only_copy_outlasts_the_agent_and_ends_with_its_table() {
    let mut cluster = Cluster::start(vec![data("m1")], &["durability=async"]);
    damage_orders(&cluster);
    assert!(
        cluster.try_sql("m1", "SELECT count(v) FROM orders").unwrap_err().contains("invalid page")
    );
    cluster.until_condition(Condition::DamagedPages, "orders");
    let file = cluster.member("m1").dir.join("scrub.json");
    cluster.until("the damage is stored", |_| {
        fs::read_to_string(&file).ok().filter(|text| text.contains("orders"))
    });

    cluster.stop_agent("m1");
    cluster.run("m1");
    cluster.until_condition(Condition::DamagedPages, "orders");
    cluster.primary_is("m1");
    let (code, members, err) = scrub(&cluster);
    assert!(code == 1 && err.contains("SEMPRE-0135"), "{err}");
    assert_eq!(members[0]["damage"][0]["page"], 5, "{members:#}");

    cluster.sql("m1", "DROP TABLE orders");
    cluster.until_condition_ends(Condition::DamagedPages);
}
