//! Rehearsals and runs with the other engines.

use crate::{
    common::cluster::{Cluster, Spec, data},
    plans::{PlanFile, states, until_archived},
};
use std::{env, path::PathBuf, process::Command};

/// A cluster of one member with a backup.
fn cluster(engine: &str, bin_dir: Option<PathBuf>) -> Cluster {
    let more = bin_dir.map(|dir| format!("[{engine}]\nbin_dir = '{}'", dir.display()));
    let spec = Spec { more: more.unwrap_or_default(), ..data("m1") };
    let mut cluster = Cluster::configure(vec![spec]);
    cluster.init("m1", &["--engine", engine]);
    cluster.run("m1");
    cluster.primary_is("m1");
    cluster.add_repository();
    cluster.ok(&["backup", "run"]);
    cluster
}

fn rehearse_and_run(engine: &str, bin_dir: Option<PathBuf>) {
    let cluster = cluster(engine, bin_dir);
    let socket = cluster.member("m1").dir.join(format!("run/{engine}.sock"));
    let socket = Some(socket).filter(|path| path.exists());
    let socket = socket.unwrap_or_else(|| cluster.member("m1").dir.join("run/mariadb.sock"));
    let setup = "CREATE USER app IDENTIFIED BY 'x'; CREATE DATABASE t; GRANT ALL ON t.* TO app; \
        CREATE TABLE t.w (id INT PRIMARY KEY); INSERT INTO t.w VALUES (1)";
    let mut client = Command::new("mariadb");
    client.args(["--no-defaults", "--socket"]).arg(socket).args(["-e", setup]);
    assert!(client.status().unwrap().success());
    until_archived(&cluster);

    let count = "do = 'wait-query'\ntimeout = '30s'\nuser = 'app'\ndatabase = 't'\n\
        query = 'SELECT COUNT(*) FROM w'";
    let writes =
        "do = 'command'\nsafe_in_test = true\nrun = 'mariadb t -e \"INSERT INTO w VALUES (2)\"'";
    let first = "do = 'switchover'\nto = 'm1'";
    let steps = [first, writes, &format!("{count}\nexpect = '2'")];
    let plan = PlanFile::new(&cluster.member("m1").config, &steps);
    let report = plan.ok("test");
    assert_eq!((states(&report).as_str(), &report["rpo_ms"]), ("passed passed passed", &0.into()));
    assert!(plan.has_no_copies());
    plan.until_no_process_is_left();

    plan.write(&[first, &format!("{count}\nexpect = '1'")]);
    assert!(plan.command("run").env("MYSQL_PWD", "x").status().unwrap().success());
}

#[test]
fn mariadb_plan_is_rehearsed_on_a_copy() {
    rehearse_and_run("mariadb", None);
}

#[test]
fn mysql_plan_is_rehearsed_on_a_copy() {
    let named = env::var_os("SEMPRE_MYSQLD").map(PathBuf::from);
    let mysqld = named.unwrap_or_else(|| "/var/tmp/sempre-mysql/usr/sbin/mysqld".into());
    rehearse_and_run("mysql", mysqld.parent().map(PathBuf::from));
}

#[test]
fn mongodb_plan_is_rehearsed_on_a_copy() {
    let named = env::var_os("SEMPRE_MONGODB_BIN").map(PathBuf::from);
    let bin = named.unwrap_or_else(|| "/var/tmp/sempre-mongodb-8.0/bin".into());
    let cluster = cluster("mongodb", Some(bin.clone()));
    let export = format!(
        "do = 'command'\nsafe_in_test = true\n\
         run = '{}/mongoexport --uri \"$MONGODB_URI\" -d admin -c system.version -o out'",
        bin.display()
    );
    let plan = PlanFile::new(&cluster.member("m1").config, &["do = 'switchover'", &export]);
    assert_eq!(states(&plan.ok("test")), "passed passed");
    assert!(plan.read("out").contains("featureCompatibilityVersion") && plan.has_no_copies());
    plan.write(&["do = 'wait-query'\nquery = 'x'"]);
    plan.fails("check", 2, &["does not support MongoDB"]);
}
