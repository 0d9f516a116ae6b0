//! HAProxy in front of MySQL servers. It sends all clients to the first healthy one.

use crate::{
    engine::Engine,
    rig::{Base, DATABASE_PORT},
    topology::{APP, Net},
};
use anyhow::{Result, ensure};
use std::{
    fmt::Write as _,
    fs,
    io::{Read, Write},
    os::unix::net::UnixStream,
    path::PathBuf,
    time::Duration,
};

pub const PORT: u16 = 5000;
/// How long a member stays in the maintenance state during a switchover.
const MAINTENANCE: Duration = Duration::from_secs(1);

fn admin_socket(base: &Base) -> PathBuf {
    base.root.join("haproxy.sock")
}

/// Starts HAProxy on the application host. With MariaDB, its checks log in as `proxy`. They lack
/// the authentication method of MySQL 9, so there they only read the greeting.
pub fn start(base: &mut Base) -> Result<()> {
    let login = if base.engine == Engine::Mariadb { " user proxy" } else { "" };
    let mut config = format!(
        "global\n  stats socket {} mode 666 level admin\n\
             defaults\n  mode tcp\n  timeout connect 4s\n  timeout client 30m\n  timeout server 30m\n\
             \x20 timeout check 2s\n  option redispatch\nlisten database\n  bind 127.0.0.1:{PORT}\n\
             \x20 option mysql-check{login}\n\
             \x20 default-server inter 500ms fall 2 rise 1 on-marked-down shutdown-sessions\n",
        admin_socket(base).display()
    );
    for (index, host) in
        base.topology.hosts().iter().filter(|host| base.witness.as_ref() != Some(host)).enumerate()
    {
        let address = base.topology.address(host, Net::A);
        let backup = if index == 0 { "" } else { " backup" };
        writeln!(config, "  server {host} {address}:{DATABASE_PORT} check{backup}")?;
    }
    let path = base.root.join("haproxy.cfg");
    fs::write(&path, config)?;
    let mut command = base.topology.command(APP, None, "haproxy");
    command.arg("-f").arg(&path);
    base.spawn(APP, "haproxy.log", &mut command).map(drop)
}

fn tell(base: &Base, command: &str) -> Result<()> {
    let mut stream = UnixStream::connect(admin_socket(base))?;
    writeln!(stream, "{command}")?;
    let mut printed = String::new();
    stream.read_to_string(&mut printed)?;
    ensure!(printed.trim().is_empty(), "HAProxy reported: {}", printed.trim());
    Ok(())
}

/// Briefly takes a member out of the rotation, as for maintenance.
pub async fn switchover(base: &Base, from: &str) -> Result<()> {
    tell(base, &format!("set server database/{from} state maint"))?;
    tell(base, &format!("shutdown sessions server database/{from}"))?;
    tokio::time::sleep(MAINTENANCE).await;
    tell(base, &format!("set server database/{from} state ready"))
}
