//! Blocks the service of a database package while sempre manages its data or uses its port.
//!
//! The block consists of files in `/etc` that need no program of sempre, so it outlasts the removal
//! of the package. A mask would do the same, but could not say what to do.

use crate::{
    connect::{self, GlobalOptions},
    engines,
    subprocess::system,
    terminal::fail::Fail,
};
use nix::unistd::Uid;
use sempre_engine::departure::PackagedServer;
use sempre_fs_util::{if_found, read_input_no_follow, write_durably};
use sempre_member::{Config, MemberDir};
use sempre_model::{Engine, MemberKind};
use std::{
    fs::{self, File, Permissions},
    io,
    os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, fchown},
    path::{Path, PathBuf},
};

/// The config file that the packaged unit names.
pub const UNIT_CONFIG: &str = "/etc/sempre/sempre.toml";
const UNITS: &str = "/etc/systemd/system";
/// The message of a blocked service.
const ADVICE: &str = "Blocked by sempre, because the data of this server may be stale or in use. To get the \
     database back, run 'sempre leave' (install sempre again if it was removed)";
/// The beginning of each line that the block adds to a start file.
const OWN_LINES: [&str; 2] = ["# Blocked by sempre", "disabled # by sempre"];

/// Whether systemd runs the member of this config file.
pub fn uses_unit(global: &GlobalOptions) -> bool {
    global.config == Path::new(UNIT_CONFIG) && Path::new("/run/systemd/system").exists()
}

/// The packaged servers that have the member's data directory, or its port while they do not run.
/// The former come first.
pub async fn replaced_servers(
    config: &Config,
    engine: Engine,
) -> Result<Vec<PackagedServer>, Fail> {
    let Some(driver) = engines::driver(engine).0 else { return Ok(Vec::new()) };
    let Some(departure) = driver.departure() else { return Ok(Vec::new()) };
    let (data, mut all) = (MemberDir::new(config).data(), Vec::new());
    for (file, unit) in driver.applications().packaging().servers {
        if system("systemctl", &["cat", &unit]).is_err() && !is_masked(&unit) {
            continue;
        }
        let server = match departure.packaged_server(config, file, unit.clone()).await {
            Ok(server) => server,
            Err(error) => {
                eprintln!("warning: the configuration of {unit} was not read: {error:#}");
                continue;
            }
        };
        let resolved = fs::canonicalize(&server.data_dir).ok();
        if server.data_dir == data || resolved.is_some() && resolved == data.canonicalize().ok() {
            all.insert(0, PackagedServer { data_dir: data.clone(), ..server });
        } else if server.port == config.ports.database && !is_active(&unit) {
            all.push(server);
        }
    }
    Ok(all)
}

/// `sempre block-service`. The unit and the package run it, so that it also reaches a member that
/// was set up by hand or by an earlier release.
pub fn run(global: &GlobalOptions) -> Result<(), Fail> {
    if !uses_unit(global) || !Uid::effective().is_root() || !global.config.exists() {
        return Ok(());
    }
    let config = global.read_config()?;
    let dir = MemberDir::new(&config);
    let identity = dir.identity().map_err(|it| Fail::caused("no service was blocked", it))?;
    let Some(engine) = identity.map(|it| it.engine).filter(|_| !dir.has_left()) else {
        return Ok(());
    };
    if config.kind == MemberKind::Witness && !engine.default_topology().has_arbiter() {
        return Ok(());
    }
    connect::block_on(replaced_servers(&config, engine))?.iter().try_for_each(block)
}

fn is_active(unit: &str) -> bool {
    system("systemctl", &["is-active", unit]).is_ok()
}

/// Releases up to 0.3.0 masked the unit.
fn is_masked(unit: &str) -> bool {
    let link = fs::read_link(format!("{UNITS}/{unit}.service"));
    link.is_ok_and(|target| target == Path::new("/dev/null"))
}

fn drop_in(unit: &str) -> PathBuf {
    format!("{UNITS}/{unit}.service.d/zz-sempre.conf").into()
}

