//! The most common conditions, each ended by the command that its warning names.

use crate::common::{
    cluster::{Cluster, data, witness},
    conditions::warning,
};
use sempre_model::Condition::{self, *};
use std::fs;

/// The commands in the advice of a condition, without the word `sempre`.
fn advice(cluster: &Cluster, condition: Condition, subject: &str) -> Vec<String> {
    let subject = format!(r#""subject":"{subject}""#);
    let status = cluster.until_condition(condition, &subject);
    let advice = warning(&status, condition, &subject).unwrap()["what_to_do"].as_str().unwrap();
    advice.split('`').filter_map(|part| Some(part.strip_prefix("sempre ")?.to_owned())).collect()
}

/// Runs the command of the advice that begins with these words, and waits until the condition ends.
fn follow(cluster: &Cluster, (condition, subject): (Condition, &str), words: &str) {
    let advice = advice(cluster, condition, subject);
    let command = advice.iter().find(|command| command.starts_with(words));
    let command = command.unwrap_or_else(|| panic!("{condition:?} names only {advice:?}"));
    let mut arguments = Vec::from_iter(command.split(' '));
    if matches!(arguments[0], "reinit" | "remove" | "switchover") {
        arguments.push("--yes");
    }
    cluster.ok(&arguments);
    cluster.until_condition_ends(condition);
}

#[test]
fn named_commands_end_the_conditions_of_members() {
    let mut cluster = Cluster::start(vec![data("m1"), data("m2"), data("m3"), witness("w1")], &[]);
    cluster.ok(&["pause"]);
    cluster.kill_database("m1");
    follow(&cluster, (DatabaseDown, "m1"), "restart");
    follow(&cluster, (Paused, "cluster"), "resume");
    cluster.until_healthy();

    cluster.ok(&["maintenance", "on"]);
    follow(&cluster, (Maintenance, "cluster"), "maintenance off");

    cluster.ok(&["switchover", "--yes", "--at", "2999-01-01T00:00:00Z"]);
    follow(&cluster, (SwitchoverScheduled, "cluster"), "switchover --cancel");
    cluster.ok(&["restart", "m2", "--at", "2999-01-01T00:00:00Z"]);
    follow(&cluster, (RestartScheduled, "m2"), "restart m2 --cancel");

    // The primary refuses to restart before its standbys.
    cluster.ok(&["config", "set", "postgresql.max_connections=150"]);
    let restarts = advice(&cluster, RestartNeeded, "m1");
    assert_eq!(restarts, ["restart m2", "restart m3", "restart m1"]);
    for command in restarts {
        cluster.ok(&Vec::from_iter(command.split(' ')));
    }
    cluster.until_condition_ends(RestartNeeded);
    cluster.until_healthy();

    cluster.stop("m3");
    let control_file = cluster.data_dir("m3").join("global/pg_control");
    let mut damaged = fs::read(&control_file).unwrap();
    damaged[100] ^= 0xff;
    fs::write(control_file, damaged).unwrap();
    cluster.run("m3");
    follow(&cluster, (DatabaseDoesNotStart, "m3"), "reinit m3");
    cluster.until_healthy();

    cluster.ok(&["config", "set", "slot_max_wal_bytes=64MB"]);
    cluster.stop("m3");
    cluster.write_local("m1", 36_000);
    follow(&cluster, (LogRetained, "m3"), "remove m3");
    cluster.until_healthy();

    cluster.ok(&["config", "set", "strict=true"]);
    cluster.stop("m2");
    follow(&cluster, (WritesBlocked, "cluster"), "config set strict=false");
    cluster.sql("m1", "insert into w values (1)");
}

#[test]
fn named_commands_end_the_conditions_of_backups() {
    let cluster = Cluster::formed(vec![data("m1")], &[]);
    cluster.add_repository();
    let uploads = cluster.shared_dir("uploads").display().to_string();
    cluster.ok(&["backup", "run"]);
    cluster.ok(&["config", "set", "backup_rto_ms=1h"]);
    follow(&cluster, (RestoreUntested, "main"), "drill restore");

    cluster.ok(&["backup", "files", "add", "uploads", "--member", "m1", "--path", &uploads]);
    let moved = format!("{uploads}.moved");
    fs::rename(&uploads, &moved).unwrap();
    cluster.fails("m1", &["backup", "run", "--files", "uploads"], "SEMPRE-0073");
    fs::rename(&moved, &uploads).unwrap();
    follow(&cluster, (BackupFailed, "files:uploads"), "backup run");
}
