//! Listeners: TCP ports, and a Unix-domain socket for local clients.

use crate::{Network, RouteError, local_socket, socket};
use nix::{
    fcntl::{OFlag, open},
    sys::stat::Mode,
};
use socket2::{Domain, Protocol, SockAddr, Socket, Type};
use std::{
    fs::{self, File, Permissions},
    io,
    net::SocketAddr,
    os::{
        fd::{AsRawFd, OwnedFd},
        unix::fs::{FileTypeExt, PermissionsExt},
    },
    path::{Path, PathBuf},
};
use tokio::net::{TcpListener, UnixListener};

/// The listen backlog, sized for the connection storm after a failover.
const BACKLOG: i32 = 4096;
/// Every local user may connect to the Unix-domain socket. Authentication applies, as with TCP.
const SOCKET_MODE: u32 = 0o777;

/// Where a router listens.
#[derive(Clone, Debug, Default)]
pub struct Listen {
    /// The TCP addresses.
    pub addresses: Vec<SocketAddr>,
    /// The directory of the Unix-domain socket, or `None` for no socket. The socket is named after
    /// the port of the first address: `.s.PGSQL.6432` for PostgreSQL clients, or `sempre-6432.sock`
    /// for MySQL clients.
    pub unix_socket_dir: Option<PathBuf>,
    /// The load balancers that begin each connection with a PROXY protocol header.
    pub proxy_protocol_from: Vec<Network>,
}

impl Listen {
    /// Starts listening. Must be called inside a runtime.
    pub(crate) fn start(
        self,
        socket_name: impl Fn(u16) -> String,
    ) -> Result<Vec<Listener>, RouteError> {
        let mut listeners = Vec::with_capacity(self.addresses.len() + 1);
        for address in self.addresses {
            let failed = |source| RouteError::Listen { address, source };
            listeners.push(Listener::Tcp(bind_tcp(address, false).map_err(failed)?));
        }
        let first = listeners.first().and_then(Listener::address).ok_or(RouteError::NoAddress)?;
        if let Some(directory) = self.unix_socket_dir {
            // This process already owns the port, so no other process competes for the socket name.
            let path = directory.join(socket_name(first.port()));
            let socket = SocketFile::new(&path);
            let failed = |source| RouteError::Socket { path, source };
            listeners.push(Listener::Socket(socket.map_err(failed)?));
        }
        Ok(listeners)
    }
}

/// One listening socket of a router.
pub(crate) enum Listener {
    Tcp(TcpListener),
    Socket(SocketFile),
}

impl Listener {
    /// The TCP address, or `None` for a Unix-domain socket.
    pub fn address(&self) -> Option<SocketAddr> {
        match self {
            Listener::Tcp(listener) => listener.local_addr().ok(),
            Listener::Socket(_) => None,
        }
    }

    /// Accepts a client. The socket is not yet registered with a runtime.
    pub async fn accept(&self) -> io::Result<OwnedFd> {
        match self {
            Listener::Tcp(listener) => {
                let (client, _) = listener.accept().await?;
                socket::tune(&client);
                Ok(client.into_std()?.into())
            }
            Listener::Socket(socket) => {
                let (client, _) = socket.listener.accept().await?;
                Ok(client.into_std()?.into())
            }
        }
    }
}

/// Binds a listening socket with address reuse, so that a restarted router can bind immediately.
/// A virtual address need not be on this host yet.
pub(crate) fn bind_tcp(address: SocketAddr, is_virtual: bool) -> io::Result<TcpListener> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
    socket.set_reuse_address(true)?;
    if address.is_ipv6() {
        // Allows listening on both [::] and 0.0.0.0.
        socket.set_only_v6(true)?;
    }
    match address {
        SocketAddr::V4(_) if is_virtual => socket.set_freebind_v4(true)?,
        SocketAddr::V6(_) if is_virtual => socket.set_freebind_v6(true)?,
        _ => {}
    }
    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;
    TcpListener::from_std(socket.into())
}

