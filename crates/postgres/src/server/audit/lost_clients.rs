//! Ends the sessions of clients that no longer acknowledge data.
//!
//! Keepalives are sent only on an idle connection. With data in flight, the kernel gives up after
//! about 15 minutes, and the session holds its locks until then.

use crate::{Result, Session};
use sempre_fs_util::tcp;

/// The timeout begins at 200 ms or more and doubles, so this many take at least 12 s.
const RETRANSMISSIONS_MAX: u32 = 6;

impl Session {
    /// Terminates the backends that wait for a lost client of the server at `port`.
    pub async fn end_lost_clients(&self, port: u16) -> Result<()> {
        let sql = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity \
             WHERE client_addr = $1::text::inet AND client_port = $2 AND wait_event_type = 'Client'";
        let all = tokio::task::spawn_blocking(tcp::connections).await.unwrap_or_default();
        for tcp::Connection { local, remote, retransmissions } in all {
            if local.port() == port && retransmissions >= RETRANSMISSIONS_MAX {
                let (ip, port) = (remote.ip().to_string(), i32::from(remote.port()));
                if !self.rows("end a lost client's session", sql, &[&ip, &port]).await?.is_empty() {
                    tracing::warn!(%remote, "ended the session of a client that is unreachable");
                }
            }
        }
        Ok(())
    }
}
