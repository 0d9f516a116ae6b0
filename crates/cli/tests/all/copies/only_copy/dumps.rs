//! Loading the output of `pg_dumpall`.

use super::{PATIENT, sql};
use crate::common::{
    cluster::{Cluster, data},
    program, psql, told,
};
use std::process::Command;

#[test]
fn dump_of_another_cluster_loads_and_leaves_the_agents_in_control() {
    let mut other = Cluster::configure(vec![data("o1")]);
    other.form(&PATIENT);
    sql(&other, "o1", "create table moved as select 1; create role app login");
    sql(&other, "o1", "create database shop owner app");
    let cluster = Cluster::start(vec![data("m1"), data("m2")], &PATIENT);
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
        assert_eq!(sql(&cluster, next, "select count(*) from moved"), "1");
    }
}