/// A listening Unix-domain socket. Dropping it removes the socket file.
pub(crate) struct SocketFile {
    listener: UnixListener,
    path: PathBuf,
}

impl SocketFile {
    /// Binds the socket. Replaces a stale socket file, but not one that is in use.
    fn new(path: &Path) -> io::Result<Self> {
        if is_stale_socket(path) {
            fs::remove_file(path)?;
        }
        let socket = Socket::new(Domain::UNIX, Type::STREAM, None)?;
        socket.set_nonblocking(true)?;
        socket.bind(&SockAddr::unix(path)?)?;
        open_to_all(path)?;
        socket.listen(BACKLOG)?;
        Ok(Self { listener: UnixListener::from_std(socket.into())?, path: path.to_owned() })
    }
}

impl Drop for SocketFile {
    fn drop(&mut self) {
        // Remove the file before closing the socket. Afterwards, another process may have replaced
        // it.
        let _ = fs::remove_file(&self.path);
    }
}

/// Lets all users connect. The directory may belong to another user, who could replace the socket
/// with a link. Root must not change the mode of that link's target.
fn open_to_all(path: &Path) -> io::Result<()> {
    let itself = OFlag::O_PATH | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
    let file = File::from(open(path, itself, Mode::empty())?);
    if !file.metadata()?.file_type().is_socket() {
        return Err(io::Error::other("the socket was replaced by another file"));
    }
    let held = format!("/proc/self/fd/{}", file.as_raw_fd());
    fs::set_permissions(held, Permissions::from_mode(SOCKET_MODE))
}

/// Whether `path` is a socket without a listener. A full backlog gives a different error.
fn is_stale_socket(path: &Path) -> bool {
    let refuses = |error: io::Error| error.kind() == io::ErrorKind::ConnectionRefused;
    // Connecting to any other kind of file is refused too.
    let is_socket = fs::symlink_metadata(path).is_ok_and(|file| file.file_type().is_socket());
    is_socket && local_socket::connect(path).is_err_and(refuses)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::net;

    #[tokio::test]
    async fn only_a_stale_socket_is_replaced() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("socket");
        drop(net::UnixListener::bind(&path).unwrap());
        assert!(path.exists(), "as after a crash");
        let ours = SocketFile::new(&path).unwrap();
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o7777, 0o777);
        let refused = SocketFile::new(&path).err().expect("it is in use");
        assert_eq!(refused.kind(), io::ErrorKind::AddrInUse);
        net::UnixStream::connect(&path).unwrap();
        drop(ours);
        assert!(!path.exists());
        fs::write(&path, "mine").unwrap();
        assert!(SocketFile::new(&path).is_err());
        assert_eq!(fs::read(&path).unwrap(), b"mine");
    }

    #[test]
    fn only_a_socket_is_opened_to_all() {
        let directory = tempfile::tempdir().unwrap();
        let [file, link] = ["file", "link"].map(|name| directory.path().join(name));
        fs::write(&file, "mine").unwrap();
        fs::set_permissions(&file, Permissions::from_mode(0o600)).unwrap();
        std::os::unix::fs::symlink(&file, &link).unwrap();
        assert!(open_to_all(&link).is_err() && open_to_all(&file).is_err());
        assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
    }

    #[tokio::test]
    async fn a_socket_is_named_after_the_port() {
        let directory = tempfile::tempdir().unwrap();
        let name = |port| format!("socket-{port}");
        let addresses = vec!["127.0.0.1:0".parse().unwrap()];
        let unix_socket_dir = Some(directory.path().to_owned());
        let listeners = Listen { addresses, unix_socket_dir, ..Listen::default() };
        let listeners = listeners.start(name).unwrap();
        let port = listeners[0].address().unwrap().port();
        assert!(directory.path().join(name(port)).exists());
        let none = Listen { unix_socket_dir: Some(directory.path().into()), ..Listen::default() };
        assert!(matches!(none.start(name), Err(RouteError::NoAddress)));
    }
}
