//! The `[parameters]` table overrides the cluster's parameters on one member.

use crate::common::cluster::{Cluster, data};
use sempre_model::Condition;

/// Writes the table, and reloads the member.
fn reload(cluster: &mut Cluster, member: &str, lines: &str) -> (i32, String, String) {
    cluster.member_mut(member).spec.more = format!("[parameters]\n{lines}");
    cluster.rewrite_config(member);
    cluster.at(member, &["reload"])
}

#[test]
fn member_parameters_are_checked_applied_shown_and_not_cloned() {
    let mut cluster = Cluster::formed(vec![data("m1"), data("m2")], &[]);
    let own = "Work_Mem = '9MB'\nenable_seqscan = false\nrandom_page_cost = 1.5\napp.shard = 7";
    assert_eq!(reload(&mut cluster, "m1", own).0, 0);
    for (name, value) in [
        ("work_mem", "9MB"),
        ("enable_seqscan", "off"),
        ("random_page_cost", "1.5"),
        ("app.shard", "7"),
    ] {
        cluster.until_sql("m1", &format!("show {name}"), value);
    }
    for (lines, why) in [
        ("work_men = '1MB'", "work_men"),
        ("work_mem = 'much'", "much"),
        ("work_mem = [1]", "a string, a number or a boolean"),
        ("work_mem = 100\nWORK_MEM = 200", "twice"),
        ("fsync = false", "managed by sempre"),
        ("max_connections = 500", "same on all members"),
        ("recovery_min_apply_delay = '1h'", "replay_delay_ms"),
        ("shared_preload_libraries = 'missing'", "missing"),
    ] {
        let (code, _, error) = reload(&mut cluster, "m1", lines);
        assert!(code != 0 && error.contains(why), "{lines}: {error}");
    }
    assert_eq!(cluster.sql("m1", "show work_mem"), "9MB");
    assert_eq!(reload(&mut cluster, "m1", own).0, 0);

    cluster.member_mut("m2").spec.more = "[parameters]\nwal_level = 'logical'".into();
    cluster.rewrite_config("m2");
    cluster.fails("m2", &["join", cluster.ok(&["token"]).trim()], "same on all members");
    cluster.member_mut("m2").spec.more = "[parameters]\nshared_buffers = '20MB'".into();
    cluster.rewrite_config("m2");
    cluster.join("m2");
    cluster.until_healthy();
    assert_eq!(cluster.sql("m2", "show work_mem; show shared_buffers"), "4MB\n20MB");

    cluster.exits("m2", &["config", "set", "postgresql.work_mem=5MB"], 0, "m1 overrides work_mem");
    cluster.exits("m1", &["config", "set", "postgresql.work_mem=much"], 2, "SEMPRE-0033");
    cluster.until_sql("m2", "show work_mem", "5MB");
    assert_eq!(cluster.sql("m1", "show work_mem"), "9MB");
    assert!(cluster.ok(&["config", "show"]).contains("m2 overrides shared_buffers"));

    assert_eq!(reload(&mut cluster, "m1", "").0, 0);
    cluster.until_sql("m1", "show work_mem", "5MB");
    assert_eq!(reload(&mut cluster, "m2", "shared_buffers = '24MB'").0, 0);
    cluster.until_condition(Condition::RestartNeeded, "m2 waits for a restart");
    cluster.ok(&["restart", "m2"]);
    cluster.until_sql("m2", "show shared_buffers", "24MB");
    cluster.until_healthy();
}
