//! The checks of the local machine.

use super::{Level, Report};
use crate::engines;
use nix::unistd::{AccessFlags, User, access};
use sempre_agent::daemon::listen;
use sempre_api::{ActionError, units::show_bytes};
use sempre_engine::disk;
use sempre_member::{Config, MemberDir};
use sempre_model::{Engine, MemberKind, host_port};
use std::{
    fs,
    io::ErrorKind,
    net::{TcpListener, TcpStream},
    os::unix::fs::MetadataExt,
    path::Path,
    time::Duration,
};
use tokio::process::Command;

/// With fewer file descriptors, a few thousand routed sessions exhaust them.
const OPEN_FILES_MIN: u64 = 8192;
/// The longest wait for a local port or for systemd.
const LOCAL_TIMEOUT: Duration = Duration::from_secs(5);

fn has_server(config: &Config, engine: Engine) -> bool {
    config.kind == MemberKind::Data
        || engine.default_topology().has_arbiter()
        || engine.default_topology().has_separate_nodes()
}

/// The path itself if it exists, or else its nearest ancestor that does.
fn existing(path: &Path) -> &Path {
    path.ancestors().find(|path| path.exists()).unwrap_or(path)
}

/// Checks that the member's user owns its directories, or will get them.
pub fn directories(config: &Config, user: &User, is_root: bool, report: &mut Report) {
    for dir in [Some(config.dir.as_path()), config.data_dir()].into_iter().flatten() {
        let found = existing(dir);
        let owner = fs::metadata(found).map_or(0, |found| found.uid());
        let why = if !found.is_dir() {
            format!("{} is not a directory", found.display())
        } else if found != dir {
            if is_root || access(found, AccessFlags::W_OK).is_ok() {
                continue;
            }
            format!("{} cannot create {}", user.name, dir.display())
        } else if owner == user.uid.as_raw()
            || (is_root && owner == 0 && sempre_fs_util::is_vacant(dir).unwrap_or(false))
        {
            continue;
        } else {
            format!("{} belongs to user id {owner}, not to {}", dir.display(), user.name)
        };
        let fix = "choose an empty directory, or make the member's user its owner";
        report.problem("directory", why, fix);
    }
    report.otherwise_ok("directory", format!("{} can be used", config.dir.display()));
}

/// Checks that the database is installed in a version that the cluster can use.
pub fn database(config: &Config, engine: Engine, major: Option<u32>, report: &mut Report) {
    if !has_server(config, engine) {
        return report.ok("database", "a witness needs no database");
    }
    let Some(driver) = engines::driver(engine).0 else {
        return report.ok("database", sempre_engine::NO_DATABASE);
    };
    let error = match driver.installation(config, major) {
        Ok(found) => return report.ok("database", found),
        Err(error) => error,
    };
    match error.downcast_ref::<ActionError>() {
        Some(error) => {
            report.problem("database", format!("{}: {}", error.what, error.why), &error.next)
        }
        None => {
            let name = engine.name();
            let fix = format!("install the cluster's version of {name}, or correct `bin_dir`");
            report.problem("database", error.to_string(), &fix);
        }
    }
}

/// Checks that the ports are open if the agent runs, and free otherwise.
pub fn ports(config: &Config, engine: Engine, agent_runs: bool, report: &mut Report) {
    for warning in listen::loopback_warnings(config) {
        report.problem("ports", warning.what, &warning.what_to_do);
    }
    let key = listen::key(config);
    let addresses = match listen::addresses(config, 0) {
        Ok(addresses) => addresses,
        Err(error) => {
            return report.problem(
                "ports",
                format!("{error:#}"),
                &format!("correct `{key}` or the DNS"),
            );
        }
    };
    let ports = config.ports;
    let mut keys = vec![("rest", ports.rest), ("peer", ports.peer)];
    if config.route.enabled {
        keys.extend([("read_write", ports.read_write), ("read_only", ports.read_only)]);
    }
    // The status of a running agent reports on its database.
    if !agent_runs && has_server(config, engine) {
        keys.push(("database", ports.database));
    }
    let has_data = MemberDir::new(config).data().join(engine.capabilities().data_file).exists();
    for mut address in addresses {
        if let Err(error) = TcpListener::bind(address) {
            let what = format!("{} is not a usable address of this machine: {error}", address.ip());
            let fix = format!(
                "correct `{key}`, or bring that network up; a member behind NAT needs `listen_addresses`"
            );
            report.problem("ports", what, &fix);
            continue;
        }
        for &(key, port) in &keys {
            address.set_port(port);
            let shown = format!("{} (`{key}`)", host_port::join(&address.ip().to_string(), port));
            if agent_runs {
                if let Err(error) = TcpStream::connect_timeout(&address, LOCAL_TIMEOUT) {
                    let fix = "restart the agent if the config file has changed";
                    report.problem("ports", format!("{shown} is not open: {error}"), fix);
                }
                continue;
            }
            match TcpListener::bind(address) {
                Ok(_) => {}
                Err(e) if e.kind() == ErrorKind::AddrInUse && key == "database" && has_data => {
                    let fix = "no action is needed if that is the server of this member's data directory";
                    report.add_about(key, Level::Warning, "ports", format!("{shown} is in use"), fix);
                }
                Err(error) => report.add_about(
                    key,
                    Level::Problem,
                    "ports",
                    format!("{shown} cannot be opened: {error}"),
                    &format!("stop the program that `ss -ltnp sport = {port}` shows, or change `{key}` in `[ports]`"),
                ),
            }
        }
    }
    let state = if agent_runs { "open" } else { "free" };
    report.otherwise_ok("ports", format!("the ports are {state} on every address"));
}

