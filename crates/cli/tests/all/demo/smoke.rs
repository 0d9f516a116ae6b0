//! The PostgreSQL demo, and arguments that the demo refuses.

use super::*;

/// The nice value of a process.
fn nice(pid: &str) -> i64 {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap();
    // Field 19 is the 17th field after the name in parentheses.
    let (_, fields) = stat.rsplit_once(") ").unwrap();
    fields.split(' ').nth(16).unwrap().parse().unwrap()
}

/// Whether this process may raise priorities (CAP_SYS_NICE).
fn may_raise_priority() -> bool {
    let status = fs::read_to_string("/proc/self/status").unwrap();
    let held = status.lines().find_map(|line| line.strip_prefix("CapEff:")).unwrap().trim();
    u64::from_str_radix(held, 16).unwrap() >> 23 & 1 == 1
}

#[test]
fn three_members_serve_switch_over_and_stop() {
    let mut demo = Demo::start("", &[]);
    assert_eq!(demo.ready["members"].as_array().unwrap().len(), 3);
    let first = demo.member(0).clone();
    assert!(PathBuf::from(first["data_dir"].as_str().unwrap()).join("PG_VERSION").exists());
    // Where permitted, the agent and the guard have a higher priority than the database.
    let (agent, guard) =
        (nice(&first["agent_pid"].to_string()), nice(&first["guard_pid"].to_string()));
    if nice("self") >= 0 && may_raise_priority() {
        assert_eq!((agent, guard), (-10, -10));
    }
    let pid_file =
        fs::read_to_string(format!("{}/postmaster.pid", first["data_dir"].as_str().unwrap()));
    assert!(nice(pid_file.unwrap().lines().next().unwrap()) >= 0);
    for pid in ["agent_pid", "guard_pid"] {
        let pid = first[pid].as_u64().unwrap();
        assert!(PathBuf::from(format!("/proc/{pid}")).exists());
    }

    // A row written through one port is read through the other.
    demo.sql("read_write", "create table t (i int); insert into t values (1)");
    assert_eq!(demo.sql("read_write", "select pg_is_in_recovery()"), "f");
    assert_eq!(demo.sql("read_only", "select pg_is_in_recovery()"), "t");
    until("the row is read from a standby", || {
        let mut command = psql();
        let output = command.args([demo.text("read_only"), "-c", "select i from t"]).output();
        output.ok().filter(|output| output.stdout == b"1\n")
    });

    // Operator commands.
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
    demo.console_shows("", "Accepting writes on m2");
    demo.console_shows("/backups", "has no backup repository");
    let (code, _, err) = demo.sempre(&["switchover", "--to", "m9", "--yes"]);
    assert!(code == 3 && err.contains("SEMPRE-0020"), "{err}");
    let (code, _, err) = demo.sempre(&["config", "set", "postgresql.work_mem=7MB"]);
    assert_eq!(code, 0, "{err}");
    until("the parameter is in force", || {
        (demo.sql("read_write", "show work_mem") == "7MB").then_some(())
    });

    // A killed agent is restarted and reconnects to the same guard.
    let agent = first["agent_pid"].as_i64().unwrap();
    sempre_test_support::process::signal(agent as i32, nix::sys::signal::Signal::SIGKILL).unwrap();
    let status = until("the agent is back", || {
        demo.status()
            .filter(|s| s["answered_by"] == "m1" && s["agent"]["pid"].as_i64() != Some(agent))
    });
    assert_eq!(status["agent"]["guard_pid"], first["guard_pid"]);
    assert_eq!(demo.sql("read_write", "select count(*) from t"), "2");

    // Shutdown.
    demo.signal(nix::sys::signal::Signal::SIGINT);
    assert!(demo.child.wait().unwrap().success());
    assert_eq!(processes_below(demo.folder.path()), Vec::<String>::new());
    assert!(demo.folder.path().join("m1/data/PG_VERSION").exists(), "a named folder stays");
}

#[test]
fn impossible_sites_are_refused_before_anything_is_created() {
    let folder = tempfile::tempdir().unwrap();
    let dir = folder.path().join("demo");
    for (arguments, expected) in [
        ("--sites 0", "0 is not in 1..=2"),
        ("--sites 3", "3 is not in 1..=2"),
        ("--sites two", "invalid value 'two' for '--sites"),
        ("--sites 2 --engine mongodb", "replica set cannot have a standby site"),
        ("--sites 2 --engine mariadb --topology group", "one primary with standbys"),
    ] {
        let mut command = sempre();
        command.args(["demo", "--dir"]).arg(&dir).args(arguments.split(' '));
        let (code, _, err) = told(command.output().unwrap());
        assert!(code != 0 && err.contains(expected) && !dir.exists(), "{arguments}: {err}");
    }
}

#[test]
fn primary_is_refused_without_a_running_demo() {
    let dir = tempfile::tempdir().unwrap();
    let mut command = sempre();
    command.args(["demo", "--primary", "database-pid", "--dir"]).arg(dir.path());
    let (code, out, err) = told(command.output().unwrap());
    assert!(code == 2 && out.is_empty() && err.contains("no demo runs in"), "{err}");
}
