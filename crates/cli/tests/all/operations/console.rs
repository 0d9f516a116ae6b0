//! The web console in headless Chromium. `console.cjs` drives the browser, and asks this test for
//! each fault with a line on its standard output.

use crate::common::cluster::{Cluster, Spec, data, signal};
use nix::sys::signal::Signal;
use serde_json::json;
use std::{
    fs,
    io::{BufRead, BufReader, Write},
    process::{Command, Stdio},
};

#[test]
#[ignore = "needs Chromium"]
fn console_follows_a_failover_and_acts_by_keyboard() {
    let members = [("db1", "east"), ("db2", "west"), ("db3", "west")];
    let members: Vec<Spec> = members.map(|(name, zone)| data(name).zone(zone)).into();
    let mut cluster = Cluster::start(members, &[]);
    let shared = cluster.shared_dir("shared");
    let path = |name: &str| shared.join(name).to_str().unwrap().to_owned();
    cluster.ok(&["backup", "init", "main", "--dir", &path("repository")]);
    cluster.ok(&["backup", "run"]);
    cluster.sql("db1", r#"create database "<b>shop""#);
    let member = cluster.member("db3");
    let settings = json!({
        "rest": member.rest(),
        "token": fs::read_to_string(member.dir.join("rest.token")).unwrap().trim(),
        "client": {"host": member.address, "port": member.port + 1, "user": "postgres", "database": "<b>shop"},
    });
    let drivers = std::env::var("SEMPRE_DRIVERS").unwrap_or("/var/tmp/sempre-drivers".into());
    let mut node = Command::new("node")
        .env("NODE_PATH", format!("{drivers}/node_modules"))
        .arg(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/all/operations/console.cjs"))
        .arg(settings.to_string())
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut input = node.stdin.take().unwrap();
    for line in BufReader::new(node.stdout.take().unwrap()).lines() {
        let line = line.unwrap();
        match line.split_once(' ').unwrap_or((&line, "")) {
            ("kill", name) => cluster.kill_members(&[name]),
            ("start", name) => cluster.run(name),
            ("freeze", name) => signal(cluster.agent(name), Signal::SIGSTOP),
            ("thaw", name) => signal(cluster.agent(name), Signal::SIGCONT),
            ("healthy", _) => drop(cluster.until_healthy()),
            ("primary", name) => drop(cluster.primary_is(name)),
            ("drill", _) => drop(cluster.ok(&["drill", "restore", "--target", &path("drill")])),
            ("status", _) => {}
            _ => panic!("unknown request: {line}"),
        }
        let status = if line == "status" { cluster.status() } else { None };
        writeln!(input, "{}", status.unwrap_or_default()).unwrap();
    }
    assert!(node.wait().unwrap().success(), "the script's error is above");
}
