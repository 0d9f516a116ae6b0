//! Checks that the server has the secrets of a rotation's phase.

use crate::{PostgresServer, server::encryption_of};
use anyhow::{Result, ensure};
use sempre_model::{ClusterState, rotation::Secret};
use sempre_postgres::{Encryption, RoleCheck};

/// Whether the roles are getting new passwords. The audit of the primary sets them.
pub fn switches_passwords(record: &ClusterState) -> bool {
    let passwords = [Secret::AdminPassword, Secret::ReplicationPassword];
    passwords.into_iter().any(|secret| record.rotations.is_switching(secret))
}

pub async fn apply(server: &PostgresServer, record: &ClusterState) -> Result<()> {
    if record.rotations.phase_of(Secret::Ca).is_some() {
        match encryption_of(record, server.own_certificate()) {
            // Only the CA of delegated logins changes.
            Encryption::Own => server.session().await?.reload().await?,
            _ => server.instance.load_certificate().await?,
        }
    }
    if switches_passwords(record) {
        let facts = server.session().await?.audit().await?;
        let is_done = RoleCheck::default().changes(&facts.roles, &server.secrets()?).is_empty();
        let verb = if facts.standby { "replayed" } else { "stored" };
        ensure!(is_done, "its database has not {verb} the new passwords yet");
    }
    Ok(())
}
