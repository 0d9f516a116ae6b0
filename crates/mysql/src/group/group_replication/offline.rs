//! Prepares a Group Replication member outside the group, in a temporary private server.

use super::APPLIER;
use crate::{
    ADMIN, Error, History, Instance, Result, Session, account, is_disk_full, quoted,
    server::private::PrivateServer,
};
use sempre_model::MemberId;
use std::time::Duration;
use tokio::time::sleep;

/// The interval between progress checks.
const POLL: Duration = Duration::from_millis(20);

const METER: &str = "file://component_group_replication_flow_control_stats";
/// The first release with that component.
const METERED_SINCE: (u32, u32) = (9, 7);

/// The received GTID set, the state of the applier, and its last error.
const RECEIVED: &str = "SELECT c.RECEIVED_TRANSACTION_SET AS received, a.SERVICE_STATE AS applies, (SELECT \
     MAX(w.LAST_ERROR_MESSAGE) FROM performance_schema.replication_applier_status_by_worker w \
     WHERE w.CHANNEL_NAME = c.CHANNEL_NAME) AS why FROM \
     performance_schema.replication_connection_status c JOIN \
     performance_schema.replication_applier_status a ON a.CHANNEL_NAME = c.CHANNEL_NAME WHERE \
     c.CHANNEL_NAME = 'group_replication_applier'";

/// The channels that `RESET REPLICA ALL` skips.
const CHANNELS: &str =
    "SELECT Channel_name FROM mysql.slave_master_info WHERE Channel_name LIKE 'group_replication%'";

/// The data of a stopped member, after it has applied all that it can.
#[derive(Clone, Debug)]
pub struct Prepared {
    /// The applied transactions.
    pub history: History,
    /// The part of them that the binary logs no longer have.
    pub purged: History,
    /// The applied transactions, and those that are only in the relay log.
    pub received: History,
    /// The applier's error, if a received transaction cannot be applied.
    pub failure: Option<String>,
}

impl Instance {
    /// Applies everything that the server received from its group, and sets this member's account
    /// for distributed recovery. With `discards`, transactions that cannot be applied are removed
    /// from the relay log. The server must be stopped, and its option file must exist.
    pub async fn prepare_offline(
        &self,
        admin: &str,
        replication: &str,
        members: &[MemberId],
        discards: bool,
    ) -> Result<Prepared> {
        let socket = self.layout.run_dir.join("alone.sock");
        let log = self.layout.log_file.with_file_name("alone.log");
        let mut command = self.installation.command("mysqld")?;
        command
            .arg(format!("--defaults-file={}", self.config_file().display()))
            .arg(self.tmp_dir_option())
            .arg("--group-replication-start-on-boot=OFF");
        // A full dump may have replaced the account.
        self.request_account_script(admin)?;
        command.args(self.account_script_option());
        let mut server = PrivateServer::start(command, &socket, &log, (ADMIN, admin)).await?;
        let session = &mut server.session;
        self.remove_account_script();
        let failure = match apply_received(session).await {
            // A full disk is no fault of the data, and the next attempt may succeed.
            Err(Error::NotApplied(why)) if !is_disk_full(&why) => Some(why),
            applied => applied.map(|()| None)?,
        };
        let received = with_received(session).await?;
        if failure.is_some() && discards {
            session.run([format!("RESET REPLICA ALL FOR CHANNEL '{APPLIER}'")]).await?;
        }
        // A member also logs in to itself.
        session.make_accounts(members, replication).await?;
        if self.installation.release >= METERED_SINCE {
            install_meter(session).await?;
        }
        let source = format!(
            "CHANGE REPLICATION SOURCE TO SOURCE_USER = {}, SOURCE_PASSWORD = {} FOR CHANNEL 'group_replication_recovery'",
            quoted(&account(&self.me, false)),
            quoted(replication),
        );
        session.run([source]).await?;
        let history = session.history().await?;
        let purged = self.purged(session).await?;
        server.end().await?;
        Ok(Prepared { history, purged, received, failure })
    }
}

/// Installs the component that measures flow control delays.
async fn install_meter(session: &mut Session) -> Result<()> {
    let found = session.query("SELECT component_urn FROM mysql.component").await?;
    let is_there = found.rows.iter().flatten().flatten().any(|urn| urn == METER);
    if !is_there
        && let Err(error) = session.run_unlogged(vec![format!("INSTALL COMPONENT '{METER}'")]).await
    {
        tracing::debug!(%error, "could not install the flow control statistics component");
    }
    Ok(())
}

/// The server's history, including unapplied transactions received from its group.
pub(crate) async fn with_received(session: &mut Session) -> Result<History> {
    let received = session.query(RECEIVED).await?.get("received").to_owned();
    format!("{received},{}", session.history().await?).parse()
}

/// Removes an unmanaged group's configuration and keeps its transactions. The plugin would
/// otherwise try to rejoin that group at every start.
pub(crate) async fn end_old_group(session: &mut Session) -> Result<()> {
    apply_received(session).await?;
    let found = session.query(CHANNELS).await?;
    for channel in found.rows.iter().flatten().flatten() {
        if channel == APPLIER {
            session.run([format!("STOP REPLICA SQL_THREAD FOR CHANNEL '{channel}'")]).await?;
        }
        session.run([format!("RESET REPLICA ALL FOR CHANNEL '{channel}'")]).await?;
    }
    session.run(["DELETE FROM mysql.plugin WHERE name = 'group_replication'"]).await
}

/// Applies all complete transactions. The last relay log may end in the middle of one.
async fn apply_received(session: &mut Session) -> Result<()> {
    let mut started = false;
    loop {
        let found = session.query(RECEIVED).await?;
        let received: History = found.get("received").parse()?;
        if received.is_within(&session.committed().await?) {
            break;
        }
        if !started {
            session.run([format!("START REPLICA SQL_THREAD FOR CHANNEL '{APPLIER}'")]).await?;
            started = true;
        } else if found.get("applies") == "OFF" {
            return Err(Error::NotApplied(found.get("why").to_owned()));
        }
        sleep(POLL).await;
    }
    Ok(())
}
