//! Closes the database server's connections to given addresses, from outside the server.
//!
//! `pidfd_getfd` (Linux 5.6) copies a descriptor of another process. The guard makes this call,
//! because many systems allow it only to an ancestor of that process.

use rustix::{
    fd::AsFd,
    io::Errno,
    net::{Shutdown, getpeername, shutdown},
    process::{Pid, PidfdFlags, PidfdGetfdFlags, pidfd_getfd, pidfd_open},
};
use std::{fs, io, net::SocketAddr};

/// Shuts down each socket of process `pid` that is connected to one of `peers`. A thread that waits
/// on such a socket sees the end of the stream.
pub(crate) fn disconnect(pid: i32, peers: &[SocketAddr]) -> io::Result<()> {
    let process = pidfd_open(Pid::from_raw(pid).ok_or(Errno::SRCH)?, PidfdFlags::empty())?;
    for entry in fs::read_dir(format!("/proc/{pid}/fd"))?.flatten() {
        // Closing the copy of a file could wait for a stalled disk.
        let target = fs::read_link(entry.path()).unwrap_or_default();
        let is_socket = target.as_os_str().as_encoded_bytes().starts_with(b"socket:");
        let number = entry.file_name().to_str().and_then(|name| name.parse().ok());
        let Some(number) = number.filter(|_| is_socket) else { continue };
        match pidfd_getfd(&process, number, PidfdGetfdFlags::empty()) {
            Ok(socket) if peer(&socket).is_some_and(|peer| peers.contains(&peer)) => {
                let _ = shutdown(&socket, Shutdown::Both);
            }
            // The server may have closed the descriptor meanwhile.
            Ok(_) | Err(Errno::BADF) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

fn peer(socket: impl AsFd) -> Option<SocketAddr> {
    let address = SocketAddr::try_from(getpeername(socket).ok()??).ok()?;
    Some(SocketAddr::new(address.ip().to_canonical(), address.port()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::{
        io::{Read, Write},
        net::{TcpListener, TcpStream},
    };

    #[test]
    fn only_connections_to_the_given_addresses_are_closed() {
        let listeners = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
        let addresses = [0, 1].map(|index| listeners[index].local_addr().unwrap());
        let [mut lost, mut kept] = addresses.map(|address| TcpStream::connect(address).unwrap());
        disconnect(std::process::id() as i32, &addresses[..1]).unwrap();
        assert_eq!(lost.read(&mut [0]).unwrap(), 0);
        listeners[1].accept().unwrap().0.write_all(b"x").unwrap();
        assert_eq!(kept.read(&mut [0]).unwrap(), 1);
    }
}
