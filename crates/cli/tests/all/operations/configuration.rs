//! A change of the configuration cannot take the cluster down.

use crate::common::{
    cluster::{Cluster, data, query, witness},
    sempre, told,
};
use serde_json::{Value, json};
use std::fs;

fn set(cluster: &Cluster, member: &str, settings: &[&str]) -> (i32, String, String) {
    let settings: Vec<_> = settings.iter().map(|setting| format!("postgresql.{setting}")).collect();
    let settings = settings.iter().map(String::as_str);
    cluster.at(member, &["config", "set"].into_iter().chain(settings).collect::<Vec<_>>())
}

fn set_ok(cluster: &Cluster, member: &str, settings: &[&str]) {
    let (code, _, error) = set(cluster, member, settings);
    assert_eq!(code, 0, "{settings:?}: {error}");
}

pub fn shared(cluster: &Cluster) -> Value {
    cluster.json(&["config", "show"])
}

pub fn show(cluster: &Cluster, member: &str, name: &str) -> Option<String> {
    cluster.try_sql(member, &format!("show {name}")).ok()
}

pub fn until_shown(cluster: &Cluster, member: &str, name: &str, value: &str) {
    cluster.until_sql(member, &format!("show {name}"), value);
}

fn changes_that_the_server_rejects_are_refused(cluster: &Cluster) {
    let before = shared(cluster);
    for (settings, cause) in [
        (&["shared_preload_libraries=pg_stat_statement"][..], "pg_stat_statement"),
        (&["max_connections=5", "superuser_reserved_connections=5"], "must be less than"),
        (&["ssl_cert_file=missing.crt", "ssl_key_file=missing.key"], "missing.crt"),
        (&["wal_level=logical", "hot_standby_feedback=f"], "hot_standby_feedback"),
        (&["Synchronous_Commit='FALSE'"], "durability"),
    ] {
        let (code, _, error) = set(cluster, "m2", settings);
        assert!(code == 2 && error.contains("SEMPRE-0033") && error.contains(cause), "{error}");
    }

    let line = "hostssl all all 10.9.0.0/24 cert clientcert=1";
    let mut edit = sempre();
    edit.arg("--config").arg(&cluster.member("m1").config).args(["config", "edit"]);
    edit.env_remove("VISUAL").env("EDITOR", format!(r#"sed -i 's|^hba = \[|&"{line}",|'"#));
    let (code, _, error) = told(edit.output().unwrap());
    assert!(code == 2 && error.contains("SEMPRE-0034") && error.contains(line), "{error}");

    let (code, _, error) = set(cluster, "w1", &["work_mem=8 apples"]);
    assert!(code == 2 && error.contains("work_mem"), "a data member checks it: {error}");
    assert_eq!(shared(cluster), before);
}

fn names_and_values_are_read_as_the_server_reads_them(cluster: &Cluster) {
    let settings =
        ["Work_Mem='9MB'", "WAL_LEVEL=hot_standby", "hot_standby=t", "max_wal_senders=5", "ssl=y"];
    set_ok(cluster, "w1", &settings);
    assert_eq!(
        shared(cluster)["parameters"],
        json!({"work_mem": "9MB", "wal_level": "replica", "max_wal_senders": "20", "ssl": "on"})
    );
    until_shown(cluster, "m2", "work_mem", "9MB");
    set_ok(cluster, "m1", &["WORK_MEM=", "wal_level=", "hot_standby=", "max_wal_senders=", "SSL="]);
    assert_eq!(shared(cluster)["parameters"], json!({}));
    until_shown(cluster, "m2", "work_mem", "4MB");
}

fn member_that_lacks_a_file_keeps_its_last_configuration(cluster: &mut Cluster) {
    let install = |cluster: &Cluster, member: &str| {
        let authority = cluster.member(member).dir.join("tls/ca.pem");
        fs::hard_link(authority, cluster.data_dir(member).join("clients.pem")).unwrap();
    };
    install(cluster, "m1");
    set_ok(cluster, "m1", &["ssl_ca_file=clients.pem", "work_mem=10MB"]);
    until_shown(cluster, "m1", "work_mem", "10MB");
    cluster.until_logged("m2", "could not load root certificate file");

    // The last configuration survives a restart of the whole member.
    cluster.stop("m2");
    cluster.run("m2");
    until_shown(cluster, "m2", "work_mem", "4MB");
    cluster.until_sql("m2", "select status from pg_stat_wal_receiver", "streaming");

    install(cluster, "m2");
    cluster.ok_at("m2", &["reload"]);
    until_shown(cluster, "m2", "work_mem", "10MB");
    cluster.until_healthy();
}

/// A trial start has no data, so it cannot know that a prepared transaction needs the parameter.
#[test]
fn server_that_fails_to_start_uses_the_parameters_of_its_last_start() {
    let mut cluster = Cluster::formed(vec![data("m1")], &[]);
    let restart = |cluster: &mut Cluster| {
        cluster.stop("m1");
        cluster.run("m1");
    };
    set_ok(&cluster, "m1", &["max_prepared_transactions=2"]);
    restart(&mut cluster);
    until_shown(&cluster, "m1", "max_prepared_transactions", "2");
    let server = cluster.member("m1").direct();
    query(&server, "begin; insert into w values (1); prepare transaction 'kept'").unwrap();

    set_ok(&cluster, "m1", &["max_prepared_transactions=0"]);
    restart(&mut cluster);
    cluster.until_logged("m1", "the next start uses the last parameters that worked");
    until_shown(&cluster, "m1", "max_prepared_transactions", "2");
    query(&server, "commit prepared 'kept'").unwrap();

    restart(&mut cluster);
    until_shown(&cluster, "m1", "max_prepared_transactions", "0");
    assert_eq!(query(&server, "select id from w").unwrap(), "1");
}

mod smoke {
    use super::*;

    #[test]
    fn changes_are_checked_and_each_member_keeps_a_configuration_that_works() {
        let mut cluster = Cluster::start(vec![data("m1"), data("m2"), witness("w1")], &[]);
        changes_that_the_server_rejects_are_refused(&cluster);
        names_and_values_are_read_as_the_server_reads_them(&cluster);
        member_that_lacks_a_file_keeps_its_last_configuration(&mut cluster);
    }
}
