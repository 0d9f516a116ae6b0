//! Decides from the end of a connection whether its transaction held its locks until the server
//! failed.
//!
//! A server releases the locks of a session that it ends, and other sessions can then take them. So
//! a connection must still be open at the failover, or have ended just before the server was found
//! to be down. The kernel knows when it ended, however late the router has noticed that.

use crate::{Limits, socket::tcp_info};
use nix::libc;
use std::{io::ErrorKind, os::fd::AsRawFd, time::Duration};

/// The value that `tcpi_state` has for a Unix-domain socket, which does not tell when it ended.
const NOT_TCP: u8 = 0;
/// The server must be found down within this part of `detect_ms`.
const RECENT_PART: u32 = 5;

/// How a session has lost its server connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    /// The routing table has replaced the server or the path to it.
    Cut {
        /// An unread response may say that the transaction has failed.
        is_in_request: bool,
    },
    /// The server has closed the connection, and has just failed to take a new one.
    Closed,
    /// Reading or writing has failed.
    Failed(ErrorKind),
}

/// Whether the transaction on `server` held its locks until the server failed.
pub fn held_locks(server: &impl AsRawFd, ending: Ending, limits: &Limits) -> bool {
    let info = tcp_info(server);
    // The segment that closes a connection is the last one with an acknowledgement.
    let age = Duration::from_millis(info.tcpi_last_ack_recv.into());
    let is_recent = info.tcpi_state != NOT_TCP && age < limits.barrier() / RECENT_PART;
    match ending {
        Ending::Cut { is_in_request } if is_open(server) => !(is_in_request && has_input(server)),
        Ending::Cut { .. } => is_recent && !has_input(server),
        Ending::Closed
        | Ending::Failed(
            ErrorKind::UnexpectedEof | ErrorKind::BrokenPipe | ErrorKind::ConnectionReset,
        ) => is_recent,
        Ending::Failed(_) => false,
    }
}

fn is_open(socket: &impl AsRawFd) -> bool {
    let mut polled = libc::pollfd { fd: socket.as_raw_fd(), events: libc::POLLRDHUP, revents: 0 };
    // SAFETY: the call reads and writes one `pollfd`, and does not wait.
    unsafe { libc::poll(&mut polled, 1, 0) == 0 }
}

fn has_input(socket: &impl AsRawFd) -> bool {
    let mut waiting: libc::c_int = 0;
    // SAFETY: the descriptor is open as long as `socket` is, and the request writes one int.
    let asked = unsafe { libc::ioctl(socket.as_raw_fd(), libc::FIONREAD, &mut waiting) };
    asked != 0 || waiting > 0
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::{
        io::{Read, Write},
        net::{TcpListener, TcpStream},
    };

    const IDLE: Ending = Ending::Cut { is_in_request: false };
    const BUSY: Ending = Ending::Cut { is_in_request: true };

    fn pair() -> (TcpStream, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let ours = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        (ours, listener.accept().unwrap().0)
    }

    #[test]
    fn open_connection_held_its_locks_unless_a_response_is_unread() {
        let ((ours, mut theirs), limits) = (pair(), Limits::default());
        assert!(held_locks(&ours, BUSY, &limits));
        theirs.write_all(b"deadlock").unwrap();
        ours.peek(&mut [0]).unwrap();
        assert!(held_locks(&ours, IDLE, &limits) && !held_locks(&ours, BUSY, &limits));
        assert!(!held_locks(&ours, Ending::Failed(ErrorKind::TimedOut), &limits));
    }

    #[test]
    fn local_socket_held_its_locks_only_while_it_is_open() {
        let (ours, theirs) = std::os::unix::net::UnixStream::pair().unwrap();
        let limits = Limits { detect_ms: 3_600_000, ..Limits::default() };
        assert!(held_locks(&ours, IDLE, &limits));
        drop(theirs);
        assert!(!held_locks(&ours, IDLE, &limits) && !held_locks(&ours, Ending::Closed, &limits));
    }

    #[test]
    fn closed_connection_held_its_locks_only_if_it_ended_recently() {
        let (mut ours, theirs) = pair();
        drop(theirs);
        // The router is slow.
        std::thread::sleep(Duration::from_millis(50));
        assert_eq!(ours.read(&mut [0]).unwrap(), 0);
        for (detect_ms, expected) in [(100, false), (3_600_000, true)] {
            let limits = Limits { detect_ms, ..Limits::default() };
            for ending in [Ending::Closed, IDLE] {
                assert_eq!(held_locks(&ours, ending, &limits), expected, "{ending:?}, {detect_ms}");
            }
        }
    }
}
