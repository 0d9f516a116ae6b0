//! Settings that safety depends on are set back, and other risks are reported.

use super::start;
use crate::common::cluster::Cluster;
use sempre_model::Condition;
use std::{fs::OpenOptions, io::Write, path::Path};

#[test]
fn unsafe_settings_are_set_back_or_reported() {
    let settings = [
        "postgresql.work_mem=8MB",
        "postgresql.archive_mode=on",
        "postgresql.archive_command=true",
    ];
    let mut cluster = start(&["m1", "m2"], &settings);
    overrides_are_set_back(&cluster);
    override_is_removed_before_a_start(&mut cluster);
    risks_are_warnings(&cluster);
    hanging_archiver_does_not_hold_up_a_switchover(&cluster);
}

fn append(file: &Path, line: &str) {
    writeln!(OpenOptions::new().append(true).open(file).unwrap(), "{line}").unwrap();
}

fn overrides_are_set_back(cluster: &Cluster) {
    let overrides = [
        ("m1", "synchronous_commit", "local"),
        ("m1", "synchronous_standby_names", "''"),
        ("m1", "full_page_writes", "off"),
        ("m2", "fsync", "off"),
        ("m2", "primary_conninfo", "''"),
    ];
    for (member, name, value) in overrides {
        let before = cluster.sql(member, &format!("show {name}"));
        cluster.sql(member, &format!("alter system set {name} = {value}"));
        cluster.sql(member, "select pg_reload_conf()");
        cluster.until_event(&format!("{member}: set {name} back"));
        cluster.until_sql(member, &format!("show {name}"), &before);
    }
    append(cluster.sql("m1", "show config_file").as_ref(), "fsync = off");
    cluster.sql("m1", "select pg_reload_conf()");
    cluster.until_event("m1: set the generated configuration back");
    cluster.until_sql("m1", "show fsync", "on");

    let hba = cluster.sql("m2", "show hba_file");
    let rules = std::fs::read_to_string(&hba).unwrap();
    std::fs::write(&hba, format!("local all all reject\n{rules}")).unwrap();
    cluster.until_event("m2: set the generated configuration back");
    assert_eq!(std::fs::read_to_string(&hba).unwrap(), rules);
}

fn override_is_removed_before_a_start(cluster: &mut Cluster) {
    cluster.stop("m2");
    append(&cluster.data_dir("m2").join("postgresql.auto.conf"), "synchronous_commit = 'off'");
    append(&cluster.data_dir("m2").join("postgresql.conf"), "fsync = off");
    cluster.run("m2");
    let show = "select current_setting('synchronous_commit'), current_setting('fsync')";
    let direct = cluster.member("m2").direct();
    let first = cluster.until("m2 answers", |_| crate::common::cluster::query(&direct, show).ok());
    assert_eq!(first, "on|on");
    cluster.until_event("m2: set synchronous_commit back");
    cluster.until_healthy();
}

fn risks_are_warnings(cluster: &Cluster) {
    let own = cluster.data_dir("m2").join("postgresql.conf");
    let correct = std::fs::read(&own).unwrap();
    append(&own, "no_such_parameter = 1");
    cluster.ok(&[
        "config",
        "set",
        "postgresql.max_wal_size=8MB",
        "postgresql.archive_command=false",
    ]);
    for statement in [
        "alter system set work_mem = '7MB'",
        "alter database template1 set synchronous_commit = local",
        "select pg_create_physical_replication_slot('forgotten', true)",
    ] {
        cluster.sql("m1", statement);
    }
    cluster.write_local("m1", 12_000);
    for (condition, words) in [
        (Condition::ConfigurationFileInvalid, "m2 cannot reload"),
        (
            Condition::ParameterOverridden,
            "on m1, ALTER SYSTEM overrides the cluster's value of work_mem",
        ),
        (
            Condition::SynchronousCommitWeakened,
            "on m1, synchronous_commit is local for database template1",
        ),
        (Condition::InactiveSlot, "slot forgotten"),
        (Condition::ArchiveCommandFailing, "fails on m1"),
    ] {
        cluster.until_condition(condition, words);
    }
    std::fs::write(&own, correct).unwrap();
    for statement in [
        "alter system reset work_mem",
        "alter database template1 reset all",
        "select pg_drop_replication_slot('forgotten')",
    ] {
        cluster.sql("m1", statement);
    }
    cluster.ok(&["config", "set", "postgresql.archive_command=true"]);
    cluster.until_sql("m1", "show archive_command", "true");
    cluster.sql("m1", "select pg_switch_wal()");
    cluster.until_healthy();
}

fn hanging_archiver_does_not_hold_up_a_switchover(cluster: &Cluster) {
    cluster.ok(&["config", "set", "postgresql.archive_command=sleep 600"]);
    cluster.until_sql("m1", "show archive_command", "sleep 600");
    cluster.sql("m1", "insert into w values (1)");
    cluster.switchover(&[]);
    cluster.primary_is("m2");
    // A shutdown that runs into its time limit has no such event.
    cluster.until_event("m1: stopped without waiting for the archiver");
    cluster.has_rows(&[1]);
}
