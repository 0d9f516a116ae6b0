//! Applies the phases of a rotation to a server. Accounts are not replicated, so each member
//! changes its own. A standby reconnects after its upstream has the new password.

use crate::{MysqlServer, incarnations};
use anyhow::{Result, ensure};
use sempre_fs_util::locked;
use sempre_model::{ClusterState, MemberId, rotation::Secret};
use sempre_mysql::ReplicationState;
use std::sync::MutexGuard;

/// The replication password that this agent last applied in each place.
#[derive(Default)]
pub struct AppliedPasswords {
    /// In the replication accounts. The audit sets it.
    pub accounts: Option<String>,
    /// In the connection to the upstream. A job sets it.
    pub upstream: Option<String>,
    /// A job has set the passwords of new incarnations since the last audit.
    pub were_renewed: bool,
}

impl MysqlServer {
    pub(crate) fn applied_passwords(&self) -> MutexGuard<'_, AppliedPasswords> {
        locked(&self.applied_passwords)
    }

    /// Whether this standby must reconnect to `upstream` with the new password.
    pub(crate) fn must_reconnect(&self, upstream: &MemberId) -> bool {
        let record = self.record();
        let may_differ = match record.rotations.is_switching(Secret::ReplicationPassword) {
            // The progress of the other site is not known. The server retries a refused login.
            true if record.is_remote(upstream) => true,
            true => record.rotations.current.as_ref().is_some_and(|r| r.ready.contains(upstream)),
            false => incarnations::renewed(&record).contains_key(&self.instance.me),
        };
        may_differ && self.applied_passwords().upstream != self.password_at(upstream).ok()
    }

    /// The password with which this member replicates from `upstream`.
    pub(crate) fn password_at(&self, upstream: &MemberId) -> Result<String> {
        incarnations::password(&self.record(), &self.instance.me, upstream)
    }
}

pub async fn apply(server: &MysqlServer, record: &ClusterState) -> Result<()> {
    // The login also gives the agent's account its current password.
    let mut session = server.session().await?;
    if record.rotations.phase_of(Secret::Ca).is_some() {
        server.instance.load_certificate(&mut session).await?;
    }
    if !record.rotations.is_switching(Secret::ReplicationPassword) {
        return Ok(());
    }
    let password = Some(server.secrets()?.replication);
    let has_accounts = server.applied_passwords().accounts == password;
    ensure!(has_accounts, "its replication accounts do not have the new password yet");
    if server.runs_primary() {
        return Ok(());
    }
    if server.dir.applied().upstream.is_some_and(|upstream| server.must_reconnect(&upstream)) {
        server.configuration.request_reload();
    }
    let password = server.dir.applied().upstream.and_then(|from| server.password_at(&from).ok());
    let has_reconnected = server.applied_passwords().upstream == password;
    ensure!(
        has_reconnected && session.link().await? == ReplicationState::Streams,
        "it does not replicate with the new password yet"
    );
    Ok(())
}
