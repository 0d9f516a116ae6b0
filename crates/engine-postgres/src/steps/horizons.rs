//! Releases the rows that the slots of former downstream standbys keep from VACUUM.
//!
//! A slot keeps the last `xmin` of its standby. A former primary reports that value to the new one
//! with its own feedback, and advancing the slot does not change it.

use crate::PostgresServer;
use anyhow::Result;
use sempre_postgres::Session;
use std::collections::BTreeSet;

/// No commit waits for a name with a colon.
const APPLICATION_NAME: &str = "sempre:horizon";

impl PostgresServer {
    /// Clears the horizons of those of these slots that are inactive.
    pub(crate) async fn release_horizons(
        &self,
        session: &Session,
        names: &BTreeSet<String>,
    ) -> Result<()> {
        for slot in [session.slots().await?, session.user_slots().await?].concat() {
            if slot.has_horizon && slot.active_pid.is_none() && names.contains(&slot.name) {
                let (password, _) = self.admin_passwords()?;
                let mut connection = self.instance.replication(&password, APPLICATION_NAME).await?;
                connection.release_horizon(&slot.name).await?;
                tracing::info!(slot = slot.name, "released the xmin of an unused replication slot");
            }
        }
        Ok(())
    }
}