/// Checks the free space of the member directory and the data directory.
pub fn disk(config: &Config, report: &mut Report) {
    for dir in [Some(config.dir.as_path()), config.data_dir()].into_iter().flatten() {
        let (found, shown) = (existing(dir), dir.display());
        match sempre_fs_util::free_bytes(found) {
            Ok(free) => {
                let what = format!("{} free for {shown}", show_bytes(free));
                if disk::has_room(found) {
                    report.ok("disk", what);
                } else {
                    report.problem(
                        "disk",
                        format!("only {what}"),
                        "free space, or enlarge the disk",
                    );
                }
            }
            Err(error) => report.problem("disk", format!("{shown}: {error}"), "check the disk"),
        }
    }
}

/// Checks the open file limit of the agent, or else the one that it would inherit from this command.
pub fn limits(agent_pid: Option<u32>, report: &mut Report) {
    let process = agent_pid.map_or("self".into(), |pid| pid.to_string());
    let whose = if agent_pid.is_some() { "the agent" } else { "an agent started from here" };
    let text = fs::read_to_string(format!("/proc/{process}/limits")).unwrap_or_default();
    // The agent raises its soft limit to the hard limit, which is the second column.
    let columns = text.lines().find_map(|line| line.strip_prefix("Max open files"));
    let hard = columns.and_then(|columns| columns.split_whitespace().nth(1)?.parse::<u64>().ok());
    let Some(hard) = hard else {
        let fix = "run the command on the member's machine, outside of any container";
        return report.add(Level::Skipped, "limits", "the agent's limits cannot be read", fix);
    };
    let what = format!("{whose} may open {hard} files");
    if hard >= OPEN_FILES_MIN {
        return report.ok("limits", what);
    }
    let level = if agent_pid.is_some() { Level::Problem } else { Level::Warning };
    let fix =
        format!("use sempre's systemd unit, or raise `ulimit -Hn` to {OPEN_FILES_MIN} or more");
    report.add(level, "limits", what, &fix);
}

/// Checks that systemd starts no other manager of the database at boot.
pub async fn services(config: &Config, engine: Engine, report: &mut Report) {
    if !has_server(config, engine) {
        return;
    }
    let mut systemctl = Command::new("systemctl");
    systemctl.args(["list-unit-files", "--type=service", "--state=enabled", "--no-legend"]);
    let output = match Path::new("/run/systemd/system").exists() {
        true => {
            tokio::time::timeout(LOCAL_TIMEOUT, systemctl.kill_on_drop(true).output()).await.ok()
        }
        false => None,
    };
    let Some(output) = output.and_then(Result::ok).filter(|output| output.status.success()) else {
        let fix = "make sure that nothing else starts the database";
        return report.add(Level::Skipped, "services", "systemd does not run or answer", fix);
    };
    // With its own port and data directory, the member can run alongside a packaged server.
    let collides =
        config.data_dir().is_some() || [5432, 3306, 27017].contains(&config.ports.database);
    let level = if collides { Level::Problem } else { Level::Warning };
    for unit in competing(&String::from_utf8_lossy(&output.stdout), engine) {
        let what = format!("{unit} starts at boot, and may take the member's port or data");
        report.add_about(
            unit,
            level,
            "services",
            what,
            &format!("run `systemctl disable --now {unit}`"),
        );
    }
    report.otherwise_ok("services", format!("no other service starts {}", engine.name()));
}

/// The units in systemd's list that start a server of this engine.
fn competing(list: &str, engine: Engine) -> Vec<&str> {
    let names = [engine.capabilities().key, "patroni", "repmgrd", "pgautofailover"];
    let is_server = |unit: &&str| {
        let name = unit.trim_end_matches(".service").split('@').next().unwrap_or_default();
        let name = name.trim_end_matches(|c: char| c.is_ascii_digit() || c == '-' || c == '.');
        names.contains(&name) || engine.capabilities().process_names.contains(&name)
    };
    list.lines().filter_map(|line| line.split_whitespace().next()).filter(is_server).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_services_that_start_the_engine_compete() {
        let list = "mariadb.service enabled enabled\nmongod.service enabled\nmysqld.service enabled\n\
                    mysqld-exporter.service enabled\npostgresql-16.service enabled\n\
                    postgresql@.service enabled\nsempre.service enabled\n";
        let found = |engine| competing(list, engine).join(" ");
        assert_eq!(found(Engine::Postgresql), "postgresql-16.service postgresql@.service");
        assert_eq!(found(Engine::Mariadb), "mariadb.service mysqld.service");
        assert_eq!(found(Engine::Mysql), "mysqld.service");
        assert_eq!(found(Engine::Mongodb), "mongod.service");
    }
}
