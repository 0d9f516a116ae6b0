//! `sempre demo --json`, as scripts use it, on real databases.

mod common;

use common::{demo::Demo, processes_below, psql, sempre, told, until};
use serde_json::Value;
use std::{
    fs,
    path::{Path, PathBuf},
};

impl Demo {
    fn member(&self, number: usize) -> &Value {
        &self.ready["members"][number]
    }

    fn status(&self) -> Option<Value> {
        let (code, out, _) = self.sempre(&["status", "--json"]);
        (code == 0).then(|| serde_json::from_str(&out).unwrap())
    }

    fn sql(&self, dsn: &str, statement: &str) -> String {
        let mut command = psql();
        let (code, out, err) =
            told(command.args([self.text(dsn), "-c", statement]).output().unwrap());
        assert_eq!(code, 0, "{statement}: {err}");
        out.trim().to_owned()
    }

    fn signal(&self, signal: nix::sys::signal::Signal) {
        let pid = nix::unistd::Pid::from_raw(i32::try_from(self.child.id()).unwrap());
        nix::sys::signal::kill(pid, signal).unwrap();
    }
}

/// How nice a process is.
fn nice(pid: &str) -> i64 {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap();
    // After the program's name in brackets: the 19th field is the 17th.
    let (_, fields) = stat.rsplit_once(") ").unwrap();
    fields.split(' ').nth(16).unwrap().parse().unwrap()
}

/// May we come before others (CAP_SYS_NICE)?
fn may_hurry() -> bool {
    let status = fs::read_to_string("/proc/self/status").unwrap();
    let held = status.lines().find_map(|line| line.strip_prefix("CapEff:")).unwrap().trim();
    u64::from_str_radix(held, 16).unwrap() >> 23 & 1 == 1
}

#[test]
fn three_members_serve_hand_over_and_stop() {
    let mut demo = Demo::start("", &[]);
    assert_eq!(demo.ready["members"].as_array().unwrap().len(), 3);
    let first = demo.member(0).clone();
    assert!(PathBuf::from(first["data_dir"].as_str().unwrap()).join("PG_VERSION").exists());
    // Heartbeats and leases come before the database's work, where we may say so.
    let (agent, guard) =
        (nice(&first["agent_pid"].to_string()), nice(&first["guard_pid"].to_string()));
    if nice("self") >= 0 && may_hurry() {
        assert_eq!((agent, guard), (-10, -10));
    }
    let pid_file =
        fs::read_to_string(format!("{}/postmaster.pid", first["data_dir"].as_str().unwrap()));
    assert!(nice(pid_file.unwrap().lines().next().unwrap()) >= 0);
    for pid in ["agent_pid", "guard_pid"] {
        let pid = first[pid].as_u64().unwrap();
        assert!(PathBuf::from(format!("/proc/{pid}")).exists());
    }

    // Clients: what is written through one port is read through the other.
    demo.sql("read_write", "create table t (i int); insert into t values (1)");
    assert_eq!(demo.sql("read_write", "select pg_is_in_recovery()"), "f");
    assert_eq!(demo.sql("read_only", "select pg_is_in_recovery()"), "t");
    until("the row is read from a standby", || {
        let mut command = psql();
        let output = command.args([demo.text("read_only"), "-c", "select i from t"]).output();
        output.ok().filter(|output| output.stdout == b"1\n")
    });

    // Operators.
    let status = demo.status().unwrap();
    assert_eq!(status["primary"], "m1");
    assert_eq!(status["writable"], true);
    assert_eq!(status["sync"]["record"]["members"].as_array().unwrap().len(), 2);
    let (code, out, err) = demo.sempre(&["--json", "switchover", "--to", "m2", "--yes"]);
    assert_eq!(code, 0, "{err}");
    let done: Value = serde_json::from_str(&out).unwrap();
    assert_eq!(done["primary"], "m2");
    assert!(done["stall_ms"].is_u64(), "{out}");
    demo.sql("read_write", "insert into t values (2)");
    let (code, out, _) = demo.sempre(&["history"]);
    assert!(code == 0 && out.contains("m1 → m2") && out.contains("switchover"), "{out}");
    let (code, _, err) = demo.sempre(&["switchover", "--to", "m9", "--yes"]);
    assert!(code == 3 && err.contains("SEMPRE-0020"), "{err}");
    let (code, _, err) = demo.sempre(&["config", "set", "postgresql.work_mem=7MB"]);
    assert_eq!(code, 0, "{err}");
    until("the parameter is in force", || {
        (demo.sql("read_write", "show work_mem") == "7MB").then_some(())
    });

    // An agent that is killed comes back, and the guard is still the same.
    let agent = first["agent_pid"].as_i64().unwrap();
    let pid = nix::unistd::Pid::from_raw(i32::try_from(agent).unwrap());
    nix::sys::signal::kill(pid, nix::sys::signal::Signal::SIGKILL).unwrap();
    let status = until("the agent is back", || {
        demo.status()
            .filter(|s| s["answered_by"] == "m1" && s["agent"]["pid"].as_i64() != Some(agent))
    });
    assert_eq!(status["agent"]["guard_pid"], first["guard_pid"]);
    assert_eq!(demo.sql("read_write", "select count(*) from t"), "2");

    // The end.
    demo.signal(nix::sys::signal::Signal::SIGINT);
    assert!(demo.child.wait().unwrap().success());
    assert_eq!(processes_below(demo.folder.path()), Vec::<String>::new());
    assert!(demo.folder.path().join("m1/data/PG_VERSION").exists(), "a named folder stays");
}

