//! Starts the helper, which starts a session for each connection.

use super::{HelperSettings, SESSION_NAME, SETTINGS_VARIABLE, SUBCOMMAND, journal, log};
use nix::sys::signal::{SigSet, Signal};
use rustix::net::{self, AddressFamily, SocketAddrUnix, SocketFlags, SocketType, sockopt};
use std::{
    io::{self, BufRead, BufReader, Write},
    os::{fd::OwnedFd, unix::process::CommandExt},
    process::{Child, Command, Stdio},
    sync::{Arc, RwLock},
    thread,
};

/// The environment variable from which workers learn the name of the helper's socket.
pub const SOCKET_VARIABLE: &str = "SEMPRE_DEVICE_HELPER";
/// The connections that may wait to be accepted.
const BACKLOG: i32 = 16;

/// A running helper. It exits when this value is dropped and its sessions have ended.
#[derive(Debug)]
pub struct HelperProcess {
    _child: Child,
    /// The value for [`SOCKET_VARIABLE`].
    pub socket: String,
}

impl HelperProcess {
    /// Starts the helper, and waits until it listens.
    pub fn spawn(settings: &HelperSettings) -> io::Result<Self> {
        let socket = format!("sempre-devices-{:032x}", rand::random::<u128>());
        let mut command = command(settings, "sempre", &socket)?;
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        match child.stdout.take().and_then(|output| BufReader::new(output).lines().next()) {
            Some(Ok(_)) => Ok(Self { _child: child, socket }),
            _ => Err(io::Error::other(format!("it ended with {}", child.wait()?))),
        }
    }
}

fn command(settings: &HelperSettings, name: &str, argument: &str) -> io::Result<Command> {
    let mut command = Command::new("/proc/self/exe");
    command.arg0(name).args([SUBCOMMAND, argument]).current_dir("/").process_group(0);
    command.env_clear().env(SETTINGS_VARIABLE, serde_json::to_string(settings)?);
    Ok(command)
}

/// Blocks the signals that stop a service or a terminal's processes. The helper and its sessions
/// end when their input closes, after they have cleaned up.
pub(super) fn block_signals() -> io::Result<()> {
    let signals = [Signal::SIGTERM, Signal::SIGINT, Signal::SIGHUP, Signal::SIGTTOU];
    Ok(SigSet::from_iter(signals).thread_block()?)
}

/// A socket that preserves the boundaries of messages.
pub(super) fn socket() -> io::Result<OwnedFd> {
    Ok(net::socket_with(AddressFamily::UNIX, SocketType::SEQPACKET, SocketFlags::CLOEXEC, None)?)
}

pub(super) fn serve(settings: &HelperSettings, name: &str) -> io::Result<()> {
    block_signals()?;
    let listener = socket()?;
    net::bind(&listener, &SocketAddrUnix::new_abstract_name(name.as_bytes())?)?;
    net::listen(&listener, BACKLOG)?;
    // The agent may write to a file system that is still frozen, so thaw it before the agent goes
    // on. Snapshot commands can take long, and run afterwards.
    journal::recover(&settings.journals, journal::Journal::thaw);
    writeln!(io::stdout(), "listening")?;
    // Each session holds a read lock.
    let sessions = Arc::new(RwLock::new(()));
    let running = sessions.clone();
    thread::spawn(move || {
        let _ = io::copy(&mut io::stdin(), &mut io::sink());
        let _ended = running.write();
        std::process::exit(0);
    });
    journal::recover(&settings.journals, journal::Journal::undo);
    thread::scope(|scope| {
        loop {
            let connection = net::accept_with(&listener, SocketFlags::CLOEXEC)?;
            if sockopt::socket_peercred(&connection)?.uid.as_raw() == settings.user {
                scope.spawn(|| {
                    let _running = sessions.read();
                    run_session(settings, connection).unwrap_or_else(|error| log(&error));
                });
            }
        }
    })
}

fn run_session(settings: &HelperSettings, connection: OwnedFd) -> io::Result<()> {
    let mut command = command(settings, SESSION_NAME, SESSION_NAME)?;
    let mut session = command.stdin(connection).stdout(Stdio::null()).spawn()?;
    // The command holds a copy of the connection.
    drop(command);
    if !session.wait()?.success() {
        journal::recover(&settings.journals, journal::Journal::undo);
    }
    Ok(())
}
