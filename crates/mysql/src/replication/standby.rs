//! Operations on a standby: its replication source, status and relay log.

use crate::{
    Error, Flavour, History, Instance, Result, SOURCE_ACCOUNT, Session, SourcePosition, account,
    quoted,
};
use sempre_model::{MemberId, site::UnmanagedServer};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The polling interval for short waits.
const POLL: Duration = Duration::from_millis(5);
/// The replication heartbeat period in seconds.
const HEARTBEAT: &str = "0.25";
/// MariaDB's and MySQL's error codes for a source whose binary logs lack this server's position or
/// do not reach back to it.
const NOT_IN_ITS_LOGS: [u32; 2] = [1236, 13114];
/// The columns of the replication status that list filters.
const FILTERS: [&str; 9] = [
    "Replicate_Do_DB",
    "Replicate_Ignore_DB",
    "Replicate_Do_Table",
    "Replicate_Ignore_Table",
    "Replicate_Wild_Do_Table",
    "Replicate_Wild_Ignore_Table",
    "Replicate_Ignore_Server_Ids",
    "Replicate_Do_Domain_Ids",
    "Replicate_Ignore_Domain_Ids",
];
/// MariaDB received a GTID with a lower number than it has: the primary's binary log was reset.
const OUT_OF_ORDER: u32 = 1950;
/// The error code of a statement that waited too long for a lock.
const LOCK_WAIT_TIMEOUT: u16 = 1205;

/// The replication source of a standby.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Upstream {
    /// Its address.
    pub host: String,
    /// Its port.
    pub port: u16,
    /// The password of the replication accounts.
    pub password: String,
    /// This member is a synchronous standby.
    pub counts: bool,
    /// Set if it is not a member. It then has one account for all members, and no certificate of
    /// the cluster.
    pub unmanaged: Option<UnmanagedServer>,
}

/// The state of replication.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReplicationState {
    /// The receiver is connected.
    Streams,
    /// The receiver is connecting, with its last error.
    Connects(String),
    /// The source lacks this server's transactions.
    Diverged(String),
    /// The source has purged the transactions that follow this server's.
    Purged(String),
    /// A received transaction cannot be applied.
    Broken(String),
    /// The receiver is stopped or not configured.
    Off,
}

/// The result of `SHOW SLAVE STATUS`.
pub(crate) struct Status {
    /// The receiver's state: `Yes`, `No` or a connecting state.
    receives: String,
    pub(crate) applies: bool,
    /// The receiver's last error code and message; `applying` has the applier's.
    receiving: (u32, String),
    applying: (u32, String),
    pub(crate) user: String,
    pub(crate) host: String,
    pub(crate) port: u16,
    /// The source's binary log and the offset up to which it is in the relay log.
    read: (String, Option<u32>),
    /// The server has received by GTID since it started, so its relay logs are not left from a
    /// crash.
    pub(crate) has_received: bool,
    /// Changes whenever the receiver gets data.
    pub(crate) progress: String,
    /// All received transactions, applied or not.
    pub(crate) received: History,
    /// The configured replication delay, seconds.
    pub(crate) delay_s: u64,
    /// A replication filter is set.
    pub(crate) is_filtered: bool,
}

impl Session {
    /// The server's GTID history.
    pub async fn history(&mut self) -> Result<History> {
        self.query(&format!("SELECT {}", history_of(self.flavour))).await?.value().parse()
    }

    /// The history without transactions that are still being applied. MySQL owns a GTID from the
    /// transaction's first event, and rolls back if replication stops before the last.
    pub async fn committed(&mut self) -> Result<History> {
        match self.flavour {
            Flavour::Mariadb => self.history().await,
            Flavour::Mysql => self.query("SELECT @@global.gtid_executed").await?.value().parse(),
        }
    }

