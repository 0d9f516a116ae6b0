//! Probes which databases of the group are reachable. MySQL itself takes five seconds to report an
//! unreachable member.

use sempre_fs_util::locked;
use sempre_model::host_port;
use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex},
    time::Duration,
};
use tokio::{
    net::TcpStream,
    time::{Instant, timeout},
};

/// The interval between connection probes.
const EVERY: Duration = Duration::from_millis(400);
/// The timeout of a probe. A lost packet can fail a probe, but that has no effect unless the
/// member's agent is silent too.
const WITHIN: Duration = Duration::from_millis(500);

/// Probes the other members in the background.
#[derive(Default)]
pub(crate) struct Reachability {
    probed_at: Option<Instant>,
    gone: Arc<Mutex<BTreeSet<String>>>,
}

impl Reachability {
    /// The number of these databases that failed their last probe. Starts new probes if they are
    /// due.
    pub fn gone(&mut self, others: &[String]) -> u64 {
        if self.probed_at.is_none_or(|at| at.elapsed() >= EVERY) {
            self.probed_at = Some(Instant::now());
            for other in others.iter().cloned() {
                let gone = self.gone.clone();
                tokio::spawn(async move {
                    match is_reachable(&other).await {
                        true => locked(&gone).remove(&other),
                        false => locked(&gone).insert(other),
                    };
                });
            }
        }
        let gone = locked(&self.gone);
        others.iter().filter(|other| gone.contains(*other)).count() as u64
    }
}

/// Whether the database at `host:port` accepts a connection.
pub(super) async fn is_reachable(database: &str) -> bool {
    let Some(address) = host_port::split(database, None) else { return false };
    matches!(timeout(WITHIN, TcpStream::connect(address)).await, Ok(Ok(_)))
}
