//! PostgreSQL servers that sempre does not manage.

use super::{cluster::Cluster, program};
use std::{
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

/// A PostgreSQL binary, run as the members' user.
pub fn postgres(name: &str) -> Command {
    let program = program(name);
    if nix::unistd::geteuid().is_root() {
        let mut command = Command::new("runuser");
        command.args(["-u", "postgres", "--"]).arg(program);
        command
    } else {
        Command::new(program)
    }
}

pub fn done(command: &mut Command) {
    // The started server must not inherit the test's pipes.
    let command = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    assert!(command.status().unwrap().success(), "{command:?}");
}

/// A directory for servers that run as the members' user.
pub fn home(cluster: &Cluster) -> PathBuf {
    let home = cluster.folder.path().join("old");
    std::fs::create_dir(&home).unwrap();
    if nix::unistd::geteuid().is_root() {
        let user = nix::unistd::User::from_name("postgres").unwrap().unwrap();
        nix::unistd::chown(&home, Some(user.uid), Some(user.gid)).unwrap();
    }
    home
}

pub fn start(data_dir: &Path, port: u16) {
    let options = format!(
        "-c port={port} -c listen_addresses=127.0.0.1 -c unix_socket_directories={}",
        data_dir.parent().unwrap().display()
    );
    done(postgres("pg_ctl").arg("-D").arg(data_dir).args(["start", "-w", "-s", "-o", &options]));
}