    /// The history including the transactions that were received but not applied.
    pub async fn with_relay_log(&mut self) -> Result<History> {
        let (status, history) = (self.status().await?, self.history().await?);
        Ok(match (status, self.flavour) {
            (None, _) => history,
            (Some(status), Flavour::Mariadb) => history.with(&status.received),
            (Some(status), Flavour::Mysql) => status.received,
        })
    }

    /// The UUID in the GTIDs that this MySQL server originates.
    pub(crate) async fn server_uuid(&mut self) -> Result<String> {
        Ok(self.query("SELECT @@server_uuid").await?.value().to_owned())
    }

    /// The number of the last transaction that this MySQL server originated.
    pub(crate) async fn last_own_number(&mut self) -> Result<u64> {
        let own = self.server_uuid().await?;
        Ok(self.history().await?.last_of(&own))
    }

    /// The replication status; `None` if replication is not configured.
    pub(crate) async fn status(&mut self) -> Result<Option<Status>> {
        let rows = self.query(&self.translate("SHOW SLAVE STATUS")).await?;
        if rows.rows.is_empty() {
            return Ok(None);
        }
        let get = |column| rows.get(&self.translate(column)).to_owned();
        let number = |column| rows.get(column).parse().unwrap_or_default();
        let received = match self.flavour {
            Flavour::Mariadb => get("Gtid_IO_Pos"),
            Flavour::Mysql => get("Retrieved_Gtid_Set") + "," + &get("Executed_Gtid_Set"),
        };
        Ok(Some(Status {
            receives: get("Slave_IO_Running"),
            applies: get("Slave_SQL_Running") == "Yes",
            receiving: (number("Last_IO_Errno"), get("Last_IO_Error")),
            applying: (number("Last_SQL_Errno"), get("Last_SQL_Error")),
            user: get("Master_User"),
            host: get("Master_Host"),
            port: get("Master_Port").parse().unwrap_or_default(),
            read: (get("Master_Log_File"), get("Read_Master_Log_Pos").parse().ok()),
            has_received: get("Master_Server_Id") != "0" && rows.get("Auto_Position") == "1",
            progress: received.clone() + " " + &get("Read_Master_Log_Pos"),
            received: received.parse()?,
            delay_s: get("SQL_Delay").parse().unwrap_or_default(),
            is_filtered: FILTERS.iter().any(|column| !rows.get(column).is_empty()),
        }))
    }

    /// The state of replication.
    pub async fn link(&mut self) -> Result<ReplicationState> {
        Ok(self.status().await?.map_or(ReplicationState::Off, |status| status.link()))
    }

    /// Makes MariaDB's replication begin at the end of its own binary log.
    ///
    /// The statement holds a mutex while it waits for a backup lock, and `mariadb-backup` needs that
    /// mutex to finish. So it waits only briefly, and is repeated.
    async fn continue_from_binary_log(&mut self) -> Result<()> {
        let set = "SET STATEMENT lock_wait_timeout = 1 FOR \
            SET GLOBAL gtid_slave_pos = @@global.gtid_binlog_pos";
        loop {
            match self.run([set]).await {
                Err(Error::Server { code: LOCK_WAIT_TIMEOUT, .. }) => sleep(20 * POLL).await,
                done => return done,
            }
        }
    }

    /// Whether MySQL's applier threads can keep running when the source changes. Starting them is
    /// the slowest part of a change of primary. They must stop if they are inside a transaction,
    /// whose rest will never arrive.
    async fn keeps_applying(&mut self) -> Result<bool> {
        Ok(self.flavour == Flavour::Mysql
            && self.status().await?.is_some_and(|status| status.is_sound(Flavour::Mysql))
            && self.query("SELECT @@global.gtid_owned").await?.value().is_empty())
    }
}

/// The SQL expression for the history. In MySQL, a transaction that waits for its acknowledgement
/// is in the binary log but not yet in `gtid_executed`.
pub(crate) fn history_of(flavour: Flavour) -> &'static str {
    match flavour {
        Flavour::Mariadb => "@@global.gtid_binlog_state",
        Flavour::Mysql => "CONCAT(@@global.gtid_owned, ',', @@global.gtid_executed)",
    }
}

