//! The way from a stock server to a cluster that a team uses.

mod adoption;
mod ansible;
mod certificates;
mod console;
mod engines;
pub mod machines;
pub mod mail;
mod package_upgrade;
mod smoke;
mod team;

use crate::common::{cluster::Cluster, timers::patient_options, words};
use serde_json::{Value, json};

/// A running PostgreSQL cluster with the member `m1`.
fn single_member() -> Cluster {
    let mut cluster = Cluster::configure(vec![crate::common::cluster::data("m1")]);
    cluster.init("m1", &[]);
    cluster.run("m1");
    cluster.primary_is("m1");
    cluster
}

/// Runs `sempre setup` as on a machine without systemd, and returns the result of its second run.
fn set_up(cluster: &mut Cluster, name: &str, options: &str) -> Value {
    let member = cluster.member(name);
    let keys = ["database", "read_write", "read_only", "rest", "peer"].iter().zip(member.port..);
    let ports: String = keys.map(|(key, port)| format!(" --port {key}={port}")).collect();
    let (address, dir) = (&member.address, member.dir.display());
    let line = format!(
        "--json setup --yes --name {name} --address {address} --dir {dir}{ports} {options}"
    );
    std::fs::remove_file(&member.config).unwrap();
    cluster.ok_at(name, &words(&format!("{line} --dry-run")));
    assert!(!member.config.exists() && !member.dir.exists(), "the dry run changed something");
    let (code, _, messages) = cluster.at(name, &words(&line));
    assert!(code == 0 && !messages.contains("next: `sempre run`"), "{code}: {messages}");
    cluster.run(name);
    let rest = cluster.member(name).rest();
    cluster.until("the agent listens", |_| std::net::TcpStream::connect(&rest).ok());
    serde_json::from_str(&cluster.ok_at(name, &words(&line))).unwrap()
}

/// Sets up `m1` with `first`, and joins `m2` and `m3`. Returns the connection string.
fn set_up_three(cluster: &mut Cluster, all: &str, first: &str) -> String {
    let timers = patient_options(&[]).join(" ");
    let done = set_up(cluster, "m1", &format!("{all} {first} {timers}"));
    // The fixture reads the status without a token.
    cluster.ok_at("m1", &words("config set restrict_anonymous_reads=off"));
    for (name, token) in ["m2", "m3"].iter().zip(done["join_tokens"].as_array().unwrap()) {
        set_up(cluster, name, &format!("{all} --join {}", token.as_str().unwrap()));
    }
    cluster.until_healthy();
    done["connection_string"].as_str().unwrap().to_owned()
}

/// Runs a failover drill, which must change the primary and lose nothing.
fn drill(cluster: &Cluster, options: &str) -> Value {
    cluster.until_healthy();
    cluster.until_field("/survives/any_member", true);
    let report = cluster.ok_at("m1", &words(&format!("--json drill failover --yes {options}")));
    let report: Value = serde_json::from_str(&report).unwrap();
    assert_eq!(
        (&report["rows_lost"], report["from"] == report["to"]),
        (&json!(0), false),
        "{report}"
    );
    assert!(
        report["rows_acknowledged"].as_u64() >= Some(400) && report["stall_ms"] != 0,
        "{report}"
    );
    report
}
