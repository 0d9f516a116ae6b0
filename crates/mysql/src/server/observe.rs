//! Monitors a primary or standby by polling over one connection.

use crate::{
    Credentials, Flavour, History, Instance, ReplicationState, Result, Session, SourcePosition,
    account,
    gtid::STANDBY_IDS,
    member_of,
    replication::{
        acknowledge::Acknowledger,
        net_timeout::NetTimeout,
        outsiders::Outsiders,
        standby::{self, Status},
    },
    server::{enforced, parameters::is_same, tables::Tables},
};
use sempre_model::{
    Lsn, MemberId, SyncSet, Timeline, Topology,
    observation::{Database, Downstream, Role},
};
use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};
use tokio::task::JoinHandle;

/// A standby that enters or leaves the sync set reconnects with another account. It counts as
/// disconnected only after this time.
const RECONNECT_GRACE: Duration = Duration::from_millis(700);
/// The same for a MariaDB standby that enters the sync set, because it first applies its relay log.
const ENTRY_GRACE: Duration = Duration::from_secs(5);

/// Commits count as stuck if standbys are connected but no acknowledgement arrives for this long.
/// Either it was lost with a connection, or the standby was asynchronous when it received the
/// transactions.
const STUCK_FOR: Duration = Duration::from_millis(300);

/// The query for the number of heartbeats that an idle primary has sent.
fn heartbeats(flavour: Flavour) -> &'static str {
    match flavour {
        Flavour::Mariadb => "SHOW GLOBAL STATUS LIKE 'Slave_received_heartbeats'",
        Flavour::Mysql => {
            "SELECT COUNT_RECEIVED_HEARTBEATS AS Value FROM performance_schema.replication_connection_status"
        }
    }
}
/// The numbers of acknowledged commits, waiting commits and semi-synchronous standbys.
const COMMITS: &str = "SHOW GLOBAL STATUS WHERE Variable_name IN ('Rpl_semi_sync_master_yes_tx', \
     'Rpl_semi_sync_master_wait_sessions', 'Rpl_semi_sync_master_clients')";
/// The commit time on the primary of the last transaction that MySQL applied, ms since 1970.
const LAST_COMMIT: &str = "SELECT FLOOR(1000 * UNIX_TIMESTAMP(MAX(LAST_APPLIED_TRANSACTION_ORIGINAL_COMMIT_TIMESTAMP))) \
     FROM performance_schema.replication_applier_status_by_worker";
/// The connected standbys.
const RECEIVERS: &str =
    "SELECT USER, HOST FROM information_schema.PROCESSLIST WHERE COMMAND LIKE 'Binlog Dump%'";

/// A connected standby.
struct Receiver {
    seen: Instant,
    address: String,
    /// It is in the sync set, and uses its synchronous account.
    counts: bool,
}

/// Monitors one server.
pub struct Watch {
    instance: Instance,
    password: String,
    session: Session,
    /// The query that is sent in every role.
    own: String,
    /// The number of acknowledged commits, and when it last changed.
    commits: (u64, Instant),
    /// The number of semi-synchronous standbys.
    clients: u64,
    /// The receiver's last progress, and when it changed.
    last_progress: (String, Instant),
    /// The receiver's progress up to which the relay log is on disk.
    synced: String,
    receivers: BTreeMap<MemberId, Receiver>,
    net_timeout: NetTimeout,
    tables: Tables,
    /// The last GTIDs outside the main domain.
    other_domains: String,
    /// The `gtid_purged` that the data directory has recorded.
    purged: String,
    /// The last marker transaction that requested an acknowledgement.
    marker: Option<JoinHandle<Result<()>>>,
    acknowledger: Option<Acknowledger>,
    outsiders: Outsiders,
    /// A reader of the binary log has no synchronous account.
    has_other_readers: bool,
}

