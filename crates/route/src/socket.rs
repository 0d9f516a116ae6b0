//! TCP options of client and server sockets.

use nix::libc;
use socket2::{SockRef, TcpKeepalive};
use std::{os::fd::AsRawFd, time::Duration};
use tokio::net::TcpStream;

/// Idle time before the first keepalive probe.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(10);
/// Interval between keepalive probes.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);
/// Unanswered probes after which the peer is considered dead. A few probes could all meet a link
/// that flaps while it is down.
const KEEPALIVE_RETRIES: u32 = 10;
/// The socket option for the maximum retransmission timeout (`linux/tcp.h`, since Linux 6.15).
const TCP_RTO_MAX_MS: libc::c_int = 44;
/// The lowest value that the option accepts. The kernel then gives up after 14 s of silence, at
/// about the same time as a server.
const RETRANSMIT_PAUSE_MAX_MS: libc::c_int = 1_000;

/// Disables Nagle's algorithm, and enables keepalive and linear timeouts for thin streams. A
/// session usually has one small message in flight, which is then retransmitted every 200 ms at
/// first. With exponential backoff, seven consecutive losses would stall the session for 25 s, and
/// a bad network does reach that.
pub(crate) fn tune(stream: &TcpStream) {
    let socket = SockRef::from(stream);
    let keepalive = TcpKeepalive::new()
        .with_time(KEEPALIVE_IDLE)
        .with_interval(KEEPALIVE_INTERVAL)
        .with_retries(KEEPALIVE_RETRIES);
    let set = socket
        .set_tcp_nodelay(true)
        .and_then(|()| socket.set_tcp_thin_linear_timeouts(true))
        .and_then(|()| socket.set_tcp_keepalive(&keepalive));
    if let Err(error) = set {
        // The peer may have disconnected already. The session will detect that.
        tracing::debug!(%error, "could not set socket options");
    }
}

/// Like `tune`, and also caps the retransmission timeout. With BBR congestion control the timeout
/// doubles despite `tune`, so at 30 % packet loss a session can stall for over a minute. The cap
/// is not used for clients, because a session does not survive the loss of its client connection.
pub fn tune_to_server(stream: &TcpStream) {
    tune(stream);
    let most = RETRANSMIT_PAUSE_MAX_MS;
    let (value, size) = ((&raw const most).cast(), size_of_val(&most) as libc::socklen_t);
    // SAFETY: the kernel reads `size` bytes at `value`. A kernel without the option only returns an
    // error.
    unsafe { libc::setsockopt(stream.as_raw_fd(), libc::IPPROTO_TCP, TCP_RTO_MAX_MS, value, size) };
}

/// The round-trip time that the kernel has measured, or zero if it is unknown.
pub(crate) fn round_trip(stream: &TcpStream) -> Duration {
    Duration::from_micros(tcp_info(stream).tcpi_rtt.into())
}

/// The kernel's view of a connection. All fields are 0 for a local socket.
pub(crate) fn tcp_info(socket: &impl AsRawFd) -> libc::tcp_info {
    // SAFETY: the structure has only integers, and the kernel writes at most `size` bytes to it.
    unsafe {
        let mut info: libc::tcp_info = std::mem::zeroed();
        let (value, mut size) =
            ((&raw mut info).cast(), size_of::<libc::tcp_info>() as libc::socklen_t);
        libc::getsockopt(
            socket.as_raw_fd(),
            libc::IPPROTO_TCP,
            libc::TCP_INFO,
            value,
            &raw mut size,
        );
        info
    }
}
