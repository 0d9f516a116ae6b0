//! Makes an automatic repair wait for its turn.

use crate::JobContext;
use anyhow::{Result, bail};
use sempre_decide::repair::Turn;
use sempre_model::MemberId;

impl JobContext {
    /// Fails if an automatic clone of `me` would replace data that a comparison found to differ.
    pub fn keep_differing_data(&self, me: &MemberId) -> Result<()> {
        let Some(objects) = self.record.differing_data(me) else { return Ok(()) };
        bail!(
            "{me} needs a clone, but may have the only correct copy of {objects}; save what you need, and run `sempre reinit {me}`"
        )
    }

    /// Fails if a member that is seeded from `repository` would get data of another history.
    pub fn refuse_other_history(&self, repository: &str) -> Result<()> {
        if self.forked_repositories.contains(repository) {
            bail!("the repository {repository} has another history than the database");
        }
        Ok(())
    }

    /// Waits until no other member is being repaired. An automatic clone or rewind calls this
    /// before it stops the server. The turn lasts until the member serves again.
    pub async fn wait_for_repair_turn(&self) {
        let mut changes = self.host.repair_turn.subscribe();
        self.host.repair_turn.send_modify(Turn::ask);
        loop {
            let turn = changes.borrow_and_update().clone();
            // The report also wakes the control loop.
            (self.progress)(match turn.behind.as_ref().filter(|_| !turn.is_granted()) {
                Some(other) => format!("waiting for the repair of {other}"),
                None => "rejoining".into(),
            });
            if turn.is_granted() || changes.changed().await.is_err() {
                return;
            }
        }
    }
}