impl Watch {
    /// Opens a dedicated connection.
    pub async fn new(instance: &Instance, password: &str) -> Result<Self> {
        let now = Instant::now();
        let session = instance.session(password).await?;
        let history = standby::history_of(session.flavour());
        let purged =
            if session.flavour() == Flavour::Mysql { "@@global.gtid_purged" } else { "''" };
        Ok(Self {
            own: format!(
                "SELECT @@global.server_id AS id, @@version AS version, {history} AS history, {purged} AS purged, {}",
                enforced::columns(session.flavour())
            ),
            session,
            instance: instance.clone(),
            password: password.to_owned(),
            commits: (0, now),
            clients: 0,
            last_progress: (String::new(), now),
            synced: String::new(),
            receivers: BTreeMap::new(),
            net_timeout: NetTimeout::default(),
            tables: Tables::new(instance, password, Topology::Standbys),
            other_domains: String::new(),
            purged: String::new(),
            marker: None,
            acknowledger: None,
            outsiders: Outsiders::default(),
            has_other_readers: false,
        })
    }

    /// Makes a synchronous MariaDB standby release commits that wait for transactions that it
    /// already has.
    pub fn acknowledging(mut self, credentials: Credentials) -> Self {
        let is_needed = self.session.flavour() == Flavour::Mariadb;
        self.acknowledger = is_needed.then(|| Acknowledger::new(credentials));
        self
    }

    /// Reads the server's current state. A primary does not know the positions of its standbys;
    /// they report those themselves.
    pub async fn observe(&mut self) -> Result<Database> {
        let mut position = None;
        let database = self.read(&mut position).await;
        if let Some(acknowledger) = &mut self.acknowledger {
            acknowledger.update(position);
        }
        database
    }

    /// The position that the files of this primary show after a crash.
    fn durable(&mut self, history: &str, purged: &str) -> Option<Lsn> {
        if purged != self.purged {
            self.purged = self.instance.record_purged(purged).then(|| purged.to_owned())?;
        }
        // A GTID with the ID of a thread is not committed yet.
        let committed: Vec<&str> = history.split(',').filter(|part| !part.contains('#')).collect();
        Some(committed.join(",").parse::<History>().ok()?.end().1)
    }

    /// Sets `position` if this server may acknowledge it.
    async fn read(&mut self, position: &mut Option<SourcePosition>) -> Result<Database> {
        let own = self.session.query(&self.own).await?;
        let history: History = own.get("history").parse()?;
        let (timeline, lsn) = history.end();
        let mut database = Database {
            version_num: version(own.get("version")),
            timeline,
            lsn,
            replay_lsn: lsn,
            ..Database::default()
        };
        let mut writes = own.get("id").parse::<u32>().is_ok_and(|id| id < STANDBY_IDS);
        if writes && self.instance.is_marked_standby() {
            // With that id, the standby would be mistaken for a primary and would write as one.
            let id = self.instance.standby_id();
            self.session.run([format!("SET GLOBAL server_id = {id}")]).await?;
            tracing::error!(
                "restored the changed `server_id` of this standby. A standby skips events with its \
                 own id, so it may lack rows; clone it again with `sempre reinit MEMBER`"
            );
            let text = "`server_id` of this standby was changed and has been set back; the standby may \
                 lack rows, so clone it again with `sempre reinit MEMBER`";
            self.session.repairs().report("restore-setting", text.into());
            writes = false;
        }
        self.session.restore_enforced(&own).await?;
        if writes {
            database.role = Role::Primary;
            database.durable_lsn = self.durable(own.get("history"), own.get("purged"));
            // The accounts show which standbys are synchronous.
            database.sync = Some(SyncSet { k: enforced::waits_for(&own), ..SyncSet::default() });
            database.unfit_tables = self.tables.unsupported();
            database.downstreams = self.downstreams().await?;
            if std::mem::take(&mut self.has_other_readers) && enforced::waits_for(&own) > 0 {
                self.outsiders.check(&self.instance, &mut self.session).await?;
            }
            self.release_commits(timeline).await?;
            self.cover(&history, timeline);
            return Ok(database);
        }
        database.role = Role::Standby;
        if let Some(status) = self.session.status().await? {
            let heartbeats = self.session.query(heartbeats(self.session.flavour())).await?;
            database.replication_error = self.instance.fault().or_else(|| status.error());
            database.replay.paused = status.is_paused() && status.is_receiver_running();
            database.replay.last_commit_unix_ms = self.last_commit().await?;
            let me = &self.instance.me;
            let acknowledges = is_same(own.get(enforced::ACKNOWLEDGES), "ON");
            let reached = status.synchronous_position(me).filter(|_| acknowledges);
            database.syncs_after_replay =
                self.session.flavour() == Flavour::Mariadb && status.user != account(me, true);
            self.adjust_timeout(&status, heartbeats.get("Value")).await?;
            self.make_durable(&status).await?;
            self.receives(status, heartbeats.get("Value"), &mut database);
            if self.instance.has_errant_transactions(&mut self.session).await? {
                // This keeps it out of the sync set and causes a new clone.
                database.streaming_from = None;
                if self.session.flavour() == Flavour::Mysql && self.instance.fault().is_none() {
                    // Commits may wait for it until then, and its errant transactions must not
                    // count as received.
                    let received = self.instance.received(&mut self.session).await?;
                    (database.timeline, database.lsn) = received.end();
                } else if self.instance.site().is_standby {
                    // A site failover announces the highest position of any member.
                    let known = self.instance.fault().is_none().then(|| history.without_errant());
                    (database.timeline, database.lsn) = known.unwrap_or_default().end();
                }
            } else {
                *position = reached;
            }
        }
        Ok(database)
    }

