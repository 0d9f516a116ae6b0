//! What routing cannot see of commits: whether one of PostgreSQL waits for the standbys, and what became of one of MariaDB or
//! MySQL that was not answered, which the primary finds in its binary log.

use crate::{executor::Executor, looper::Shown, peers::holds};
use sempre_model::Topology;
use sempre_postgres::Session;
use sempre_route::{Lost, WAITING_TIMEOUT};
use std::sync::Arc;
use tokio::{
    sync::{Mutex, watch},
    time::timeout,
};

/// "Have you committed this?"
pub const COMMITTED: &str = "mariadb/committed";
/// "Does this process wait for the standbys?"
pub const WAITING: &str = "postgres/waiting";

/// Answers for this member's database.
#[derive(Clone)]
pub struct Outcomes {
    executor: Arc<Executor>,
    shown: watch::Receiver<Arc<Shown>>,
    /// One connection for all: when the standbys are away, all clients cancel at once.
    kept: Arc<Mutex<Option<Session>>>,
}

impl Outcomes {
    pub fn new(executor: Arc<Executor>, shown: watch::Receiver<Arc<Shown>>) -> Self {
        Self { executor, shown, kept: Arc::default() }
    }

    /// None: it is not known.
    pub async fn waits_for_standbys(&self, process: u32) -> Option<bool> {
        let process = i32::try_from(process).ok().filter(|_| self.executor.mariadb.is_none())?;
        let look = async {
            let mut kept = self.kept.lock().await;
            // Taken out: one that fails, or is not done with its answer, is not used again.
            let session = match kept.take().filter(|session| !session.is_closed()) {
                Some(session) => session,
                None => self.executor.session().await.ok()?,
            };
            let waits = session.waits_for_standbys(process).await.ok()?;
            *kept = Some(session);
            Some(waits)
        };
        timeout(WAITING_TIMEOUT, look).await.ok()?
    }

    /// None: it is not known, or another member is to be asked.
    pub async fn has_committed(&self, lost: &Lost) -> Option<bool> {
        let generation = self.shown.borrow().record.generation;
        if lost.generation > generation || !holds(&self.shown.borrow(), generation) {
            return None;
        }
        let traces = &self.executor.mariadb.as_ref()?.traces;
        let look = async {
            let mut session = self.executor.mariadb_session().await?;
            let same = lost.generation == generation;
            anyhow::Ok(traces.has(&mut session, lost.trace, lost.age(), same).await?)
        };
        let found = look.await.unwrap_or_else(|error| {
            tracing::warn!(error = format!("{error:#}"), "a lost COMMIT is not found out about");
            None
        });
        certain(self.shown.borrow().record.topology(), found)
    }
}

/// A former primary is fenced before the next one serves, so what that one lacks never comes. Nobody is
/// fenced in a group: it may still commit what its former primary was sent.
fn certain(topology: Topology, found: Option<bool>) -> Option<bool> {
    found.filter(|committed| *committed || topology != Topology::Group)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_may_still_commit_what_it_has_not() {
        assert_eq!(certain(Topology::Standbys, Some(false)), Some(false));
        assert_eq!(certain(Topology::Group, Some(false)), None);
        assert_eq!(certain(Topology::Group, Some(true)), Some(true));
    }
}
