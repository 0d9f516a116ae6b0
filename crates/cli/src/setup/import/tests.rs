//! Tests of the translation.

use super::{translate::*, yaml};
use serde_json::{Value, json};

const FILE: &str = "
scope: shop
name: DB1.example
etcd3: {password: hunter2}
base: &base {work_mem: 8MB, jit: no}
tags: {failover_priority: 3, nosync: yes, rack: a}
postgresql:
  callbacks: {on_start: \"/bin/vip 'a b'\", on_stop: gone, on_reload: /bin/vip}
  recovery_conf: {recovery_min_apply_delay: 1h, restore_command: cp a b}
  parameters: {<<: *base, unix_socket_permissions: 0700, max_connections: 5}
";

fn import(file: &str, dynamic: Value) -> Result<Import, String> {
    let own = json!({"patroni": {"name": "DB1.example", "scope": "shop"}});
    let me = json!({"name": "DB1.example", "role": "leader", "host": "127.0.0.1", "port": 5433});
    let machine = Machine {
        dir: "/s".into(),
        data_dir: "/d".into(),
        user: "postgres".into(),
        is_taken: |_, port| port == 6432,
        find_program: |name| name.starts_with('/').then(|| name.into()),
    };
    translate(yaml::parse(file)?, &own, dynamic, &json!({"members": [me]}), &machine)
}

#[test]
fn every_key_is_translated_or_reported() {
    let dynamic = json!({"ttl": 30, "synchronous_mode": true, "typo": 1,
        "slots": {"dr": null, "db1_example": {"type": "physical"}, "cdc": {"plugin": "pgoutput"}},
        "postgresql": {"parameters": {"work_mem": "4MB", "fsync": "off", "max_slot_wal_keep_size": 2}}});
    let import = import(FILE, dynamic).unwrap();
    let config: toml::Table = import.config.parse().unwrap();
    let config = serde_json::to_value(config).unwrap();
    assert_eq!(
        (&config["name"], &config["ports"]["read_write"]),
        (&json!("db1-example"), &json!(6442))
    );
    assert_eq!(config["hooks"], json!({"on_start": ["/bin/vip", "a b"]}));
    assert_eq!(
        config["tags"],
        json!({"never_primary": false, "priority": 2, "no_sync": true, "replay_delay_ms": 3_600_000})
    );
    assert_eq!(
        config["parameters"],
        json!({"work_mem": "8MB", "jit": "off", "unix_socket_permissions": "0700", "restore_command": "cp a b"})
    );
    assert_eq!(import.policy, ["durability=sync", "slot_max_wal_bytes=2097152"]);
    for change in ["physical_slots=dr", "postgresql.work_mem=4MB", "postgresql.jit="] {
        assert!(import.later.iter().any(|later| later == change), "{:?}", import.later);
    }
    let dropped: Vec<_> = import.dropped.keys().map(|key| key.replace("postgresql.", "")).collect();
    let expected = "base.jit base.work_mem etcd3 callbacks.on_reload callbacks.on_stop parameters.fsync \
        parameters.max_connections tags.rack ttl typo";
    assert_eq!(dropped.join(" "), expected);
    assert!(!format!("{import:?}").contains("hunter2"));
}

#[test]
fn unusable_input_is_refused_with_the_reason() {
    for (file, dynamic, reason) in [
        ("name: other", json!({}), "Patroni reports"),
        ("tags: {nofailover: maybe}", json!({}), "not valid for `nofailover`"),
        ("tags: [a]", json!({}), "not a mapping"),
        ("a: 1\n---\nb: 2", json!({}), "more than one"),
        ("a: [", json!({}), "line"),
        ("a: 1", json!({"standby_cluster": {"host": "x"}}), "not supported"),
    ] {
        let error = import(file, dynamic).unwrap_err();
        assert!(error.contains(reason), "{file}: {error}");
    }
}