    /// The leader relies on a reported position as it does on an acknowledgement.
    async fn make_durable(&mut self, status: &Status) -> Result<()> {
        if status.progress != self.synced && self.session.syncs_relay_log_rarely().await? {
            self.instance.sync_relay_log().await?;
        }
        self.synced.clone_from(&status.progress);
        Ok(())
    }

    async fn adjust_timeout(&mut self, status: &Status, heartbeats: &str) -> Result<()> {
        // A new source or a restart of the receiver begins with the usual timeout.
        let (host, runs) = (&status.host, status.is_receiver_running());
        let received = format!("{host} {runs} {} {heartbeats}", status.received);
        let is_connected = status.link() == ReplicationState::Streams;
        if self.session.flavour() == Flavour::Mariadb
            && let Some(seconds) = self.net_timeout.next(received, is_connected, Instant::now())
        {
            self.session.run([format!("SET GLOBAL slave_net_timeout = {seconds}")]).await?;
        }
        Ok(())
    }

    /// The commit time of the last applied transaction. MariaDB does not report it.
    async fn last_commit(&mut self) -> Result<Option<u64>> {
        if self.session.flavour() == Flavour::Mariadb {
            return Ok(None);
        }
        Ok(self.session.query(LAST_COMMIT).await?.value().parse().ok().filter(|ms| *ms > 0))
    }

    fn receives(&mut self, status: Status, heartbeats: &str, database: &mut Database) {
        let (timeline, lsn) = status.received.end();
        if lsn > database.lsn {
            (database.timeline, database.lsn) = (timeline, lsn);
        }
        let progress = format!("{} {heartbeats}", status.progress);
        if progress != self.last_progress.0 {
            self.last_progress = (progress, Instant::now());
        }
        let is_dead = self.net_timeout.is_overdue(self.last_progress.1.elapsed());
        if status.link() == ReplicationState::Streams && !is_dead {
            // A placeholder: the agent knows the upstream member.
            database.streaming_from = MemberId::new("upstream").ok();
            database.sender_host = Some(status.host);
            let age = u64::try_from(self.last_progress.1.elapsed().as_millis());
            database.receiver_age_ms = age.ok();
        }
    }