/// Whether a message has a MariaDB GTID that a standby originated.
fn names_errant_gtid(message: &str) -> bool {
    let mut gtids = message.split([' ', ',']).filter_map(|word| word.parse::<History>().ok());
    gtids.any(|gtid| !gtid.standbys().is_empty())
}

impl Status {
    pub(crate) fn is_receiver_running(&self) -> bool {
        self.receives != "No"
    }

    /// The receiver's position, if it is connected with the synchronous account of `me`.
    pub(crate) fn synchronous_position(&self, me: &MemberId) -> Option<SourcePosition> {
        if self.receives != "Yes" || self.user != account(me, true) {
            return None;
        }
        Some(SourcePosition {
            host: self.host.clone(),
            port: self.port,
            user: self.user.clone(),
            file: self.read.0.clone(),
            offset: self.read.1?,
            received: self.received.clone(),
        })
    }

    /// An operator stopped the applier.
    pub(crate) fn is_paused(&self) -> bool {
        !self.applies && self.applying.0 == 0
    }

    /// The server's error message, if replication fails.
    pub(crate) fn error(&self) -> Option<String> {
        match self.link() {
            ReplicationState::Streams | ReplicationState::Off => None,
            ReplicationState::Connects(why)
            | ReplicationState::Diverged(why)
            | ReplicationState::Purged(why)
            | ReplicationState::Broken(why) => Some(why).filter(|why| !why.is_empty()),
        }
    }

    pub(crate) fn link(&self) -> ReplicationState {
        if self.applying.0 != 0 {
            return ReplicationState::Broken(self.applying.1.clone());
        }
        let (number, why) = &self.receiving;
        match self.receives.as_str() {
            "Yes" => ReplicationState::Streams,
            _ if NOT_IN_ITS_LOGS.contains(number) => match why.contains("purged") {
                true => ReplicationState::Purged(why.clone()),
                false => ReplicationState::Diverged(why.clone()),
            },
            "No" if *number == 0 => ReplicationState::Off,
            _ => ReplicationState::Connects(why.clone()),
        }
    }
}

impl Instance {
    /// Waits until the relay log is applied, for at most `within`. The receiver must be stopped.
    pub async fn settle(
        &self,
        session: &mut Session,
        password: &str,
        within: Duration,
    ) -> Result<()> {
        self.forget_donor(session).await?;
        let ends = Instant::now() + within;
        let mut status = session.status().await?;
        if status.as_ref().is_some_and(|status| status.delay_s > 0) {
            session.remove_delay().await?;
            status = session.status().await?;
        }
        if let Some((OUT_OF_ORDER, why)) = status.as_ref().map(|status| &status.applying)
            // The error outlasts an errant transaction that was removed.
            && (!names_errant_gtid(why) || self.has_errant_transactions(session).await?)
        {
            // It may have acknowledged that transaction, and its position does not show it.
            return Err(Error::NotApplied(why.clone()));
        }
        if !status.as_ref().is_some_and(|status| status.applies) {
            // The server was restarted, or the applier was stopped.
            match session.flavour {
                Flavour::Mariadb => return self.apply_relay_logs(session, password).await,
                Flavour::Mysql if status.is_none() => return Ok(()),
                // MySQL keeps its relay logs and resumes from them.
                Flavour::Mysql => session.run(["START REPLICA SQL_THREAD"]).await?,
            }
            status = session.status().await?;
        }
        while let Some(now) = status {
            let history = session.committed().await?;
            if history.covers(&now.received) {
                return Ok(());
            }
            if let ReplicationState::Broken(why) = now.link() {
                return Err(Error::NotApplied(why));
            }
            if Instant::now() >= ends {
                let left = now.received.count().saturating_sub(history.count());
                return Err(Error::StillApplying(left.max(1)));
            }
            sleep(POLL).await;
            status = session.status().await?;
        }
        Ok(())
    }

