//! `sempre leave`, which gives a member's database back.

mod engines;
mod interruption;
mod machines;
mod smoke;

use crate::common::{cluster::Cluster, words};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use serde_json::Value;
use std::{
    os::unix::{fs::MetadataExt, process::CommandExt},
    process::{Child, Command, Stdio},
};

/// Runs the command twice, and returns its report. The agent must refuse to start afterwards.
fn leave(cluster: &Cluster, member: &str) -> Value {
    let report = cluster.ok_at(member, &words("--json leave --yes"));
    assert_eq!(cluster.ok_at(member, &words("--json leave --yes")), report);
    let (code, _, error) = cluster.at(member, &["run"]);
    assert!(code != 0 && error.contains("has left"), "{code}: {error}");
    serde_json::from_str(&report).unwrap()
}

/// The new value of a setting that the report lists.
fn listed<'a>(report: &'a Value, name: &str) -> Option<&'a str> {
    report["settings"].as_array()?.iter().find(|it| it["name"] == name)?["after"].as_str()
}

/// A server that runs with the command of a report. Dropping it shuts it down.
struct Standalone(Child);

impl Standalone {
    fn start(report: &Value, more: &[&str]) -> Self {
        let line: Vec<String> = serde_json::from_value(report["start_command"].clone()).unwrap();
        let data = report["data_dir"].as_str().unwrap();
        let owner = std::fs::metadata(data).unwrap();
        let mut command = Command::new(&line[0]);
        command.args(&line[1..]).args(more).current_dir(data).uid(owner.uid()).gid(owner.gid());
        Self(command.stdin(Stdio::null()).stdout(Stdio::null()).spawn().unwrap())
    }
}

impl Drop for Standalone {
    fn drop(&mut self) {
        let _ = kill(Pid::from_raw(self.0.id() as i32), Signal::SIGTERM);
        let _ = self.0.wait();
    }
}
