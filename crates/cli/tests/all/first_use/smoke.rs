//! A new PostgreSQL cluster is set up, given to a team, and tested with a drill.

use super::{drill, set_up_three};
use crate::common::{
    cluster::{Cluster, data, query},
    http_get, sempre, told, words,
};
use serde_json::Value;

#[test]
fn cluster_is_set_up_for_a_team_and_its_audit_log_survives_a_failover() {
    let mut cluster = Cluster::configure(["m1", "m2", "m3"].map(data).into());
    let backups = cluster.shared_dir("backups");
    let first =
        format!("--new --encoding LATIN1 --app-user shop --backup-dir {}", backups.display());
    let url = set_up_three(&mut cluster, "--engine postgresql", &first);
    assert_eq!(query(&url, "show server_encoding").unwrap(), "LATIN1");
    cluster.until("the schedule has made a backup", |it| {
        it.status()?["repositories"][0]["newest_unix_ms"].as_u64()
    });
    let again = format!("setup --yes --backup-dir {} --backup-every 24h", backups.display());
    let (_, out, messages) = cluster.at("m1", &words(&again));
    assert!(!messages.contains("not applied") && messages.contains("/ui\n"), "{messages}");
    assert!(out.lines().last().unwrap().contains("postgresql://"), "{out}");
    let changed = format!("{again} --backup-keep 1d");
    cluster.exits("m1", &words(&changed), 0, "`sempre config set backup_window_ms=1d`");
    let moved = format!("setup --yes --backup-dir {}", cluster.shared_dir("back").display());
    cluster.exits("m1", &words(&moved), 0, "--backup-dir was not applied");
    assert_eq!(drill(&cluster, "--to m2")["sessions_ended"], 0);
    assert_eq!(query(&url, "select count(*) from pg_roles where rolname ~ 'drill'").unwrap(), "0");

    let rule = "config hba add host shop shop 127.0.0.0/8 reject";
    assert!(cluster.at("m1", &words(rule)).2.contains("has no effect"));
    assert!(cluster.ok(&words(&format!("{rule} --position 1"))).starts_with("  1  host shop"));
    cluster.until("the rule applies", |_| {
        query(&url, "select 1").err().filter(|it| it.contains("pg_hba.conf rejects"))
    });
    cluster.ok(&words("config hba remove 1"));
    cluster.until("the rule is gone", |_| query(&url, "select 1").ok());

    let token = cluster.ok(&words("access add on-call --role operator --ttl 1h"));
    let (rest, ca) = (cluster.member("m2").rest(), cluster.member("m2").dir.join("tls/ca.pem"));
    let as_operator = |line: &str| {
        let mut command = sempre();
        command.env("SEMPRE_ACCESS_TOKEN", &token).env("SEMPRE_REST_URL", &rest);
        told(command.env("SEMPRE_CA_FILE", &ca).args(words(line)).output().unwrap()).0
    };
    assert_eq!(as_operator("config set parameters.work_mem=9MB"), 0);
    assert_eq!(as_operator("backup key"), 3);
    cluster.ok(&words("access remove on-call"));
    assert_eq!(as_operator("pause"), 3);
    (0..300).for_each(|_| drop(http_get(&rest, "/v1/audit")));
    cluster.ok_at("m2", &words("backup key"));
    assert!(cluster.member("m2").log().contains("on-call"));
    let stored = cluster.member("m3").dir.join("audit.jsonl");
    cluster.until("the entry is stored", |_| {
        std::fs::read_to_string(&stored).ok()?.find(r#""backup key","result":"ok""#)
    });

    cluster.kill_members(&["m1", "m2", "m3"]);
    cluster.run("m3");
    let log: Value = cluster.until("the log is read", |it| {
        let (code, out, _) = it.at("m3", &words("--json audit"));
        (code == 0).then(|| serde_json::from_str(&out).unwrap())
    });
    let entries = log["entries"].as_array().unwrap();
    let named = entries.iter().filter(|it| it["name"] == "on-call");
    let named: Vec<_> =
        named.map(|it| ["request", "result"].map(|key| it[key].as_str().unwrap())).collect();
    assert_eq!(named, [["config set parameters.work_mem=9MB", "ok"], ["backup key", "refused"]]);
    assert!(
        entries.len() < 150
            && !log.to_string().contains(token.trim())
            && !log.to_string().contains("Pw-"),
        "{log}"
    );
}

#[test]
fn setup_with_bad_input_changes_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let at = dir.path().display();
    for (options, cause) in [
        ("--app-user a;b", "letters, digits"),
        ("--allow 10.0.0.0/33", "invalid"),
        ("--set lease=1", "no policy key"),
        ("--backup-dir /b --backup-every often", "backup_interval_ms"),
        ("--port rest", "KEY=PORT"),
        ("--join nonsense", "token"),
    ] {
        let line = format!(
            "--config {at}/a.toml setup --yes --new --engine postgresql --name a --address 127.0.0.1 --dir {at}/a {options}"
        );
        let (code, _, error) = crate::common::run(&words(&line));
        assert!(code == 2 && error.contains(cause), "{options}: {error}");
        assert_eq!(dir.path().read_dir().unwrap().count(), 0);
    }
}
