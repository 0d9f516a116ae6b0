//! The socket for local programs. A server has only one socket, and other users cannot enter the
//! member directory, so the socket in that directory becomes a link to the public one.

use crate::Instance;
use nix::unistd::{AccessFlags, access};
use std::{
    fs,
    os::unix::{fs::symlink, net::UnixStream},
    path::PathBuf,
};

impl Instance {
    /// Whether this member's server runs. MySQL loses the lock on its files when it serves a clone.
    fn has_process(&self) -> bool {
        let pid_file = self.layout.run_dir.join(format!("{}.pid", self.flavour().file_name()));
        let command = fs::read_to_string(pid_file)
            .and_then(|pid| fs::read_to_string(format!("/proc/{}/cmdline", pid.trim())));
        command.is_ok_and(|line| line.contains(&*self.config_file().to_string_lossy()))
            || self.unmanaged_pid().is_ok_and(|pid| pid.is_some())
    }

    /// Chooses the socket for the next start. That is the private one if the public one cannot be
    /// created, or belongs to another server.
    pub(crate) fn place_socket(&self) -> PathBuf {
        let private = self.socket();
        let is_served = |path: &PathBuf| UnixStream::connect(path).is_ok();
        if self.shared.public_socket.get().is_none() && !private.is_symlink() {
            return private;
        }
        if self.has_process() && is_served(&private) {
            return fs::read_link(&private).unwrap_or(private);
        }
        // A failure shows when the server binds the socket.
        let _ = fs::remove_file(&private);
        let public = self.shared.public_socket.get().filter(|public| {
            public.parent().is_some_and(|dir| access(dir, AccessFlags::W_OK).is_ok())
                && !is_served(public)
                && symlink(public, &private).is_ok()
        });
        public.cloned().unwrap_or(private)
    }
}
