//! The last commit at the moment at which this member became the primary. A replay counts only
//! while that is still the last one (ADR 101).

use crate::MysqlServer;
use anyhow::Result;
use sempre_fs_util::locked;
use sempre_model::{ClusterState, Generation, replay::Claim};
use sempre_mysql::{History, Session};

/// The position of a server's last commit.
#[derive(Clone)]
pub(crate) struct Position {
    pub history: History,
    /// The sequence number of Galera, which writes no binary log.
    pub galera: String,
}

impl Position {
    pub async fn read(session: &mut Session, state: &ClusterState) -> Result<Self> {
        let (history, mut galera) = (session.history().await?, String::new());
        if !state.topology().has_standbys() {
            let status = session.query("SHOW GLOBAL STATUS LIKE 'wsrep_last_committed'").await?;
            status.get("Value").clone_into(&mut galera);
        }
        Ok(Self { history, galera })
    }
}

/// The generation of the latest takeover that kept all commits, its position, and the number of
/// marker transactions until then.
pub(crate) type TakeoverPosition = std::sync::Mutex<Option<(Generation, Position, u64)>>;

impl MysqlServer {
    /// Records the position of a new primary that has not accepted a write yet.
    pub(crate) fn record_takeover(&self, state: &ClusterState, position: Position) {
        let mut known = locked(&self.takeover);
        let is_first = known.as_ref().is_none_or(|(generation, ..)| *generation < state.generation);
        if is_first && state.keeps_all_commits() {
            *known = Some((state.generation, position, self.instance.shared.markers.at_most()));
        }
    }

    /// Whether nothing but marker transactions has committed since the claim's primary was lost.
    pub(crate) async fn is_unchanged_since(&self, claim: &Claim) -> Result<bool> {
        let known = locked(&self.takeover).clone();
        let Some((_, then, earlier)) =
            known.filter(|(generation, ..)| *generation == claim.lost.next())
        else {
            return Ok(false);
        };
        let markers = self.instance.shared.markers.at_least().await.saturating_sub(earlier);
        let mut session = self.session().await?;
        let now = Position::read(&mut session, &self.record()).await;
        session.close().await;
        let now = now?;
        Ok(now.galera == then.galera && now.history.commits() == then.history.commits() + markers)
    }
}
