//! The worker's connection to the device helper.

use super::{MESSAGE_BYTES_MAX, Preparation, Request, SOCKET_VARIABLE, listener};
use crate::{Error, Result};
use rustix::{
    event::{PollFd, PollFlags, Timespec, poll},
    net::{self, RecvFlags, SendFlags, Shutdown, SocketAddrUnix},
};
use sempre_fs_util::fuse::receive_with_descriptor;
use serde::de::DeserializeOwned;
use std::{fs::File, io, os::fd::OwnedFd, path::PathBuf, sync::OnceLock};

/// The result of a session's step, as the session sends it.
type Answer<T> = std::result::Result<T, String>;

/// A session of the helper. Dropping it waits until the session has cleaned up.
pub(crate) struct Session {
    socket: OwnedFd,
    outcome: OnceLock<Answer<()>>,
}

pub(super) fn lost(error: io::Error) -> String {
    format!("the device helper is not available ({error}); if this persists, restart the agent")
}

impl Session {
    /// Has the helper prepare a path, and returns the file if the helper has opened it. There is no
    /// session if the config file does not list the path.
    pub fn begin(
        path: &str,
        needed: &[PathBuf],
    ) -> Result<(Option<Self>, Preparation, Option<File>)> {
        let unlisted = (None, Preparation::default(), None);
        let Ok(name) = std::env::var(SOCKET_VARIABLE) else { return Ok(unlisted) };
        let request =
            Request { path: path.to_owned(), needed: needed.to_vec(), is_for_files: false };
        let socket = connect(&name, &request).map_err(lost).map_err(Error::Refused)?;
        Ok(match receive(&socket).map_err(Error::Refused)? {
            (None, _) => unlisted,
            (Some(done), file) => (Some(Self { socket, outcome: OnceLock::new() }), done, file),
        })
    }

    /// Fails if the session has ended, for example at the time limit of a freeze.
    pub fn expect_active(&self) -> Result<()> {
        let mut events = [PollFd::new(&self.socket, PollFlags::IN)];
        match poll(&mut events, Some(&Timespec::default())) {
            Ok(1) => self.end().and(Err(Error::Refused("the image is closed".into()))),
            _ => Ok(()),
        }
    }

    /// Has the session thaw the file systems and remove the snapshot, and waits for that.
    pub fn end(&self) -> Result<()> {
        let outcome = self.outcome.get_or_init(|| {
            net::shutdown(&self.socket, Shutdown::Write).map_err(|error| lost(error.into()))?;
            receive(&self.socket).map(|((), _)| ())
        });
        outcome.clone().map_err(Error::Refused)
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        // The session logs a failure to clean up.
        let _ = self.end();
    }
}

pub(super) fn connect(name: &str, request: &Request) -> io::Result<OwnedFd> {
    let socket = listener::socket()?;
    net::connect(&socket, &SocketAddrUnix::new_abstract_name(name.as_bytes())?)?;
    // Any user can bind the name after the helper has died.
    let peer = net::sockopt::socket_peercred(&socket)?.uid;
    if !peer.is_root() && peer != rustix::process::geteuid() {
        return Err(io::Error::other("another user listens on its socket"));
    }
    net::send(&socket, &serde_json::to_vec(request)?, SendFlags::NOSIGNAL)?;
    Ok(socket)
}

fn receive<T: DeserializeOwned>(socket: &OwnedFd) -> Answer<(T, Option<File>)> {
    let (text, file) = receive_packet(socket).map_err(lost)?;
    let answer: Answer<T> = serde_json::from_slice(&text)
        .map_err(|_| lost(io::Error::other("its session has died")))?;
    Ok((answer?, file))
}

pub(super) fn receive_packet(
    socket: &impl std::os::fd::AsFd,
) -> io::Result<(Vec<u8>, Option<File>)> {
    let mut text = [0; MESSAGE_BYTES_MAX];
    let (length, file) = receive_with_descriptor(socket, &mut text, RecvFlags::empty())?;
    Ok((text[..length].to_vec(), file.map(File::from)))
}
