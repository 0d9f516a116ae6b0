//! Loading the output of `pg_dumpall`.

use crate::common::{
    cluster::{Cluster, data},
    program, psql, told,
};
use std::process::Command;

#[test]
fn dump_of_another_cluster_loads_and_leaves_the_agents_in_control() {
    let other = Cluster::formed(vec![data("o1")], &[]);
    other.sql("o1", "create table moved as select 1; create role app login");
    other.sql("o1", "create database shop owner app");
    let cluster = Cluster::start(vec![data("m1"), data("m2")], &[]);
    let file = other.folder.path().join("dump.sql");
    for (options, next) in [(&[][..], "m2"), (&["--clean", "--if-exists"], "m1")] {
        let mut dump = Command::new(program("pg_dumpall"));
        dump.args(options).args(["-d", &other.member("o1").direct(), "-f"]).arg(&file);
        assert!(dump.status().unwrap().success());
        let generation = cluster.until_healthy()["generation"].clone();
        let mut load = psql();
        load.args(["-v", "ON_ERROR_STOP=0", &cluster.member(next).read_write(), "-f"]).arg(&file);
        let (code, _, errors) = told(load.output().unwrap());
        let concerns_database = |line: &str| line.contains("ERROR") && line.contains("database");
        assert!(code == 0 && !errors.lines().any(concerns_database), "{errors}");
        assert_eq!(cluster.until_healthy()["generation"], generation);
        cluster.switchover(&["--to", next]);
        cluster.until_healthy();
        // A database that was not dropped would have the row twice.
        assert_eq!(cluster.sql(next, "select count(*) from moved"), "1");
    }
}

/// The agent must log in again while `DROP DATABASE` blocks logins and waits for its old sessions.
#[test]
fn database_postgres_can_be_dropped_right_after_the_role_of_the_agent() {
    let cluster = Cluster::start(vec![data("m1"), data("m2")], &[]);
    // A failed login leaves the router with an idle session for its lookups, and an empty pool.
    let stranger = format!("{}&user=nobody", cluster.member("m1").read_write());
    let (_, _, refusal) = told(psql().args([&stranger, "-c", "select 1"]).output().unwrap());
    assert!(refusal.contains("FATAL"), "{refusal}");
    let mut script = psql();
    script.args(["-v", "ON_ERROR_STOP=0", &cluster.member("m1").direct()]);
    for statement in [
        "\\connect template1",
        "drop role sempre",
        "drop database postgres",
        "select application_name, query from pg_stat_activity where datname = 'postgres'",
        "create database postgres template template0",
    ] {
        script.args(["-c", statement]);
    }
    let (code, sessions, errors) = told(script.output().unwrap());
    assert_eq!((code, errors.as_str()), (0, ""), "{sessions}");
    cluster.until_healthy();
}
