//! Detection of a request that the lost server never read (ADR 41).

use super::Recording;
use crate::{forward::Loss, server_connection::ServerConnection};
use std::os::fd::AsRawFd;

/// Whether the server closed the connection before it read the end of the client's last request.
///
/// The server's FIN acknowledges all data that had arrived. Unacknowledged data therefore arrived
/// later, and was never read. A reset proves nothing, because other hosts can send one too.
pub(crate) fn is_unread(link: &ServerConnection, loss: &Loss, recording: &Recording) -> bool {
    if !recording.ends_cycle() {
        return false;
    }
    // After a failed TLS write, part of the data may have been sent.
    let refused = link.write_failed && link.stream.is_encrypted();
    if link.sent < link.out.len() && !refused || link.stream.is_refused() {
        return true;
    }
    matches!(loss, Loss::Ended(_)) && link.failure.is_none() && is_end_unacknowledged(&link.stream)
}

/// Whether sent data was still unacknowledged when the peer closed its side.
fn is_end_unacknowledged(stream: &impl AsRawFd) -> bool {
    let mut waiting: nix::libc::c_int = 0;
    // SAFETY: the descriptor is open as long as `stream` is, and the request writes one int.
    let asked = unsafe { nix::libc::ioctl(stream.as_raw_fd(), nix::libc::TIOCOUTQ, &mut waiting) };
    asked == 0 && waiting > 0
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt},
        net::{TcpListener, TcpStream},
    };

    #[tokio::test]
    async fn data_sent_after_close_is_unacknowledged() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        for late in [false, true] {
            let mut ours = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
            let (mut theirs, _) = listener.accept().await.unwrap();
            ours.write_all(b"read").await.unwrap();
            theirs.read_exact(&mut [0; 4]).await.unwrap();
            drop(theirs);
            if late {
                ours.write_all(b"not read").await.unwrap();
            }
            assert_eq!(ours.read(&mut [0; 4]).await.unwrap(), 0);
            assert_eq!(is_end_unacknowledged(&ours), late);
        }
    }
}
