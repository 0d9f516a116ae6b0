//! Mounts and unmounts FUSE file systems, directly or through `fusermount3`.
//!
//! The `fuser` crate can mount too, but it unmounts the path when a connection ends. By then the
//! path may hold a newer mount, and removing that one exposes the incomplete files beneath it.

use rustix::{
    io::{Errno, retry_on_intr},
    mount::{MountFlags, UnmountFlags},
    net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, recvmsg},
    process::{geteuid, getgid, getuid},
};
use std::{
    env,
    ffi::CString,
    fs::{self, File},
    io::{self, ErrorKind, IoSliceMut},
    mem::MaybeUninit,
    os::{
        fd::{AsFd, AsRawFd, OwnedFd},
        unix::{fs::MetadataExt, net::UnixStream},
    },
    path::Path,
    process::{Command, Stdio},
};

/// Whether other users can access the mounts of this process. Root mounts on their behalf.
pub fn allows_other_users() -> bool {
    geteuid().is_root()
}

/// Mounts a file system, and passes its connection to `connect`. `source` is its name in the mount
/// table. The mount remains until [`unmount`] is called, unless `connect` fails.
///
/// # Errors
/// `/dev/fuse` cannot be opened, mounting is not permitted, or `connect` fails.
pub fn mount<T>(
    at: &Path,
    source: &str,
    connect: impl FnOnce(OwnedFd) -> io::Result<T>,
) -> io::Result<T> {
    let others = if allows_other_users() { ",allow_other" } else { "" };
    let options = format!("subtype=sempre,default_permissions{others}");
    let device = match mount_directly(at, source, &options)? {
        Some(device) => device,
        None => mount_with_helper(at, &format!("fsname={source},noatime,{options}"))?,
    };
    connect(device).inspect_err(|_| drop(unmount(at, true)))
}

/// Returns `None` if the process lacks the privilege.
fn mount_directly(at: &Path, source: &str, options: &str) -> io::Result<Option<OwnedFd>> {
    let device = File::options().read(true).write(true).open("/dev/fuse")?;
    let data = CString::new(format!(
        "fd={},rootmode={:o},user_id={},group_id={},{options}",
        device.as_raw_fd(),
        fs::metadata(at)?.mode(),
        getuid().as_raw(),
        getgid().as_raw(),
    ))?;
    let flags = MountFlags::NODEV | MountFlags::NOSUID | MountFlags::NOATIME;
    match rustix::mount::mount(source, at, "fuse", flags, data.as_c_str()) {
        Ok(()) => Ok(Some(device.into())),
        Err(Errno::PERM | Errno::ACCESS) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// Receives a message from a Unix socket. Returns its length, and the descriptor that came with it.
pub fn receive_with_descriptor(
    socket: &impl AsFd,
    buffer: &mut [u8],
    flags: RecvFlags,
) -> io::Result<(usize, Option<OwnedFd>)> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    let (mut parts, flags) = ([IoSliceMut::new(buffer)], flags | RecvFlags::CMSG_CLOEXEC);
    let received = retry_on_intr(|| recvmsg(socket, &mut parts, &mut control, flags))?;
    let descriptor = control.drain().find_map(|message| match message {
        RecvAncillaryMessage::ScmRights(mut descriptors) => descriptors.next(),
        _ => None,
    });
    Ok((received.bytes, descriptor))
}

fn mount_with_helper(at: &Path, options: &str) -> io::Result<OwnedFd> {
    // The helper sends the connection through the socket that `_FUSE_COMMFD` names.
    let (ours, theirs) = UnixStream::pair()?;
    run_helper(&["-o", options], at, OwnedFd::from(theirs).into())?;
    let (_, device) = receive_with_descriptor(&ours, &mut [0], RecvFlags::DONTWAIT)?;
    device.ok_or_else(|| io::Error::other("fusermount3 did not return a connection"))
}

/// Unmounts a path. After a lazy unmount, the files that are open remain usable.
///
/// # Errors
/// [`ErrorKind::ResourceBusy`] if the mount is in use and the unmount is not lazy.
pub fn unmount(at: &Path, is_lazy: bool) -> io::Result<()> {
    let flags = if is_lazy { UnmountFlags::DETACH } else { UnmountFlags::empty() };
    match rustix::mount::unmount(at, flags) {
        Err(Errno::PERM) => run_helper(&[if is_lazy { "-uz" } else { "-u" }], at, Stdio::null()),
        done => Ok(done?),
    }
}

fn run_helper(arguments: &[&str], at: &Path, input: Stdio) -> io::Result<()> {
    let program = env::var_os("FUSERMOUNT_PATH").unwrap_or_else(|| "fusermount3".into());
    let mut helper = Command::new(&program);
    helper.args(arguments).arg("--").arg(at).stdin(input);
    let output = helper.env("_FUSE_COMMFD", "0").env("LC_ALL", "C").output().map_err(|error| {
        io::Error::new(error.kind(), format!("could not run {}: {error}", program.display()))
    })?;
    match String::from_utf8_lossy(&output.stderr).trim() {
        _ if output.status.success() => Ok(()),
        "" => Err(io::Error::other(format!("{}: {}", program.display(), output.status))),
        text if text.ends_with("busy") => Err(io::Error::new(ErrorKind::ResourceBusy, text)),
        text => Err(io::Error::other(text)),
    }
}
