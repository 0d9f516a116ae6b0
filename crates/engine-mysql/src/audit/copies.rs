//! Reports outside replicas and unlogged loads, and removes harmless errant transactions.

use crate::MysqlServer;
use anyhow::Result;
use sempre_model::{Condition, Warning};
use sempre_mysql::{History, Session};
use std::sync::Arc;

pub(super) async fn audit(
    server: &Arc<MysqlServer>,
    session: &mut Session,
) -> Result<Vec<Warning>> {
    let (instance, me) = (&server.instance, &server.instance.me);
    let follows =
        |server: &MysqlServer| !server.runs_primary() && server.dir.applied().upstream.is_some();
    if follows(server) && instance.has_errant_transactions(session).await? {
        let server = server.clone();
        // In a task, because an audit that takes too long is abandoned.
        tokio::spawn(async move {
            if let Ok(_guard) = server.control.try_lock()
                && follows(&server)
            {
                server.forget_harmless(None).await;
            }
        });
    }
    let switch = instance.flavour().translate("rpl_semi_sync_slave_enabled");
    // A dump may be replacing the account table.
    let locked = session.locked_replicas().await.unwrap_or_default();
    let mut stopped = instance.shared.stopped_replicas.names();
    stopped.extend(locked.keys().cloned());
    let stopped = stopped.into_iter().map(|name| {
        let undo = locked.get(&name).map(|undo| format!(" Then run `{undo}` on the primary."));
        Condition::ForeignReplicaStopped.of_part(me, &name).warning(
            format!("{me} has stopped the replica {name}, which is not a member"),
            "it acknowledged commits, and a failover would lose those that no standby had",
            format!("Set `{switch} = 0` on that replica and in its option file, and restart its replication.{}", undo.unwrap_or_default()),
        )
    });
    let load = server.check_load(session).await?.map(|sessions| {
        Condition::DumpLoading.of(me).warning(
            format!("a dump is being loaded into {me} without the binary log"),
            "it has set `gtid_purged`; no standby or repository receives its data",
            format!("The standbys are cloned again once the sessions {sessions} have ended or have been idle for a minute."),
        )
    });
    Ok(stopped.chain(load).collect())
}

impl MysqlServer {
    /// See [`sempre_mysql::Instance::forget_harmless`]. After a failure, the transactions remain
    /// errant.
    pub(crate) async fn forget_harmless(&self, upstream: Option<&History>) -> bool {
        let Ok(secrets) = self.secrets() else { return false };
        let forgotten = self.instance.forget_harmless(&secrets.admin, upstream).await;
        match &forgotten {
            Ok(true) => self.traces.replaced().await,
            Ok(false) => {}
            Err(error) => {
                tracing::warn!(%error, "could not check or remove the errant transactions")
            }
        }
        forgotten.unwrap_or(false)
    }
}