#[test]
fn a_demo_of_mariadb_with_standbys() {
    hands_over("mariadb", "standbys", None);
}

#[test]
fn a_demo_of_a_galera_group() {
    hands_over("mariadb", "group", None);
}

#[test]
#[ignore = "needs MySQL"]
fn a_demo_of_a_group_of_mysql() {
    let named = std::env::var_os("SEMPRE_MYSQLD").map(PathBuf::from);
    let mysqld = named.unwrap_or_else(|| "/var/tmp/sempre-mysql/usr/sbin/mysqld".into());
    hands_over("mysql", "group", mysqld.parent());
}

/// It has looked itself whether clients get through, when it says that it is ready.
fn hands_over(engine: &str, topology: &str, mysql: Option<&Path>) {
    let mut command = sempre();
    command.envs(mysql.map(|folder| ("SEMPRE_MYSQL_BIN", folder)));
    let mut demo = Demo::by(&mut command, "", &["--engine", engine, "--topology", topology]);
    assert!(demo.text("read_write").starts_with("mysql://"));
    assert_eq!(demo.status().unwrap()["writable"], true);
    // Members of a group say so with their next report.
    let size = (topology == "group").then_some(3_u64);
    until("all three see each other", || {
        let status = demo.status().unwrap();
        let sizes =
            status["members"].as_array()?.iter().map(|m| m["database"]["group"]["size"].as_u64());
        sizes.eq([size; 3]).then_some(())
    });
    until("the switchover is done", || {
        let (code, _, err) = demo.sempre(&["switchover", "--to", "m2", "--yes"]);
        assert!(code == 0 || err.contains("has just connected"), "{err}");
        (code == 0).then_some(())
    });
    demo.signal(nix::sys::signal::Signal::SIGINT);
    assert!(demo.child.wait().unwrap().success());
    assert_eq!(processes_below(demo.folder.path()), Vec::<String>::new());
}

#[test]
fn a_demo_that_is_killed_leaves_nothing_running() {
    // As root, a folder that the members' user cannot reach.
    let mut demo = Demo::start("private/demo", &["--members", "1"]);
    let home = demo.home().to_owned();
    assert_eq!(demo.sql("read_only", "select 1"), "1");
    assert!(!processes_below(&home).is_empty());
    demo.child.kill().unwrap();
    demo.child.wait().unwrap();
    until("all is gone", || processes_below(&home).is_empty().then_some(()));
    if home.parent() == Some(Path::new("/tmp")) {
        assert_eq!(fs::read_link(demo.folder.path().join("private/demo/cluster")).unwrap(), home);
    }
}
