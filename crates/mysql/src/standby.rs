//! A server as a standby: from whom it receives, and how far it has come.

use crate::{Error, Flavour, History, Instance, Result, Session, account, member_of, quoted};
use sempre_model::MemberId;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Between two looks at a condition that is about to come true.
const POLL: Duration = Duration::from_millis(5);
/// The primary is silent for no longer than this, seconds.
const HEARTBEAT: &str = "0.25";
/// Its binary logs do not have what this server has, or do not go back that far: MariaDB's number, MySQL's.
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

/// From whom a standby receives.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Upstream {
    /// Its address.
    pub host: String,
    /// Its port.
    pub port: u16,
    /// Of the accounts members replicate by.
    pub password: String,
    /// This member's acknowledgement counts for commits.
    pub counts: bool,
}

/// How replication stands.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Link {
    /// It receives.
    Streams,
    /// Not yet, or not at the moment; what it says.
    Connects(String),
    /// The upstream does not have the transactions that this server has, or none that follow.
    Diverged(String),
    /// What was received cannot be applied.
    Broken(String),
    /// It receives from nobody.
    Off,
}

/// What a standby says of its replication.
pub(crate) struct Status {
    /// It receives: `Yes`, `No`, or it connects.
    receives: String,
    pub(crate) applies: bool,
    /// Its last errors: number and words.
    receiving: (u32, String),
    applying: (u32, String),
    pub(crate) user: String,
    pub(crate) host: String,
    /// It has received by GTIDs since the server began, so its relay logs are not what a crash left.
    has_received: bool,
    /// Changes whenever something comes.
    pub(crate) news: String,
    /// All that it received, applied or not.
    pub(crate) received: History,
    /// The configured replication delay, seconds.
    pub(crate) delay_s: u64,
    /// A replication filter is set.
    pub(crate) is_filtered: bool,
}

impl Session {
    /// Where each timeline ends for this server.
    pub async fn history(&mut self) -> Result<History> {
        self.query(&format!("SELECT {}", history_of(self.flavour))).await?.value().parse()
    }

    /// The same without what is still being applied: MySQL owns a transaction from its first event on, and takes it
    /// back if replication ends before its last.
    pub(crate) async fn committed(&mut self) -> Result<History> {
        match self.flavour {
            Flavour::Mariadb => self.history().await,
            Flavour::Mysql => self.query("SELECT @@global.gtid_executed").await?.value().parse(),
        }
    }

    /// The name in the transactions that this MySQL writes itself.
    pub(crate) async fn own_name(&mut self) -> Result<String> {
        Ok(self.query("SELECT @@server_uuid").await?.value().to_owned())
    }

    /// The number of the last of them.
    pub(crate) async fn last_own(&mut self) -> Result<u64> {
        let own = self.own_name().await?;
        Ok(self.history().await?.last_of(&own))
    }

    /// How replication stands; none: it was never set up.
    pub(crate) async fn status(&mut self) -> Result<Option<Status>> {
        let rows = self.query(&self.words("SHOW SLAVE STATUS")).await?;
        if rows.rows.is_empty() {
            return Ok(None);
        }
        let get = |column| rows.get(&self.words(column)).to_owned();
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
            has_received: get("Master_Server_Id") != "0" && rows.get("Auto_Position") == "1",
            news: received.clone() + " " + &get("Read_Master_Log_Pos"),
            received: received.parse()?,
            delay_s: get("SQL_Delay").parse().unwrap_or_default(),
            is_filtered: FILTERS.iter().any(|column| !rows.get(column).is_empty()),
        }))
    }

    /// How replication stands.
    pub async fn link(&mut self) -> Result<Link> {
        Ok(self.status().await?.map_or(Link::Off, |status| status.link()))
    }

    /// May MySQL's threads that apply stay as they are for another primary? To start them takes longer than all else in a change of
    /// primary. Not in the middle of a transaction, whose rest never comes.
    async fn keeps_applying(&mut self) -> Result<bool> {
        let is_sound = |status: Status| {
            let is_amiss = matches!(status.link(), Link::Broken(_) | Link::Diverged(_));
            status.applies && status.has_received && member_of(&status.user).is_some() && !is_amiss
        };
        Ok(self.flavour == Flavour::Mysql
            && self.status().await?.is_some_and(is_sound)
            && self.query("SELECT @@global.gtid_owned").await?.value().is_empty())
    }

    /// The primary is asked at once, instead of in a second.
    pub async fn connect_again(&mut self) -> Result<()> {
        self.stop_receiving().await?;
        self.run([self.words("START SLAVE IO_THREAD")]).await
    }
}

/// What says where each timeline ends. In MySQL, a transaction that waits for its acknowledgement is in the
/// binary log, and not yet in the set of those that are executed.
pub(crate) fn history_of(flavour: Flavour) -> &'static str {
    match flavour {
        Flavour::Mariadb => "@@global.gtid_binlog_state",
        Flavour::Mysql => "CONCAT(@@global.gtid_owned, ',', @@global.gtid_executed)",
    }
}

impl Status {
    pub(crate) fn is_receiver_running(&self) -> bool {
        self.receives != "No"
    }

    /// An operator stopped the applier.
    pub(crate) fn is_paused(&self) -> bool {
        !self.applies && self.applying.0 == 0
    }

    /// Why replication fails, in the server's words.
    pub(crate) fn error(&self) -> Option<String> {
        match self.link() {
            Link::Streams | Link::Off => None,
            Link::Connects(why) | Link::Diverged(why) | Link::Broken(why) => {
                Some(why).filter(|why| !why.is_empty())
            }
        }
    }

