//! `sempre compare`.

mod consequences;
mod data;
mod definitions;
mod load;
mod operation;
mod tamper;

use crate::{
    common::{cluster::Cluster, http_get},
    mariadb::rig::{MARIADB, mysql},
    scenario::database::Database,
};
use serde_json::{Value, json};

/// The comparison after a clone reads all of a suspect table, and is throttled. A test waits for it
/// up to this size.
const THROTTLED_ROWS_MAX: u64 = 20_000;

/// Runs an unthrottled comparison through member `b`, and returns its exit code and report.
fn compare(cluster: &Cluster, more: &[&str]) -> (i32, Value) {
    let (code, out, err) =
        cluster.at("b", &[&["compare", "--json", "--duty", "100"], more].concat());
    (code, serde_json::from_str(&out).unwrap_or_else(|_| panic!("{out}{err}")))
}

fn assert_equal(cluster: &Cluster, more: &[&str]) -> Value {
    let (code, report) = compare(cluster, more);
    assert_eq!((code, &report["verdict"]), (0, &json!("equal")), "{report:#}");
    report
}

/// The sorted findings of a list, as member and table. The accounts have no table.
fn findings(report: &Value, list: &str) -> Vec<String> {
    let name = |finding: &Value| {
        let (member, table) = (finding["member"].as_str(), finding["object"]["table"].as_str());
        format!("{}:{}", member.unwrap_or_default(), table.unwrap().replace("public.", ""))
    };
    let mut names: Vec<_> = report[list].as_array().unwrap().iter().map(name).collect();
    names.sort();
    names
}

fn stored(cluster: &Cluster) -> Value {
    serde_json::from_str(&http_get(&cluster.member("b").rest(), "/v1/compare").unwrap()).unwrap()
}

/// The process ID of a member's server, if its own agent reports that it streams.
fn server_pid(cluster: &Cluster, member: &str) -> Option<u64> {
    let status = http_get(&cluster.member(member).rest(), "/v1/status")?;
    let status: Value = serde_json::from_str(&status).ok()?;
    let own = status["members"].as_array()?.iter().find(|m| m["name"] == member)?;
    own["database"]["pid"].as_u64().filter(|_| own["state"] == "streaming")
}

fn start(database: &Database, names: &[&str]) -> Cluster {
    let cluster = database.cluster(names);
    cluster.until("the clones have been compared", |cluster| {
        let is_compared = |name: &&str| cluster.member(name).dir.join("compared").exists();
        names[1..].iter().all(is_compared).then_some(())
    });
    cluster
}

/// Compares equal members under writes and DDL, then changes `b`, and repairs it.
fn run(database: &Database, rows: u64, runs: usize) {
    let mut cluster = start(database, &["a", "b", "c"]);
    let skipped = data::create(database, &cluster);
    load::during(database, &cluster, || {
        for _ in 0..runs {
            let report = assert_equal(&cluster, &[]);
            let mut listed = findings(&report, "not_compared");
            listed.retain(|name| name != ":brief" && name != ":altered");
            assert_eq!(listed, skipped, "{report:#}");
        }
    });
    data::fill(database, &cluster, rows);
    assert_eq!(assert_equal(&cluster, &["--table", "changed"])["rows"], rows);

    tamper::change(database, &mut cluster, "b");
    let expected = ["b:", "b:changed", "b:indexed", "b:keyless", "b:missing"];
    load::during(database, &cluster, || {
        let (code, report) = compare(&cluster, &[]);
        assert_eq!(findings(&report, "differences"), expected, "{report:#}");
        assert_eq!((code, &report["undecided"]), (1, &json!([])), "{report:#}");
    });
    assert_equal(&cluster, &["--table", "hot"]);
    assert_eq!(findings(&stored(&cluster), "differences"), expected);
    cluster.until_condition(
        sempre_model::Condition::DataDiffers,
        "the data of b differs from that of a",
    );
    let metrics = http_get(&cluster.member("c").rest(), "/metrics").unwrap();
    let mut samples = metrics.lines().filter(|line| line.starts_with("sempre_compare_differences"));
    assert!(samples.any(|line| line.ends_with("member=\"b\"} 5")), "{metrics}");

    cluster.switchover(&[]);
    assert_eq!(cluster.until_successor("a"), "c");
    let before = cluster.until("b streams", |cluster| server_pid(cluster, "b"));
    let (code, _, said) = cluster.at("c", &["reinit", "b", "--yes"]);
    assert!(code == 0 && said.contains("b may have the only correct copy"), "{said}");
    if rows > THROTTLED_ROWS_MAX {
        cluster.until("the new clone streams", |cluster| {
            server_pid(cluster, "b").filter(|pid| *pid != before)
        });
        assert_equal(&cluster, &[]);
    }
    cluster.until("the new clone has been compared", |cluster| {
        findings(&stored(cluster), "differences").is_empty().then_some(())
    });
}

