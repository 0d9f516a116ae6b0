//! Requests of Patroni's users, and the fields that their monitoring reads.

use super::{Rig, rig};
use crate::common::{NOW, change_database, change_record, change_seen, id, silence};
use sempre_model::{Lsn, Policy, observation::Replay};
use serde_json::{Value, json};

async fn configure(rig: &Rig, method: &str, request: Value) -> Value {
    let (code, body) = rig.act(method, "/config", request).await;
    assert_eq!(code, 200, "{body}");
    serde_json::from_str(&body).unwrap()
}

fn ignored(response: &Value) -> Vec<&str> {
    response["ignored"].as_object().unwrap().keys().map(String::as_str).collect()
}

#[tokio::test]
async fn put_of_a_patroni_configuration_names_ignored_keys_and_keeps_durability() {
    let rig = rig("m1");
    let stored = json!({"DateStyle": "ISO", "max_wal_senders": 40, "work_mem": "8MB"});
    configure(&rig, "PATCH", json!({"strict": true, "postgresql": {"parameters": stored}})).await;
    let request = json!({
        "ttl": "30", "loop_wait": 10, "synchronous_mode_strct": false, "slots": {"a": null},
        "postgresql": {
            "use_pg_rewind": true, "use_slots": false,
            "parameters": {
                "DateStyle": "German", "fsync": false, "hot_standby": "on", "max_wal_senders": 5,
                "synchronous_commit": "local", "wal_keep_segments": 8, "wal_level": "hot_standby",
            },
        },
    });
    let response = configure(&rig, "PUT", request).await;
    assert_eq!(
        ignored(&response).join(" ").replace("postgresql.parameters.", ""),
        "loop_wait fsync hot_standby max_wal_senders synchronous_commit wal_keep_segments \
         postgresql.use_slots slots synchronous_mode_strct"
    );
    let reason = response["ignored"]["synchronous_mode_strct"].as_str().unwrap();
    assert!(reason.contains("`synchronous_mode_strict`"), "{reason}");
    assert!(response["warnings"].to_string().contains("were reset: work_mem"), "{response}");

    let config = rig.get("/v1/config").await;
    let switchover_wait_ms = 60_000.into();
    let policy =
        Policy { lease_ttl_ms: 30_000, strict: true, switchover_wait_ms, ..Policy::default() };
    assert_eq!(serde_json::from_value::<Policy>(config["policy"].clone()).unwrap(), policy);
    let kept = json!({"datestyle": "German", "max_wal_senders": "40", "wal_level": "replica"});
    assert_eq!(config["parameters"], kept);

    rig.agent.asked();
    configure(&rig, "PUT", response).await;
    assert_eq!(rig.agent.asked(), [], "a response that is sent back changes nothing");
    rig.server.shutdown().await;
}

#[tokio::test]
async fn null_selects_sempres_default_and_weaker_durability_is_reported() {
    let rig = rig("m1");
    let initial = rig.get("/config").await;
    let stronger = json!({
        "synchronous_mode_strict": true, "synchronous_node_count": 2, "detect_ms": 900,
        "postgresql": {"parameters": {"work_mem": "8MB"}, "pg_hba": ["local all all peer"]},
    });
    let response = configure(&rig, "PATCH", stronger).await;
    assert_eq!((&response["detect_ms"], response.get("warnings")), (&json!(900), None));

    let reset = json!({"synchronous_mode_strict": null, "synchronous_node_count": null,
        "detect_ms": null, "maximum_lag_on_failover": null, "postgresql": null});
    let warnings = configure(&rig, "PATCH", reset).await["warnings"].to_string();
    assert!(warnings.contains("strict is off") && warnings.contains("from 2 to 1"), "{warnings}");
    assert_eq!(rig.get("/config").await, initial);

    let response = configure(&rig, "PATCH", json!({"synchronous_mode": "OFF"})).await;
    assert!(response["warnings"].to_string().contains("lose acknowledged commits"), "{response}");
    assert_eq!(configure(&rig, "PATCH", json!({"synchronous_mode": null})).await, initial);
    rig.server.shutdown().await;
}

#[tokio::test]
async fn paused_replay_shows_in_the_member_and_cluster_documents() {
    let rig = rig("m2");
    rig.agent.change(|s| {
        change_database(s, "m2", |d| {
            d.replay = Replay { paused: true, last_commit_unix_ms: Some(NOW - 750), delay_ms: 0 };
            d.replay_lsn = Lsn(d.lsn.0 - 4_096);
        });
    });
    let xlog = rig.get("/patroni").await["xlog"].take();
    assert_eq!(xlog["paused"], true);
    assert_eq!(xlog["replayed_timestamp"], "2026-01-31 11:59:59.25+00:00");
    let member = rig.get("/cluster").await["members"][1].take();
    assert_eq!((&member["receive_lag"], &member["lag"]), (&json!(0), &json!(4_096)));
    rig.server.shutdown().await;
}

#[tokio::test]
async fn cluster_document_claims_no_lag_and_no_leader_that_it_does_not_know() {
    let rig = rig("m2");
    let member = async |index: usize| rig.get("/cluster").await["members"][index].take();
    rig.agent.change(|s| silence(s, "m3", 9_000));
    assert_eq!(member(2).await["lag"], "unknown");
    rig.agent.change(|s| drop(s.seen.remove(&id("m3"))));
    assert_eq!(member(2).await.get("timeline"), Some(&Value::Null));

    rig.agent.change(|s| change_seen(s, "m1", |seen| seen.lease = None));
    assert_eq!(member(0).await["role"], "replica");
    rig.agent.change(|s| drop(s.seen.remove(&id("m1"))));
    let leader = member(0).await;
    assert_eq!((&leader["state"], &leader["timeline"]), (&json!("unknown"), &json!(2)));
    rig.agent.change(|s| change_record(s, |r| r.primary = None));
    assert_eq!(member(1).await["lag"], "unknown");
    rig.server.shutdown().await;
}
