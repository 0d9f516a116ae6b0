//! Makes an automatic repair wait for its turn.

use crate::JobContext;
use sempre_decide::repair::Turn;

impl JobContext {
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