#[test]
fn postgresql_differences_are_found_and_writes_are_not() {
    run(&Database::Postgresql, 20_000, 5);
}

#[test]
fn mariadb_standbys_differences_are_found_and_writes_are_not() {
    run(&Database::Mysql(MARIADB, "standbys"), 20_000, 5);
}

#[test]
fn mariadb_group_differences_are_found_and_writes_are_not() {
    run(&Database::Mysql(MARIADB, "group"), 20_000, 5);
}

#[test]
#[ignore = "needs MySQL"]
fn mysql_standbys_differences_are_found_and_writes_are_not() {
    run(&Database::Mysql(mysql(), "standbys"), 20_000, 5);
}

#[test]
#[ignore = "needs MySQL"]
fn mysql_group_differences_are_found_and_writes_are_not() {
    run(&Database::Mysql(mysql(), "group"), 20_000, 5);
}

#[test]
#[ignore = "needs MongoDB"]
fn mongodb_differences_are_found_and_writes_are_not() {
    run(&Database::Mongodb, 20_000, 5);
}

mod full_size {
    use super::*;

    #[test]
    fn postgresql_million_rows_and_hundred_runs() {
        run(&Database::Postgresql, 1_000_000, 100);
    }

    #[test]
    fn mariadb_standbys_million_rows_and_hundred_runs() {
        run(&Database::Mysql(MARIADB, "standbys"), 1_000_000, 100);
    }

    #[test]
    fn mariadb_group_million_rows_and_hundred_runs() {
        run(&Database::Mysql(MARIADB, "group"), 1_000_000, 100);
    }

    #[test]
    #[ignore = "needs MySQL"]
    fn mysql_standbys_million_rows_and_hundred_runs() {
        run(&Database::Mysql(mysql(), "standbys"), 1_000_000, 100);
    }

    #[test]
    #[ignore = "needs MySQL"]
    fn mysql_group_million_rows_and_hundred_runs() {
        run(&Database::Mysql(mysql(), "group"), 1_000_000, 100);
    }

    #[test]
    #[ignore = "needs MongoDB"]
    fn mongodb_million_rows_and_hundred_runs() {
        run(&Database::Mongodb, 1_000_000, 100);
    }
}

mod smoke {
    use super::*;
    use crate::mariadb::rig::administer;

    #[test]
    fn mariadb_row_on_one_member_is_a_warning_until_it_is_removed() {
        let cluster = start(&Database::Mysql(MARIADB, "standbys"), &["a", "b"]);
        administer(&cluster, "b", "SET sql_log_bin = 0; INSERT INTO t.w VALUES (1)");
        let (code, out, err) = cluster.at("a", &["compare", "--quick"]);
        assert!(out.contains("the rows of t.w on b: a row exists only on b"), "{out}{err}");
        assert!(code == 1 && err.contains("SEMPRE-0130"), "{code} {err}");
        assert_eq!(findings(&stored(&cluster), "differences"), ["b:w"]);
        administer(&cluster, "b", "SET sql_log_bin = 0; DELETE FROM t.w");
        assert_equal(&cluster, &["--database", "t"]);
        cluster.until_healthy();
    }
}