    pub(crate) fn link(&self) -> Link {
        if self.applying.0 != 0 {
            return Link::Broken(self.applying.1.clone());
        }
        let (number, why) = &self.receiving;
        match self.receives.as_str() {
            "Yes" => Link::Streams,
            _ if NOT_IN_ITS_LOGS.contains(number) => Link::Diverged(why.clone()),
            "No" if *number == 0 => Link::Off,
            _ => Link::Connects(why.clone()),
        }
    }
}

impl Instance {
    /// Everything that was received is applied, within this time. The receiver must have stopped.
    pub async fn settle(
        &self,
        session: &mut Session,
        password: &str,
        within: Duration,
    ) -> Result<()> {
        let ends = Instant::now() + within;
        let mut status = session.status().await?;
        if status.as_ref().is_some_and(|status| status.delay_s > 0) {
            session.remove_delay().await?;
            status = session.status().await?;
        }
        if let Some((OUT_OF_ORDER, why)) = status.as_ref().map(|status| &status.applying) {
            // It may have acknowledged that transaction, and its position does not show it.
            return Err(Error::NotApplied(why.clone()));
        }
        if !status.as_ref().is_some_and(|status| status.applies) {
            // It was started again, or applying was stopped.
            match session.flavour {
                Flavour::Mariadb => return self.apply_relay_logs(session, password).await,
                Flavour::Mysql if status.is_none() => return Ok(()),
                // It keeps its relay logs, and goes on where it was.
                Flavour::Mysql => session.run(["START REPLICA SQL_THREAD"]).await?,
            }
            status = session.status().await?;
        }
        while let Some(now) = status {
            let history = session.committed().await?;
            if now.received.is_within(&history) && history.end().1 >= now.received.end().1 {
                return Ok(());
            }
            if let Link::Broken(why) = now.link() {
                return Err(Error::NotApplied(why));
            }
            if Instant::now() >= ends {
                return Err(Error::Unfit(format!(
                    "not everything that was received is applied within {} s",
                    within.as_secs()
                )));
            }
            sleep(POLL).await;
            status = session.status().await?;
        }
        Ok(())
    }

    /// Receives from `upstream` from now on. What came before is applied first: starting again throws
    /// away what was received.
    pub async fn follow(
        &self,
        session: &mut Session,
        password: &str,
        upstream: &Upstream,
        settle: Duration,
    ) -> Result<()> {
        session.stop_receiving().await?;
        self.settle(session, password, settle).await?;
        let file = |name: &str| quoted(&self.layout.tls_dir.join(name).display().to_string());
        let (change, position) = match session.flavour {
            Flavour::Mariadb => {
                ("CHANGE MASTER TO", "MASTER_USE_GTID = slave_pos, MASTER_DELAY = 0")
            }
            // It never gives up.
            Flavour::Mysql => (
                "CHANGE REPLICATION SOURCE TO",
                "SOURCE_AUTO_POSITION = 1, SOURCE_RETRY_COUNT = 4294967295",
            ),
        };
        let from = [
            ("MASTER_HOST", quoted(&upstream.host)),
            ("MASTER_PORT", upstream.port.to_string()),
            ("MASTER_USER", quoted(&account(&self.me, upstream.counts))),
            ("MASTER_PASSWORD", quoted(&upstream.password)),
            ("MASTER_CONNECT_RETRY", "1".into()),
            ("MASTER_HEARTBEAT_PERIOD", HEARTBEAT.into()),
            ("MASTER_SSL", "1".into()),
            ("MASTER_SSL_CA", file("ca.pem")),
            ("MASTER_SSL_CERT", file("member.pem")),
            ("MASTER_SSL_KEY", file("member.pem")),
            ("MASTER_SSL_VERIFY_SERVER_CERT", "1".into()),
        ];
        let from =
            from.map(|(name, value)| format!("{} = {value}", session.words(name))).join(", ");
        let acknowledges = session.words("SET GLOBAL rpl_semi_sync_slave_enabled");
        session.run([format!("{acknowledges} = {}", i32::from(upstream.counts))]).await?;
        if session.flavour == Flavour::Mysql {
            self.mark_own(session.last_own().await?)?;
        }
        if session.keeps_applying().await? {
            return session.run([&format!("{change} {from}"), "START REPLICA IO_THREAD"]).await;
        }
        session.stop_replicating().await?;
        let begin = match session.flavour {
            Flavour::Mariadb => "SET GLOBAL gtid_slave_pos = @@global.gtid_binlog_pos",
            Flavour::Mysql => "RESET REPLICA ALL",
        };
        let change = format!("{change} {from}, {position}");
        session.run([begin, &change, &session.words("START SLAVE")]).await
    }

    /// As whom it receives now: does its acknowledgement count?
    pub async fn counts(&self, session: &mut Session) -> Result<Option<bool>> {
        let user = session.status().await?.map_or(String::new(), |status| status.user);
        Ok([true, false].into_iter().find(|counts| user == account(&self.me, *counts)))
    }
}

/// For tests and logs.
impl Upstream {
    /// With another address.
    pub fn at(&self, host: &str) -> Self {
        Self { host: host.to_owned(), ..self.clone() }
    }
}

/// Members for whom accounts are kept.
pub(crate) fn accounts(members: &[MemberId]) -> impl Iterator<Item = (MemberId, String)> {
    let both = |m: &MemberId| [true, false].map(|counts| (m.clone(), account(m, counts)));
    members.iter().flat_map(both).collect::<Vec<_>>().into_iter()
}