    /// Starts to replicate from `upstream`. Applies the relay log first, because restarting
    /// replication discards it.
    pub async fn follow(
        &self,
        session: &mut Session,
        password: &str,
        upstream: &Upstream,
        settle: Duration,
    ) -> Result<()> {
        session.stop_receiving().await?;
        self.settle(session, password, settle).await?;
        let (change, position) = match session.flavour {
            Flavour::Mariadb => {
                ("CHANGE MASTER TO", "MASTER_USE_GTID = slave_pos, MASTER_DELAY = 0")
            }
            // The receiver retries indefinitely.
            Flavour::Mysql => (
                "CHANGE REPLICATION SOURCE TO",
                "SOURCE_AUTO_POSITION = 1, SOURCE_RETRY_COUNT = 4294967295",
            ),
        };
        if session.flavour == Flavour::Mysql {
            self.record_own_number(session.last_own_number().await?)?;
        }
        if session.keeps_applying().await? {
            return self.redirect_receiver(session, upstream).await;
        }
        session.set_acknowledges(upstream.counts).await?;
        session.stop_replicating().await?;
        match session.flavour {
            Flavour::Mariadb => session.continue_from_binary_log().await?,
            Flavour::Mysql => session.run(["RESET REPLICA ALL"]).await?,
        }
        let from = self.source_options(session.flavour, upstream);
        let change = format!("{change} {from}, {position}");
        session.run([&change, &session.translate("START SLAVE")]).await
    }

    /// The options of `CHANGE MASTER` that describe the connection to `upstream`.
    pub(crate) fn source_options(&self, flavour: Flavour, upstream: &Upstream) -> String {
        let is_member = upstream.unmanaged.is_none();
        let path = |name: &str| self.layout.tls_dir.join(name).display().to_string();
        let file = |name: &str| quoted(&if is_member { path(name) } else { String::new() });
        let has_tls = upstream.unmanaged.is_none_or(|server| server.tls);
        let options = [
            ("MASTER_HOST", quoted(&upstream.host)),
            ("MASTER_PORT", upstream.port.to_string()),
            ("MASTER_USER", quoted(&upstream.account(&self.me))),
            ("MASTER_PASSWORD", quoted(&upstream.password)),
            ("MASTER_CONNECT_RETRY", "1".into()),
            ("MASTER_HEARTBEAT_PERIOD", HEARTBEAT.into()),
            ("MASTER_SSL", u8::from(has_tls).to_string()),
            ("MASTER_SSL_CA", file("ca.pem")),
            ("MASTER_SSL_CERT", file("member.pem")),
            ("MASTER_SSL_KEY", file("member.pem")),
            ("MASTER_SSL_VERIFY_SERVER_CERT", u8::from(is_member).to_string()),
        ];
        options.map(|(name, value)| format!("{} = {value}", flavour.translate(name))).join(", ")
    }

    /// Whether the standby is set up to acknowledge commits. `None` if it uses neither of its
    /// accounts.
    pub async fn counts(&self, session: &mut Session) -> Result<Option<bool>> {
        let user = session.status().await?.map_or(String::new(), |status| status.user);
        if user == account(&self.me, true) {
            return Ok(Some(session.acknowledges().await?));
        }
        Ok((user == SOURCE_ACCOUNT || user == account(&self.me, false)).then_some(false))
    }
}

impl Upstream {
    /// The account with which `me` logs in.
    pub(crate) fn account(&self, me: &MemberId) -> String {
        match self.unmanaged {
            Some(_) => SOURCE_ACCOUNT.into(),
            None => account(me, self.counts),
        }
    }
}

/// Both replication accounts of each member.
pub(crate) fn accounts(members: &[MemberId]) -> Vec<String> {
    members.iter().flat_map(|member| [true, false].map(|counts| account(member, counts))).collect()
}
