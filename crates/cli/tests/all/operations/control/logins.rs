//! Nothing that blocks an ordinary login blocks the agent.

use super::{Client, primary, start};
use crate::common::{
    cluster::{Cluster, query, witness},
    demo::Demo,
    sempre,
    writer::Writer,
};
use sempre_model::Condition;

const END_SESSIONS: &str = "select count(pg_terminate_backend(pid)) from pg_stat_activity \
    where application_name = 'sempre' or usename = 'sempre_replication'";

#[test]
fn agent_repairs_its_roles_and_logs_in_despite_settings_and_exhausted_connections() {
    let mut cluster = start(&["m1", "m2"], &["postgresql.max_connections=20"]);
    // The third voter renews the lease of m2 for as long as the agent of m1 is down.
    cluster.place(witness("w"));
    cluster.join("w");
    cluster.until_healthy();
    roles_are_repaired(&cluster);
    role_and_server_settings_do_not_reach_the_agent(&cluster);
    switchover_succeeds_without_a_free_connection(&mut cluster);
}

fn roles_are_repaired(cluster: &Cluster) {
    for (change, event) in [
        (
            "alter role sempre_replication password 'rotated'",
            "sempre_replication had another password",
        ),
        (
            "alter role sempre password 'rotated' valid until '2001-01-01'",
            "sempre had a VALID UNTIL",
        ),
        ("alter role sempre nosuperuser nologin connection limit 0", "sempre had NOSUPERUSER"),
        (
            "alter role sempre rename to old; drop owned by sempre_replication; \
             drop role sempre_replication",
            "sempre_replication was dropped or renamed",
        ),
    ] {
        // Without its open sessions the agent has to log in again first.
        let local = "set synchronous_commit = local; begin";
        cluster.sql("m1", &format!("{local}; {change}; commit; {END_SESSIONS}"));
        cluster.until_event(event);
    }
    let template = cluster.member("m1").direct().replace("/postgres?", "/template1?");
    let close = "set synchronous_commit = local; alter database postgres allow_connections false";
    query(&template, close).unwrap();
    query(&template, END_SESSIONS).unwrap();
    cluster.until_event("database postgres did not allow connections");
    let in_template = "select count(*) from pg_stat_activity where datname = 'template1'";
    cluster.until_sql("m1", in_template, "0");
    cluster.until_healthy();
    assert_eq!(primary(cluster), "m1");
    let rules = std::fs::read_to_string(cluster.sql("m1", "show hba_file")).unwrap();
    assert!(!rules.contains("temporary"), "{rules}");
}

fn role_and_server_settings_do_not_reach_the_agent(cluster: &Cluster) {
    for setting in [
        "role = pg_monitor",
        "session_preload_libraries = missing",
        "statement_timeout = 1",
        "idle_session_timeout = 1",
        "default_transaction_read_only = on",
        "default_transaction_isolation = serializable",
        "search_path = nowhere",
        "client_encoding = 'EUC_JP'",
    ] {
        cluster.sql("m1", &format!("alter role sempre set {setting}"));
    }
    cluster.until_sql("m2", "select cardinality(setconfig) from pg_db_role_setting", "8");
    cluster.sql("m2", END_SESSIONS);
    cluster.switchover(&[]);
    cluster.primary_is("m2");
    cluster.until_healthy();
}

fn switchover_succeeds_without_a_free_connection(cluster: &mut Cluster) {
    let writer = Writer::start(&cluster.member("m1").read_write(), 0);
    let rows = writer.stop();
    // The superuser's sessions also take the slots that the stopped agent has left.
    cluster.kill_agent("m1");
    let mut clients = fill(cluster, "m1");
    cluster.run("m1");
    cluster.until_condition(
        Condition::ConnectionsNearlyExhausted,
        "connections are nearly exhausted on m1",
    );
    clients.extend(fill(cluster, "m2"));
    cluster.until_condition(
        Condition::ConnectionsNearlyExhausted,
        "connections are nearly exhausted on m2",
    );
    cluster.ok_at("m2", &["switchover", "--yes", "--force", "--to", "m1"]);
    let end = "select count(pg_terminate_backend(pid)) from pg_stat_activity \
        where wait_event = 'PgSleep'";
    query(&format!("{}&replication=database", cluster.member("m1").direct()), end).unwrap();
    cluster.primary_is("m1");
    cluster.until_healthy();
    cluster.has_rows(&rows);
}

/// Takes all free connections of a member, including those reserved for superusers.
fn fill(cluster: &Cluster, member: &str) -> Vec<Client> {
    let dsn = cluster.member(member).direct();
    let mut clients = Vec::new();
    cluster.until("no connection is free", |_| {
        if query(&dsn, "select").is_err_and(|error| error.contains("too many clients")) {
            return Some(());
        }
        clients.extend((0..10).map(|_| Client::start(&dsn, "select pg_sleep(600)")));
        None
    });
    clients
}

#[test]
fn members_clone_and_stream_despite_libpq_variables_in_the_environment() {
    let variables = [
        ("PGTARGETSESSIONATTRS", "standby"),
        ("PGSERVICE", "missing"),
        ("PGPASSWORD", "wrong"),
        ("PGSSLMINPROTOCOLVERSION", "wrong"),
    ];
    let demo = Demo::by(sempre().envs(variables), "demo", &[]);
    let streaming = "select count(*) from pg_stat_replication";
    crate::common::until("both standbys stream", || {
        (query(demo.text("read_write"), streaming).ok()? == "2").then_some(())
    });
}