/// A refused start runs no command of the unit. An adopted server still ends as part of the unit,
/// whose commands would then stop the member's server, or remove the directory of its socket.
fn drop_in_text(unit: &str) -> String {
    let file = drop_in(unit);
    let file = file.display();
    format!(
        "# If you are sure that the data are current and that no member uses them, remove this file,\n\
         # and run `systemctl daemon-reload`.\n\
         [Unit]\nDescription={ADVICE}\nRefuseManualStart=yes\nAssertPathExists=!{file}\n\n\
         [Service]\nExecStop=\nExecStopPost=\nRestart=no\nRuntimeDirectoryPreserve=yes\n"
    )
}

/// The text of a start file with or without the block. Its first word decides.
fn start_text(text: &str, is_blocked: bool) -> String {
    let is_own = |line: &&str| OWN_LINES.iter().any(|own| line.starts_with(own));
    let original: String = text.split_inclusive('\n').filter(|line| !is_own(line)).collect();
    if is_blocked { format!("# {ADVICE}.\n{}\n{original}", OWN_LINES[1]) } else { original }
}

/// Changes the start file of a server, and keeps its owner.
fn set_start_file(server: &PackagedServer, is_blocked: bool) -> io::Result<()> {
    let Some(file) = &server.start_file else { return Ok(()) };
    let text = if_found(read_input_no_follow(file))?.unwrap_or_default();
    let new = start_text(&text, is_blocked);
    if new == text {
        return Ok(());
    }
    let owner = fs::symlink_metadata(file).or_else(|_| fs::metadata(&server.config_file))?;
    write_durably(file, new.as_bytes(), 0o644)?;
    // The directory belongs to the server's user, who could put a link in the place of the file.
    let written = File::options().read(true).custom_flags(nix::libc::O_NOFOLLOW).open(file)?;
    written.set_permissions(Permissions::from_mode(0o644))?;
    fchown(&written, Some(owner.uid()), Some(owner.gid()))
}

fn write_drop_in(unit: &str) -> io::Result<()> {
    let file = drop_in(unit);
    fs::create_dir_all(file.with_file_name(""))?;
    write_durably(&file, drop_in_text(unit).as_bytes(), 0o644)?;
    fs::set_permissions(&file, Permissions::from_mode(0o644))
}

/// Blocks a service. It does not stop a server that runs.
pub fn block(server: &PackagedServer) -> Result<(), Fail> {
    let unit = server.unit.as_str();
    let failed = |error| Fail::caused(format!("{unit}.service was not blocked"), error);
    set_start_file(server, true).map_err(failed)?;
    let is_written = fs::read_to_string(drop_in(unit)).is_ok_and(|it| it == drop_in_text(unit));
    if is_written && !is_masked(unit) {
        return Ok(());
    }
    write_drop_in(unit).map_err(failed)?;
    system("systemctl", &["unmask", unit])?;
    // A package's scripts do not try to start a disabled unit.
    system("systemctl", &["disable", unit])?;
    system("systemctl", &["daemon-reload"])
}

/// Removes the block, and enables and starts the service.
pub fn start(server: &PackagedServer) -> Result<(), Fail> {
    let unit = server.unit.as_str();
    let failed = |error| Fail::caused(format!("{unit}.service is still blocked"), error);
    if_found(fs::remove_file(drop_in(unit))).map_err(failed)?;
    // The directory stays if it has files of the administrator.
    let _ = fs::remove_dir(drop_in(unit).with_file_name(""));
    set_start_file(server, false).map_err(failed)?;
    system("systemctl", &["unmask", unit])?;
    system("systemctl", &["daemon-reload"])?;
    // On Debian, one further unit starts all servers at boot.
    let at_boot = unit.split_once('@').map_or(unit, |(all, _)| all);
    system("systemctl", &["enable", at_boot])?;
    let next = format!("Read `journalctl -u {unit}`, correct the cause, and repeat the command.");
    system("systemctl", &["start", unit])
        .and_then(|()| system("systemctl", &["is-active", unit]))
        .map_err(|error| error.next(next))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn block_of_a_start_file_is_added_once_and_removed_without_a_trace() {
        let original = "# Automatic startup\n\nmanual\n";
        let blocked = start_text(original, true);
        assert!(blocked.lines().nth(1).unwrap().starts_with("disabled "), "{blocked}");
        assert_eq!(start_text(&blocked, true), blocked);
        assert_eq!(start_text(&blocked, false), original);
    }
}
