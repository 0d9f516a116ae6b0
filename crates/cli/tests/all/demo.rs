//! Tests of `sempre demo --json` with real databases.

mod printed;
mod smoke;

use crate::common::{demo::Demo, processes_below, psql, sempre, told, until};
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

#[test]
fn two_sites_switch_over_and_back_through_one_router() {
    let mut demo = Demo::start("", &["--sites", "2", "--members", "2"]);
    let sites = demo.ready["sites"].as_array().unwrap().clone();
    let names = |site: &Value| -> Vec<Value> {
        site["members"].as_array().unwrap().iter().map(|m| m["name"].clone()).collect()
    };
    assert_eq!([&sites[0]["name"], &sites[1]["name"]], ["east", "west"]);
    assert_eq!([names(&sites[0]), names(&sites[1])], [["m1", "m2"], ["m3", "m4"]]);
    assert_eq!(sites[0]["config"], demo.ready["config"]);
    assert_eq!(sites[0]["members"], demo.ready["members"]);
    demo.sql("read_write", "create table t (i int); insert into t values (0)");
    demo.console_shows("", "west follows east");

    let west = sites[1]["config"].as_str().unwrap();
    for (count, site) in [(1, &sites[1]), (2, &sites[0])] {
        let mut command = sempre();
        command.args(["--config", west, "--json", "site", "switchover", "--yes"]);
        let (code, out, err) = told(command.output().unwrap());
        assert_eq!(code, 0, "{err}");
        assert_eq!(serde_json::from_str::<Value>(&out).unwrap()["site"], site["name"]);
        assert_eq!(demo.sql("read_write", "select count(*) from t"), count.to_string());
        demo.sql("read_write", "insert into t values (1)");
        let port: u64 = demo.sql("read_write", "show port").parse().unwrap();
        let members = site["members"].as_array().unwrap();
        assert!(members.iter().any(|member| member["database_port"] == port), "{port}");
        until("both sites are ready for a site switchover", || {
            let ready = |site: &Value| {
                let mut command = sempre();
                command.args(["--config", site["config"].as_str()?, "--json", "site", "status"]);
                let status: Value = serde_json::from_slice(&command.output().ok()?.stdout).ok()?;
                (status["not_ready"].is_null() && status["switchover"] == false).then_some(())
            };
            sites.iter().try_for_each(ready)
        });
    }

    demo.signal(nix::sys::signal::Signal::SIGINT);
    assert!(demo.child.wait().unwrap().success());
    assert_eq!(processes_below(demo.folder.path()), Vec::<String>::new());
}

#[test]
fn demo_switches_over_with_mariadb_standbys() {
    switches_over("mariadb", "standbys", None);
}

#[test]
fn demo_switches_over_with_galera_group() {
    switches_over("mariadb", "group", None);
}

#[test]
#[ignore = "needs MySQL"]
fn demo_switches_over_with_mysql_group() {
    switches_over("mysql", "group", mysqld().parent());
}

#[test]
#[ignore = "needs MySQL"]
fn demo_switches_over_with_mysql_standbys() {
    switches_over("mysql", "standbys", mysqld().parent());
}

fn mysqld() -> PathBuf {
    let named = std::env::var_os("SEMPRE_MYSQLD").map(PathBuf::from);
    named.unwrap_or_else(|| "/var/tmp/sempre-mysql/usr/sbin/mysqld".into())
}

#[test]
#[ignore = "needs MongoDB"]
fn printed_commands_work_with_mongodb() {
    let [node, path] = ["SEMPRE_MONGODB_NODE", "PATH"].map(|name| std::env::var(name).expect(name));
    let path = format!("{node}/node_modules/.bin:{path}");
    let demo = Demo::with_default_timers(sempre().env("PATH", path), "", &["--engine", "mongodb"]);
    printed::commands_work(&demo);
}

#[test]
fn printed_commands_work_with_postgresql() {
    printed::commands_work(&Demo::with_default_timers(&mut sempre(), "", &[]));
}

#[test]
fn printed_commands_work_after_a_site_switchover() {
    let arguments = ["--sites", "2", "--members", "2"];
    printed::commands_work(&Demo::with_default_timers(&mut sempre(), "", &arguments));
}

/// Runs a switchover in a demo. The demo checks client connections before it reports that it is
/// ready.
fn switches_over(engine: &str, topology: &str, mysql: Option<&Path>) {
    let mut command = sempre();
    command.envs(mysql.map(|folder| ("SEMPRE_MYSQL_BIN", folder)));
    let mut demo =
        Demo::with_default_timers(&mut command, "", &["--engine", engine, "--topology", topology]);
    assert!(demo.text("read_write").starts_with("mysql://"));
    assert_eq!(demo.status().unwrap()["writable"], true);
    // Members report the group size with their next heartbeat.
    let size = (topology == "group").then_some(3_u64);
    until("all three see each other", || {
        let status = demo.status().unwrap();
        let sizes =
            status["members"].as_array()?.iter().map(|m| m["database"]["group"]["size"].as_u64());
        sizes.eq([size; 3]).then_some(())
    });
    let (code, _, err) = demo.sempre(&["switchover", "--to", "m2", "--yes"]);
    assert_eq!(code, 0, "{err}");
    demo.console_shows("", "Accepting writes on m2");
    demo.console_shows("", "lag 0 txns");
    demo.console_shows("/history", "m1 → m2");
    demo.console_shows("/backups", "This cluster has no backup repository");
    printed::commands_work(&demo);
    demo.signal(nix::sys::signal::Signal::SIGINT);
    assert!(demo.child.wait().unwrap().success());
    assert_eq!(processes_below(demo.folder.path()), Vec::<String>::new());
}

#[test]
fn killed_demo_leaves_no_processes() {
    // When run as root, the members' user cannot access this directory.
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

#[test]
fn hangup_with_closed_output_stops_the_demo_cleanly_unless_it_is_ignored() {
    use nix::sys::signal::Signal::{SIGHUP, SIGTERM};
    for (option, is_ignored) in [("--default-signal=HUP", false), ("--ignore-signal=HUP", true)] {
        let mut command = std::process::Command::new("env");
        command.args([option, crate::common::binary()]).stderr(std::process::Stdio::piped());
        let mut demo = Demo::by(&mut command, "", &["--members", "1"]);
        drop(demo.child.stderr.take());
        demo.signal(SIGHUP);
        if is_ignored {
            assert_eq!(demo.sql("read_write", "select 1 from pg_sleep(1)"), "1");
            demo.signal(SIGTERM);
        }
        assert!(demo.child.wait().unwrap().success(), "{option}");
        assert_eq!(processes_below(demo.home()), Vec::<String>::new());
    }
}

#[test]
fn missing_server_is_reported_before_members_are_created() {
    for (engine, variable) in [
        ("postgresql", "SEMPRE_PG_BIN"),
        ("mariadb", "SEMPRE_MARIADB_BIN"),
        ("mysql", "SEMPRE_MYSQL_BIN"),
        ("mongodb", "SEMPRE_MONGODB_BIN"),
    ] {
        let dir = tempfile::tempdir_in("/tmp").unwrap();
        let (mut command, port) = (sempre(), crate::common::base_port().to_string());
        command.args(["demo", "--engine", engine, "--base-port", &port, "--dir"]).arg(dir.path());
        let (code, _, err) = told(command.env(variable, "/nonexistent/bin").output().unwrap());
        assert!(code == 1 && err.contains("the demo cannot run"), "{engine}: {code}: {err}");
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0, "{engine}: {err}");
    }
}
