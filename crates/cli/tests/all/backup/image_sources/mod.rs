//! Image backups of real devices, NBD servers and guests, and their instant restore.

mod devices;
mod guest;
mod instant;
mod nbd;

use crate::common::{
    cluster::{Cluster, data},
    told, until,
};
use sempre_test_support::{
    file_system::isolate_device_journals,
    process::{self, Signal},
};
use serde_json::Value;
use std::{
    fs::{self, File, Permissions},
    os::unix::fs::PermissionsExt,
    process::{Child, Command, Stdio},
};

/// The directory of `scripts/qemu.sh`.
const QEMU: &str = "/var/tmp/sempre-qemu";

/// A shell that finds QEMU's programs and those for administrators.
fn shell(script: &str) -> Command {
    let mut command = Command::new("sh");
    let script = format!("PATH=$PATH:/usr/sbin:/sbin\nq={QEMU}/root/usr/bin\n{script}");
    command.args(["-ec", &script]).stdin(Stdio::null());
    command
}

/// Runs a script that must succeed, and returns its output.
fn sh(script: &str) -> String {
    let (code, out, err) = told(shell(script).output().unwrap());
    assert_eq!(code, 0, "{script}: {out}{err}");
    out.trim().to_owned()
}

/// Processes that are stopped until this is dropped.
struct Stopped(Vec<process::Process>);

impl Stopped {
    fn new(pids: &[u32]) -> Self {
        assert!(!pids.is_empty());
        let all =
            Self(pids.iter().map(|pid| process::Process::open(*pid as i32).unwrap()).collect());
        all.signal(Signal::SIGSTOP);
        all
    }

    fn signal(&self, signal: Signal) {
        self.0.iter().for_each(|process| process.signal(signal).unwrap());
    }
}

impl Drop for Stopped {
    fn drop(&mut self) {
        // A process may have been killed.
        self.0.iter().for_each(|process| drop(process.signal(Signal::SIGCONT)));
    }
}

/// A script that cleans up when it is dropped.
struct Cleanup(String);

impl Drop for Cleanup {
    fn drop(&mut self) {
        let _ = shell(&format!("set +e\n{}", self.0)).output();
    }
}

/// A process with its output in a file. Dropping it kills it.
struct Process {
    child: Child,
    log: String,
}

impl Process {
    fn start(mut command: Command, log: String) -> Self {
        let file = File::create(&log).unwrap();
        let child = command.stdout(file.try_clone().unwrap()).stderr(file).spawn().unwrap();
        Self { child, log }
    }

    fn output(&self) -> String {
        String::from_utf8_lossy(&fs::read(&self.log).unwrap()).into_owned()
    }

    fn until_it_prints(&mut self, text: &str) {
        until(&format!("{} has {text:?}", self.log), || {
            let has_ended = self.child.try_wait().unwrap().is_some();
            let output = self.output();
            assert!(output.contains(text) || !has_ended, "no {text:?} in: {output}");
            output.contains(text).then_some(())
        });
    }

    fn signal(&self, signal: Signal) {
        process::signal(self.child.id() as i32, signal).unwrap();
    }