    /// Releases commits whose acknowledgement will never arrive by writing another transaction. An
    /// acknowledgement covers all earlier transactions. MariaDB cannot write it while two commit
    /// groups wait; the standby's [`Acknowledger`] releases those.
    async fn release_commits(&mut self, timeline: Timeline) -> Result<()> {
        let found = self.session.query(&self.session.translate(COMMITS)).await?;
        let number = |name| found.number(&self.session.translate(name));
        let done = number("Rpl_semi_sync_master_yes_tx");
        let clients = number("Rpl_semi_sync_master_clients");
        // A standby that has just connected receives the waiting transactions, but is not always
        // asked to acknowledge them.
        let came = clients > std::mem::replace(&mut self.clients, clients);
        let waits = number("Rpl_semi_sync_master_wait_sessions") > 0 && clients > 0;
        let is_stuck = done == self.commits.0 && self.commits.1.elapsed() >= STUCK_FOR;
        if done != self.commits.0 {
            self.commits = (done, Instant::now());
        }
        // In MariaDB, another marker would only occupy a connection while it waits for a row lock.
        let is_marking = self.session.flavour() == Flavour::Mariadb
            && self.marker.as_ref().is_some_and(|marker| !marker.is_finished());
        if !waits {
            self.commits.1 = Instant::now();
        } else if (came || is_stuck) && !is_marking {
            self.commits.1 = Instant::now();
            tracing::info!(
                "commits are waiting for an acknowledgement; writing a transaction to request one"
            );
            self.marker = Some(self.spawn_marker(timeline));
        }
        Ok(())
    }

    /// Positions count only the main domain. So a transaction in another domain is followed by a
    /// marker transaction that advances the position.
    fn cover(&mut self, history: &History, timeline: Timeline) {
        let other_domains = history.other_domains();
        if other_domains == self.other_domains {
            return;
        }
        self.other_domains = other_domains;
        self.spawn_marker(timeline);
    }

    /// Writes a marker transaction in the background. It waits for standbys like any commit.
    fn spawn_marker(&self, timeline: Timeline) -> JoinHandle<Result<()>> {
        let (instance, password) = (self.instance.clone(), self.password.clone());
        tokio::spawn(async move {
            let write = async { instance.session(&password).await?.write_marker(timeline).await };
            match instance.flavour() {
                Flavour::Mariadb => instance.shared.markers.count(write).await,
                Flavour::Mysql => write.await,
            }
        })
    }

    async fn downstreams(&mut self) -> Result<BTreeMap<MemberId, Downstream>> {
        let now = Instant::now();
        for [user, host] in self.session.query(RECEIVERS).await?.texts::<2>() {
            self.has_other_readers |= self.instance.may_be_outsider(&user);
            if let Some(member) = member_of(&user) {
                let address = host.rsplit_once(':').map_or(host.as_str(), |(address, _)| address);
                let address = address.to_owned();
                let counts = self.instance.may_acknowledge(&user);
                self.receivers.insert(member, Receiver { seen: now, address, counts });
            }
        }
        let is_mariadb = self.session.flavour() == Flavour::Mariadb;
        self.receivers.retain(|member, receiver| {
            let enters = !receiver.counts && self.instance.may_acknowledge(&account(member, true));
            let grace = if is_mariadb && enters { ENTRY_GRACE } else { RECONNECT_GRACE };
            now.duration_since(receiver.seen) < grace
        });
        let known = self.receivers.iter().map(|(member, receiver)| {
            let downstream = Downstream {
                state: "streaming".into(),
                flush_lsn: Lsn(0),
                replay_lsn: Lsn(0),
                sync_state: if receiver.counts { "quorum" } else { "async" }.into(),
                reply_age_ms: 0,
                client_addr: Some(receiver.address.clone()),
            };
            (member.clone(), downstream)
        });
        Ok(known.collect())
    }
}

/// Converts "10.11.19-MariaDB" to 101119.
pub fn version(text: &str) -> Option<u32> {
    let mut parts = text.split(['.', '-']).map(|part| part.parse::<u32>().ok());
    let (major, minor, patch) = (parts.next()??, parts.next()??, parts.next()??);
    Some(major * 10_000 + minor * 100 + patch)
}

/// A standby's reported position, as its primary counts it. A standby on another timeline has none
/// of this primary's transactions.
pub fn flushed(standby: &Database, timeline: Timeline) -> Lsn {
    if standby.timeline == timeline { standby.lsn } else { Lsn(0) }
}
