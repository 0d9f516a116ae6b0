//! Follows the steps that `sempre import patroni` prints, on a real Patroni cluster under writes.

use crate::common::{
    cluster::{Cluster, data, query, signal},
    program, told, until,
    writer::Writer,
};
use nix::{
    sys::signal::Signal,
    unistd::{Pid, User, chown},
};
use serde_json::{Value, json};
use std::{
    collections::BTreeMap,
    fs,
    os::unix::process::CommandExt,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

const NAMES: [&str; 3] = ["m1", "m2", "m3"];

/// The machines. The rig stands in for systemd, and a shell runs every other command.
struct Rig {
    cluster: Cluster,
    processes: BTreeMap<String, Child>,
    reports: BTreeMap<&'static str, String>,
}

fn peers() -> PathBuf {
    PathBuf::from(std::env::var_os("SEMPRE_PEERS").unwrap_or("/var/tmp/sempre-peers".into()))
        .join("bin")
}

impl Rig {
    fn file(&self, name: &str) -> PathBuf {
        self.cluster.folder.path().join(name)
    }

    fn spawn(&mut self, name: &str, command: &mut Command) {
        let user = User::from_name("postgres").unwrap().unwrap();
        command.uid(user.uid.as_raw()).gid(user.gid.as_raw()).current_dir(self.file("old"));
        self.processes.insert(name.into(), command.stdin(Stdio::null()).spawn().unwrap());
    }

    fn shell(&self, command: &str) -> String {
        let own = Path::new(crate::common::binary()).parent().unwrap();
        let path =
            format!("{}:{}:{}", own.display(), peers().display(), std::env::var("PATH").unwrap());
        let output =
            Command::new("sh").args(["-c", command]).env("PATH", path).current_dir("/").output();
        let (code, out, err) = told(output.unwrap());
        assert_eq!(code, 0, "{command}: {out}{err}");
        out
    }

    fn execute(&mut self, name: &str, command: &str) {
        match command {
            "systemctl enable --now sempre" => self.cluster.run(name),
            "systemctl disable --now sempre" => self.cluster.stop_agent(name),
            "systemctl enable --now patroni" => {
                let file = self.file(&format!("{name}.yml"));
                self.spawn(name, Command::new(peers().join("patroni")).arg(file));
            }
            "systemctl disable --now patroni" => {
                let mut patroni = self.processes.remove(name).unwrap();
                signal(Pid::from_raw(patroni.id().try_into().unwrap()), Signal::SIGTERM);
                patroni.wait().unwrap();
            }
            _ if command.contains("TOKEN") => {
                self.shell(&command.replace("TOKEN", self.cluster.ok(&["token"]).trim()));
            }
            _ => drop(self.shell(command)),
        }
    }

    /// Runs the commands of one step on these members, each from its own report.
    fn step(&mut self, part: &str, number: u32, names: &[&str]) {
        for name in names {
            let report = self.reports[name].clone();
            let step = report
                .split_once(part)
                .unwrap()
                .1
                .split_once(&format!("  {number}. On"))
                .unwrap()
                .1;
            for command in step.lines().skip(1).map_while(|line| line.trim().strip_prefix("$ ")) {
                self.execute(name, command);
            }
        }
    }

    fn until_patroni_has(&self, leader: &str, streaming: usize) {
        until("Patroni has its members", || {
            let list = self
                .shell(&format!("patronictl -c {:?} list -f json || true", self.file("m1.yml")));
            let list: Vec<Value> = serde_json::from_str(&list).ok()?;
            let leads = list
                .iter()
                .any(|m| m["Member"] == leader && m["Role"] == "Leader" && m["State"] == "running");
            (leads && list.iter().filter(|m| m["State"] == "streaming").count() >= streaming)
                .then_some(())
        });
    }
}

impl Drop for Rig {
    fn drop(&mut self) {
        for process in self.processes.values_mut() {
            let _ = process.kill();
            let _ = process.wait();
        }
    }
}

#[test]
#[ignore = "needs root and Patroni: migrates a real cluster"]
fn printed_steps_lead_to_sempre_and_back_without_losing_a_row() {
    let cluster = Cluster::configure(NAMES.map(data).into());
    let mut rig = Rig { cluster, processes: BTreeMap::new(), reports: BTreeMap::new() };
    let old = rig.file("old");
    fs::create_dir(&old).unwrap();
    chown(&old, Some(User::from_name("postgres").unwrap().unwrap().uid), None).unwrap();
    let (host, port) = (rig.cluster.members[0].address.clone(), rig.cluster.members[0].port);
    let [store, peer] = [5, 6].map(|offset| format!("http://{host}:{}", port + offset));
    rig.spawn(
        "etcd",
        Command::new("etcd").stderr(Stdio::null()).args([
            "--listen-client-urls",
            &store,
            "--advertise-client-urls",
            &store,
            "--listen-peer-urls",
            &peer,
            "--initial-advertise-peer-urls",
            &peer,
            "--initial-cluster",
            &format!("default={peer}"),
        ]),
    );
    for name in NAMES {
        let member = rig.cluster.member(name);
        let (database, rest) = (format!("{}:{}", member.address, member.port), member.rest());
        let file = json!({
            "scope": "shop", "name": name, "etcd3": {"url": store}, "log": {"level": "WARNING"},
            "restapi": {"listen": rest, "connect_address": rest},
            "bootstrap": {"dcs": {"loop_wait": 1, "synchronous_mode": true,
                "postgresql": {"parameters": {"work_mem": "7MB", "max_connections": 50}}}},
            "postgresql": {
                "listen": database, "connect_address": database, "data_dir": old.join(name),
                "bin_dir": program("postgres").parent(), "pgpass": old.join(format!("{name}.pgpass")),
                "basebackup": {"checkpoint": "fast"}, "parameters": {"unix_socket_directories": old},
                "pg_hba": ["local all all trust", "host all,replication all 127.0.0.0/8 trust"],
                "authentication": {"superuser": {"username": "postgres"}, "replication": {"username": "repl"}},
            },
        });
        fs::remove_file(&member.config).unwrap();
        fs::write(rig.file(&format!("{name}.yml")), file.to_string()).unwrap();
        rig.execute(name, "systemctl enable --now patroni");
        rig.until_patroni_has("m1", 0);
    }
    rig.until_patroni_has("m1", 2);
    let direct = NAMES.map(|name| rig.cluster.member(name).direct());
    query(&direct[0], "create table w (id bigint primary key)").unwrap();
    let first = Writer::start(&direct[0], 0);
    for name in NAMES {
        let (file, dir) = (rig.file(&format!("{name}.yml")), &rig.cluster.member(name).dir);
        let import = ["import", "patroni", file.to_str().unwrap(), "--dir", dir.to_str().unwrap()];
        let report = rig.cluster.ok_at(name, &import);
        rig.cluster.exits(name, &import, 2, "exists");
        rig.reports.insert(name, report);
    }

    rig.step("Migration", 1, &["m1"]);
    rig.step("Migration", 2, &["m3", "m2", "m1"]);
    rig.step("Migration", 3, &["m1"]);
    rig.cluster.primary_is("m1");
    rig.step("Migration", 4, &["m1"]);
    rig.step("Migration", 5, &["m2", "m3"]);
    // Patroni's slots cause a warning until the next step drops them.
    rig.cluster.until("the standbys stream", |cluster| {
        let members = cluster.status()?["members"].as_array()?.clone();
        (members.iter().filter(|member| member["state"] == "streaming").count() == 2).then_some(())
    });
    rig.step("Migration", 6, &NAMES);
    rig.cluster.until_healthy();
    first.goes_on();
    let mut rows = first.stop();
    rig.cluster.switchover(&["--to", "m3"]);
    assert_eq!(rig.cluster.until_healthy()["sync"]["durability"], "sync");
    assert_eq!(query(&direct[2], "show work_mem").unwrap(), "7MB");
    let second = Writer::start(&direct[2], 1_000_000);

    rig.step("The way back", 1, &["m3"]);
    rig.step("The way back", 2, &["m3", "m1", "m2"]);
    rig.step("The way back", 3, &["m3"]);
    rig.until_patroni_has("m3", 0);
    rig.step("The way back", 4, &["m1", "m2"]);
    rig.step("The way back", 5, &["m3"]);
    rig.until_patroni_has("m3", 2);
    rig.step("The way back", 6, &NAMES);
    rig.step("The way back", 7, &["m3"]);
    second.goes_on();
    rows.extend(second.stop());
    for server in &direct {
        until("every member has all acknowledged rows", || {
            let there = query(server, "select id from w").ok()?;
            let there: Vec<i64> = there.lines().map(|line| line.parse().unwrap()).collect();
            rows.iter().all(|row| there.contains(row)).then_some(())
        });
    }
}
