//! Test fixture: a guard directory, an unprivileged user, and cleanup.
#![allow(dead_code, reason = "each test file uses its part")]

use sempre_guard::{GuardClient, GuardStatus, SpawnBinary, StartRequest};
use sempre_test_support::{
    poll::within,
    postgres,
    process::{self, Process, Signal},
    user,
};
use std::{
    ffi::OsStr,
    os::unix::process::CommandExt,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::Duration,
};
use tempfile::TempDir;

/// A generous timeout, so that a loaded host does not fail a test.
pub const WITHIN: Duration = Duration::from_secs(20);
/// A lease that must expire, but not before the guard has accepted it.
pub const BRIEF: Duration = Duration::from_secs(2);

pub struct Home {
    pub dir: TempDir,
    pub user: Option<nix::unistd::User>,
}

impl Home {
    pub fn new() -> Home {
        let dir = process::own_directory("/tmp", "guard");
        user::give(dir.path(), "postgres");
        Home { dir, user: user::instead_of_root("postgres") }
    }

    /// A fixture with an initialised data directory.
    pub fn with_postgres() -> Home {
        let home = Home::new();
        postgres::prepare(&home.data(), &[]);
        home
    }

    /// A command that runs as the guard's user.
    pub fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let mut command = Command::new(program);
        command.current_dir("/").stdin(Stdio::null());
        if let Some(user) = &self.user {
            command.uid(user.uid.as_raw()).gid(user.gid.as_raw());
        }
        command
    }

    pub fn path(&self) -> &Path {
        self.dir.path()
    }

    pub fn data(&self) -> PathBuf {
        self.path().join("data")
    }

    pub fn binary(&self) -> SpawnBinary {
        SpawnBinary {
            program: env!("CARGO_BIN_EXE_sempre-guard").into(),
            args: vec![self.path().into()],
            user: self.user.as_ref().map(|u| u.name.clone()),
        }
    }

    pub async fn client(&self) -> GuardClient {
        GuardClient::connect_or_spawn(self.path(), self.binary()).await.unwrap()
    }

    pub fn postgres(&self) -> StartRequest {
        let socket = self.path().display();
        StartRequest {
            program: postgres::program("postgres"),
            args: [
                "-D".to_owned(),
                self.data().display().to_string(),
                "-clisten_addresses=".to_owned(),
                format!("-cunix_socket_directories={socket}"),
                "-cfsync=off".to_owned(),
                "-cshared_buffers=16MB".to_owned(),
            ]
            .into(),
            log_file: self.path().join("postgres.log"),
            data_dir: self.data(),
            ..StartRequest::default()
        }
    }

    /// A start request that runs a shell script instead of a database.
    pub fn shell(&self, script: &str) -> StartRequest {
        StartRequest {
            program: "/bin/sh".into(),
            args: vec!["-c".into(), script.into()],
            log_file: self.path().join("shell.log"),
            data_dir: self.data(),
            ..StartRequest::default()
        }
    }

    /// Connects to the database as soon as it accepts connections.
    pub async fn connect(&self) -> tokio_postgres::Client {
        let config = format!("host={} user=postgres dbname=postgres", self.path().display());
        let trying = async {
            loop {
                match tokio_postgres::connect(&config, tokio_postgres::NoTls).await {
                    Ok((client, connection)) => {
                        tokio::spawn(connection);
                        return client;
                    }
                    Err(_) => tokio::time::sleep(Duration::from_millis(10)).await,
                }
            }
        };
        match tokio::time::timeout(WITHIN, trying).await {
            Ok(client) => client,
            Err(_) => panic!(
                "no connection: {}\n{}",
                std::fs::read_to_string(self.path().join("postgres.log")).unwrap_or_default(),
                self.log()
            ),
        }
    }

    pub fn log(&self) -> String {
        std::fs::read_to_string(self.path().join("guard.log")).unwrap_or_default()
    }
}

impl Drop for Home {
    /// Kills the guard and everything it started. The guard is found by its argument, which is this
    /// directory.
    fn drop(&mut self) {
        let trees = guards_of(self.path()).into_iter().flat_map(|it| [vec![it], descendants(it)]);
        // An orphan no longer descends from the guard, so all are opened before one is killed.
        for process in Vec::from_iter(trees.flatten().flat_map(Process::open)) {
            let _ = process.signal(Signal::SIGKILL);
        }
        let _ = sempre_guard::kill_orphans(&self.data(), WITHIN);
    }
}

/// Guards whose argument is `dir`.
pub fn guards_of(dir: &Path) -> Vec<i32> {
    pids()
        .into_iter()
        .filter(|pid| {
            let line = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
            let mut words = line.split(|b| *b == 0);
            words.next().is_some_and(|w| w.ends_with(b"sempre-guard"))
                && words.next() == Some(dir.as_os_str().as_encoded_bytes())
        })
        .collect()
}

fn pids() -> Vec<i32> {
    std::fs::read_dir("/proc")
        .unwrap()
        .flatten()
        .filter_map(|e| e.file_name().to_str()?.parse().ok())
        .collect()
}

/// The parent and state of a process.
pub fn stat(pid: i32) -> Option<(i32, char)> {
    let text = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    let mut words = text.rsplit_once(')')?.1.split_whitespace();
    let state = words.next()?.chars().next()?;
    Some((words.next()?.parse().ok()?, state))
}

pub fn alive(pid: i32) -> bool {
    stat(pid).is_some_and(|(_, state)| state != 'Z')
}

pub fn descendants(pid: i32) -> Vec<i32> {
    let all: Vec<(i32, i32)> =
        pids().into_iter().filter_map(|p| stat(p).map(|(parent, _)| (p, parent))).collect();
    let mut found = vec![pid];
    let mut at = 0;
    while at < found.len() {
        let parent = found[at];
        found.extend(all.iter().filter(|(_, p)| *p == parent).map(|(p, _)| *p));
        at += 1;
    }
    found.split_off(1)
}

pub fn signal(pid: i32, name: &str) {
    let sent = process::signal(pid, format!("SIG{name}").parse().unwrap());
    assert!(sent.is_ok() || !alive(pid), "{sent:?}");
}

/// Waits until the guard's status satisfies a condition.
pub async fn wait(client: &GuardClient, what: impl Fn(&GuardStatus) -> bool) -> GuardStatus {
    let mut status = client.status();
    let found = tokio::time::timeout(WITHIN, status.wait_for(|s| what(s))).await;
    match found {
        Ok(status) => status.unwrap().clone(),
        Err(_) => panic!("not within {WITHIN:?}: {:?}", *client.status().borrow()),
    }
}

/// Waits until a condition holds.
pub async fn until(what: &str, holds: impl Fn() -> bool) {
    within(WITHIN, what, async || holds()).await;
}
