//! `sempre doctor` with PostgreSQL.

use crate::common::{
    cluster::{Cluster, data, witness},
    doctor::{Report, passes_before_and_after_init},
    told,
};
use std::{fs, process::Command};

/// Runs the doctor of a member through another program.
fn through(wrapper: &[&str], cluster: &Cluster, name: &str, arguments: &[&str]) -> Report {
    let mut command = Command::new(wrapper[0]);
    command.args(&wrapper[1..]).args([crate::common::binary(), "--json", "--config"]);
    command.arg(&cluster.member(name).config).arg("doctor").args(arguments);
    Report::of(told(command.env("FAKETIME_DONT_FAKE_MONOTONIC", "1").output().unwrap()))
}

fn edit(cluster: &Cluster, name: &str, from: &str, to: &str) {
    cluster.rewrite_config(name);
    let file = &cluster.member(name).config;
    fs::write(file, fs::read_to_string(file).unwrap().replacen(from, to, 1)).unwrap();
}

#[test]
#[ignore = "needs root: mounts a small file system"]
fn doctor_finds_a_full_disk_and_a_wrong_owner() {
    let cluster = Cluster::configure(vec![data("m1")]);
    let dir = &cluster.member("m1").dir;
    fs::create_dir(dir).unwrap();
    let script = "mount -t tmpfs -o size=1m none \"$0\" && exec \"$@\"";
    let small = ["unshare", "--mount", "sh", "-c", script, dir.to_str().unwrap()];
    assert_eq!(through(&small, &cluster, "m1", &[]).problems(), ["disk"]);
    fs::write(dir.join("file"), "").unwrap();
    Report::at(&cluster, "m1", &[]).has("directory", "problem", "user id 0");
    edit(&cluster, "m1", "name =", "user = \"no-such-user\"\nname =");
    Report::at(&cluster, "m1", &[]).has("user", "problem", "no-such-user");
}

mod smoke {
    use super::*;

    #[test]
    fn doctor_finds_faults_before_and_after_joining() {
        let mut cluster = Cluster::configure(vec![data("m1"), data("m2"), witness("w1")]);
        passes_before_and_after_init(&mut cluster, ("postgresql", "PostgreSQL"), |c| c.form(&[]));
        assert_eq!(cluster.at("m1", &["doctor", "--engine", "mysql"]).0, 2);

        // The members of this fixture have different REST ports, unlike those of most clusters.
        let token = cluster.ok(&["token"]);
        let with_token = ["--token", token.trim()];
        let report = Report::at(&cluster, "m2", &with_token);
        assert!(
            report.has("peers", "ok", "answer").has("clocks", "skipped", "").problems().is_empty()
        );
        let rest = |name| format!("rest = {}", cluster.member(name).port + 3);
        edit(&cluster, "m2", &rest("m2"), &rest("m1"));
        let late = ["faketime", "-f", "-10m"];
        let report = through(&late, &cluster, "m2", &with_token);
        report.has("clocks", "problem", "ahead of").has("versions", "ok", "sempre");
        cluster.rewrite_config("m2");
        cluster.ok_at("m2", &["join", token.trim()]);
        Report::at(&cluster, "m2", &[]).has("agent", "problem", "systemctl start");
        cluster.run("m2");
        cluster.join("w1");
        cluster.until_healthy();

        for name in ["m1", "m2", "w1"] {
            let report = cluster.until("the report has no problem", |cluster| {
                Some(Report::at(cluster, name, &[])).filter(|report| report.problems().is_empty())
            });
            report.has("clocks", "ok", "agrees").has("backups", "warning", "backup init");
        }
        through(&["faketime", "-f", "+10m"], &cluster, "m1", &[]).has("clocks", "problem", "m2 is");

        cluster.add_repository();
        Report::at(&cluster, "m1", &[]).has("backups", "problem", "no base backup");
        cluster.ok(&["backup", "run"]);
        cluster.until("the backup is in the status", |cluster| {
            cluster.status()?["repositories"][0]["newest_unix_ms"].as_u64()
        });
        Report::at(&cluster, "m1", &[])
            .has("backups", "ok", "main")
            .has("backups", "warning", "drill");

        cluster.kill_members(&["w1"]);
        Report::at(&cluster, "m1", &[]).has("peers", "problem", "the peer port of w1");
        let report = Report::at(&cluster, "w1", &[]);
        report.has("agent", "problem", "does not answer").has("ports", "ok", "free");
        let (code, out, err) = cluster.at("w1", &["doctor"]);
        assert!(
            code == 1 && out.contains("do: run `systemctl start") && err.contains("did not pass")
        );
    }

    #[test]
    fn doctor_finds_mistakes_in_the_config_file() {
        let cluster = Cluster::configure(vec![data("m1")]);
        let member = cluster.member("m1");
        // No packet is sent to this documentation address; the doctor only tries to bind it.
        edit(&cluster, "m1", &member.address, "192.0.2.77");
        Report::at(&cluster, "m1", &[]).has(
            "ports",
            "problem",
            "192.0.2.77 is not a usable address",
        );
        cluster.rewrite_config("m1");
        let wrong = ["env", "SEMPRE_PG_BIN=/nonexistent"];
        through(&wrong, &cluster, "m1", &[]).has("database", "problem", "/nonexistent");
        through(&["prlimit", "--nofile=1024"], &cluster, "m1", &[])
            .has("limits", "warning", "1024");
        assert_eq!(cluster.at("m1", &["doctor", "--token", "typo"]).0, 2);
        let dir = member.dir.to_str().unwrap();
        edit(&cluster, "m1", dir, &format!("{}/below", member.config.display()));
        let (code, out, err) = cluster.at("m1", &["doctor"]);
        assert!(code == 1 && (out + &err).to_lowercase().contains("not a directory"));
    }
}
