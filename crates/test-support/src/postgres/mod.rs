//! PostgreSQL binaries, data directories and servers.

pub mod managed;
mod server;

pub use server::Server;

use crate::{template::Template, user};
use sempre_postgres::Installation;
use std::{
    os::unix::process::CommandExt,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    sync::LazyLock,
};

/// PostgreSQL refuses to run as root, so root runs it as this user.
const USER: &str = "postgres";

static INSTALLATION: LazyLock<Installation> =
    LazyLock::new(|| Installation::find(None, None).unwrap());

/// The path of a PostgreSQL binary.
pub fn program(name: &str) -> PathBuf {
    INSTALLATION.program(name)
}

/// A command that runs a PostgreSQL binary as the owner of the data directories.
pub fn command(name: &str) -> Command {
    let mut command = Command::new(program(name));
    if let Some(user) = user::instead_of_root(USER) {
        command.uid(user.uid.as_raw()).gid(user.gid.as_raw());
    }
    command.current_dir("/").env("LC_ALL", "C").stdin(Stdio::null());
    command
}

/// Creates a data directory that trusts all local clients.
pub fn initdb(data: &Path, options: &[&str]) {
    std::fs::create_dir(data).unwrap();
    user::give(data, USER);
    let always = ["--no-sync", "-A", "trust", "-U", "postgres", "-D"];
    crate::run(command("initdb").args(always).arg(data).args(options));
}

/// Like [`initdb`], but copies a template.
pub fn prepare(data: &Path, options: &[&str]) {
    Template::of(&program("postgres"), options).copy_or(data, || initdb(data, options));
}