    /// Waits for the exit, and returns whether it was a success.
    fn wait(&mut self) -> bool {
        until("the process exits", || self.child.try_wait().unwrap()).success()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// A cluster of one member, with a repository.
struct Host {
    cluster: Cluster,
    /// The directory of all files.
    dir: String,
}

impl Host {
    /// `tables` is appended to the config file, with the directory in place of `DIR`.
    fn start(tables: &str) -> Self {
        if !tables.is_empty() {
            isolate_device_journals().unwrap();
        }
        let mut cluster = Cluster::configure(vec![data("m1")]);
        let dir = cluster.folder.path().to_str().unwrap().to_owned();
        cluster.member_mut("m1").spec.more = tables.replace("DIR", &dir);
        cluster.rewrite_config("m1");
        fs::set_permissions(&cluster.member("m1").config, Permissions::from_mode(0o644)).unwrap();
        cluster.form(&["backup_interval_ms=0"]);
        sh(&format!("mkdir -m 777 {dir}/repository"));
        cluster.ok(&["backup", "init", "main", "--dir", &format!("{dir}/repository")]);
        Self { cluster, dir }
    }

    /// Runs a script in the directory.
    fn sh(&self, script: &str) -> String {
        sh(&format!("cd {}\n{script}", self.dir))
    }

    fn cleanup(&self, script: &str) -> Cleanup {
        Cleanup(format!("cd {} || exit\n{script}", self.dir))
    }

    /// Starts a script in the directory.
    fn spawn(&self, name: &str, script: &str) -> Process {
        let command = shell(&format!("cd {}\n{script}", self.dir));
        Process::start(command, format!("{}/{name}.log", self.dir))
    }

    /// Starts a command of sempre in the background.
    fn spawn_sempre(&self, name: &str, words: &str) -> Process {
        self.spawn(name, &format!("exec {} --config m1.toml {words}", crate::common::binary()))
    }

    fn add(&self, name: &str, path: &str, more: &[&str]) {
        let path = path.replace("DIR", &self.dir);
        let words = ["backup", "images", "add", name, "--member", "m1", "--path", &path];
        self.cluster.ok(&[&words, more].concat());
    }

    /// Takes a backup, and returns its notes.
    fn back_up(&self, name: &str) -> String {
        let (code, _, notes) = self.cluster.at("m1", &["backup", "run", "--images", name]);
        assert_eq!(code, 0, "{notes}");
        notes.lines().filter(|line| line.starts_with("note:")).collect()
    }

    fn backup_fails(&self, name: &str, why: &str) {
        let (code, _, err) = self.cluster.at("m1", &["backup", "run", "--images", name]);
        let err = Vec::from_iter(err.split_whitespace()).join(" ");
        assert!(code == 1 && err.contains(why), "{name}: exit {code}, {err}");
    }

    /// Restores the latest backup to `restored.img`.
    fn restore(&self, name: &str) -> Value {
        let target = format!("{}/restored.img", self.dir);
        let _ = fs::remove_file(&target);
        let words = ["--json", "restore", "--images", name, "--target", &target];
        serde_json::from_str(&self.cluster.ok(&words)).unwrap()
    }

    /// Limits the read rate of backups. 0 removes the limit.
    fn limit(&self, bytes_per_s: u64) {
        self.cluster.ok(&["config", "set", &format!("backup_max_bytes_per_s={bytes_per_s}")]);
    }

    /// The descendants of the agent whose command line contains `word`.
    fn processes(&self, word: &str) -> Vec<u32> {
        let (mut all, mut next) = (vec![self.cluster.member("m1").agent_pid().unwrap()], 0);
        while let Some(pid) = all.get(next).copied() {
            for task in fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten() {
                let children = fs::read_to_string(task.path().join("children")).unwrap_or_default();
                all.extend(children.split_whitespace().map(|pid| pid.parse::<u32>().unwrap()));
            }
            next += 1;
        }
        let words = |pid: &u32| fs::read_to_string(format!("/proc/{pid}/cmdline"));
        all.retain(|pid| words(pid).is_ok_and(|words| words.contains(word)));
        all
    }

    /// Starts a backup, and returns it with its worker when that has `file` open and copies it.
    fn begin_backup(&self, name: &str, file: &str) -> (Process, u32) {
        let mut run = self.spawn_sempre("run", &format!("backup run --images {name}"));
        let file = fs::canonicalize(format!("{}/{file}", self.dir));
        let worker = until("the worker reads the image", || {
            assert!(run.child.try_wait().unwrap().is_none(), "{}", run.output());
            self.processes("\0worker").into_iter().find(|pid| {
                let open = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
                let mut open = open.filter_map(|entry| fs::read_link(entry.path()).ok());
                let io = fs::read_to_string(format!("/proc/{pid}/io")).unwrap_or_default();
                let read = io.split_whitespace().nth(1).and_then(|n| n.parse::<u64>().ok());
                open.any(|path| file.as_ref().is_ok_and(|file| path == *file))
                    && read > Some(1 << 20)
            })
        });
        (run, worker)
    }
}
