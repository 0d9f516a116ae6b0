//! Operations on a primary: promotion, the sync set and client admission.
//!
//! The server accepts acknowledgements from any standby that sends them, and MariaDB waits for only
//! one. Standbys outside the sync set must therefore be unable to send any. Each member has a
//! synchronous and an asynchronous account, and the primary locks the one that does not apply.
//! These accounts are local to each server and are not replicated.

use crate::{
    Error, Flavour, Instance, Result, Session, account,
    gtid::History,
    member_of, quoted,
    replication::{gtid_set, standby::accounts},
    server::{accounts::replication_account, settings::CLOSED},
};
use sempre_model::{Generation, MemberId, SyncSet, Timeline};
use std::{collections::BTreeMap, time::Duration};
use tokio::time::{Instant, sleep, timeout};

/// If commits are not acknowledged within this time, their outcome is unknown.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(2);
/// The time limit for killed connections to close.
const DISCONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// The polling interval.
const POLL: Duration = Duration::from_millis(5);
/// MariaDB's marker transaction ([`Session::write_marker`]). It touches only InnoDB, so recovery
/// can roll it back. Any other statement would keep the server from starting with
/// [`Recovery::RollBack`](crate::Recovery).
const MARK: [&str; 4] = [
    "START TRANSACTION",
    "INSERT INTO mysql.innodb_table_stats VALUES ('sempre', 'mark', NOW(), 0, 0, 0)",
    "DELETE FROM mysql.innodb_table_stats WHERE database_name = 'sempre' AND table_name = 'mark'",
    "COMMIT",
];

impl Session {
    /// Creates the replication accounts of `members`, and drops those of former members. Their
    /// connections are killed, because they would outlast the accounts and still acknowledge.
    pub async fn make_accounts(&mut self, members: &[MemberId], password: &str) -> Result<()> {
        let known = self.accounts().await?;
        let mut statements = Vec::new();
        for account in accounts(members).into_iter().filter(|a| !known.contains_key(a)) {
            statements.extend(replication_account(self.flavour, &account, password, false));
        }
        let mut former = Vec::new();
        for account in known.keys() {
            if member_of(account).is_some_and(|member| !members.contains(&member)) {
                statements.push(format!("DROP USER {}@'%'", quoted(account)));
                former.push(account.clone());
            }
        }
        self.run_unlogged(statements).await?;
        self.kill_and_wait(&former).await
    }

    /// Runs account statements on this server only. They bypass the binary log and also work on a
    /// standby.
    pub(crate) async fn run_unlogged(&mut self, statements: Vec<String>) -> Result<()> {
        if statements.is_empty() {
            return Ok(());
        }
        // `super_read_only` blocks every account. `read_only` stays on, so clients still cannot
        // write.
        let is_locked = self.flavour == Flavour::Mysql
            && self.query("SELECT @@global.super_read_only").await?.value() == "1";
        if is_locked {
            self.run(["SET GLOBAL super_read_only = 0"]).await?;
        }
        self.run(["SET SESSION sql_log_bin = 0"]).await?;
        let done = self.run(statements).await;
        self.run(["SET SESSION sql_log_bin = 1"]).await?;
        if is_locked {
            self.run(["SET GLOBAL super_read_only = 1"]).await?;
        }
        done
    }

    /// Unlocks all replication accounts. A standby has no commits that wait for acknowledgements,
    /// and members can then be connected before it is promoted.
    pub async fn unlock_accounts(&mut self) -> Result<()> {
        let known = self.accounts().await?;
        let locked = known.into_iter().filter(|(_, is_locked)| *is_locked);
        let unlock =
            |(name, _): (String, _)| format!("ALTER USER {}@'%' ACCOUNT UNLOCK", quoted(&name));
        self.run_unlogged(locked.map(unlock).collect()).await
    }

    /// The replication accounts, and whether each is locked.
    pub(crate) async fn accounts(&mut self) -> Result<BTreeMap<String, bool>> {
        let (locked, table) = match self.flavour {
            Flavour::Mariadb => ("JSON_VALUE(Priv, '$.account_locked')", "global_priv"),
            Flavour::Mysql => ("account_locked = 'Y'", "user"),
        };
        let statement =
            format!("SELECT User, {locked} FROM mysql.{table} WHERE User LIKE 'sempre\\_%\\_%'");
        let account = |[user, locked]: [String; 2]| (user, locked == "1" || locked == "true");
        Ok(self.query(&statement).await?.texts::<2>().map(account).collect())
    }

    /// Makes commits wait for `sync.k` acknowledgements, and accepts them only from `sync.members`.
    pub async fn enforce(&mut self, sync: &SyncSet) -> Result<()> {
        let waits = self.translate("SET GLOBAL rpl_semi_sync_master_enabled");
        match self.flavour {
            Flavour::Mariadb if sync.k > 1 => {
                return Err(Error::InvalidState(format!(
                    "commits cannot wait for {} standbys: MariaDB supports only one",
                    sync.k
                )));
            }
            Flavour::Mysql if sync.k > 0 => {
                let count = "SET GLOBAL rpl_semi_sync_source_wait_for_replica_count";
                self.run([format!("{count} = {}", sync.k)]).await?;
            }
            _ => {}
        }
        if sync.k > 0 {
            self.run([format!("{waits} = 1")]).await?;
        }
        let known = self.accounts().await?;
        let (mut shut, mut statements) = (Vec::new(), Vec::new());
        for (name, is_locked) in known {
            let Some(member) = member_of(&name) else { continue };
            let due = name == account(&member, sync.members.contains(&member));
            if due == is_locked {
                let word = if due { "UNLOCK" } else { "LOCK" };
                statements.push(format!("ALTER USER {}@'%' ACCOUNT {word}", quoted(&name)));
            }
            if !due {
                shut.push(name);
            }
        }
        self.run_unlogged(statements).await?;
        self.kill_and_wait(&shut).await?;
        if sync.k == 0 {
            self.run([format!("{waits} = 0")]).await?;
        }
        Ok(())
    }

    /// Kills the replication connections from one address of a member. The member reconnects
    /// through another network, or already has.
    pub async fn disconnect(&mut self, member: &MemberId, address: &str) -> Result<()> {
        let accounts = [true, false].map(|counts| account(member, counts));
        let there = quoted(&format!("{address}:%"));
        self.kill_selected(&format!("{} AND HOST LIKE {there}", connections_of(&accounts))).await
    }

    /// Kills the connections whose IDs the query returns.
    pub(crate) async fn kill_selected(&mut self, query: &str) -> Result<()> {
        let found = self.query(query).await?;
        self.kill(&found.rows).await;
        Ok(())
    }

    /// Kills all connections of these users and waits until they are gone. Until then, the server
    /// can still read an acknowledgement.
    pub async fn kill_and_wait(&mut self, users: &[String]) -> Result<()> {
        let ends = Instant::now() + DISCONNECT_TIMEOUT;
        if users.is_empty() {
            return Ok(());
        }
        let left = connections_of(users);
        loop {
            let found = self.query(&left).await?;
            if found.rows.is_empty() {
                return Ok(());
            }
            self.kill(&found.rows).await;
            if Instant::now() >= ends {
                return Err(Error::InvalidState(
                    "a standby's connection did not close after KILL".into(),
                ));
            }
            sleep(POLL).await;
        }
    }

    /// Kills connections, ignoring those that are already closed.
    pub(crate) async fn kill(&mut self, ids: &[Vec<Option<String>>]) {
        let kill = match self.flavour {
            Flavour::Mariadb => "KILL HARD CONNECTION",
            Flavour::Mysql => "KILL CONNECTION",
        };
        for id in ids.iter().filter_map(|row| row.first()?.as_ref()) {
            if let Err(error) = self.query(&format!("{kill} {id}")).await {
                tracing::debug!(%error, id, "could not kill the connection");
            }
        }
    }

    /// Kills all connections except those of members, the agent and the server itself. Running
    /// statements go first, the newest first, because they could get the locks of the others and commit.
    pub async fn disconnect_clients(&mut self) -> Result<()> {
        let clients = format!("SELECT ID {OF_CLIENTS} ORDER BY COMMAND = 'Sleep', TIME");
        self.kill_selected(&clients).await
    }

    /// Makes MariaDB's next shutdown skip the slow flush of dirty pages. The next start recovers
    /// them from the redo log.
    pub async fn skip_shutdown_flush(&mut self) -> Result<()> {
        match self.flavour {
            Flavour::Mariadb => self.run(["SET GLOBAL innodb_fast_shutdown = 2"]).await,
            Flavour::Mysql => Ok(()),
        }
    }

    /// Whether everything now in the binary log is acknowledged and committed. Waits briefly for
    /// that.
    pub(crate) async fn has_committed_all(&mut self) -> Result<bool> {
        if self.flavour == Flavour::Mysql {
            let all = quoted(&self.history().await?.to_string());
            let within = COMMIT_TIMEOUT.as_secs();
            let waits = format!("SELECT WAIT_FOR_EXECUTED_GTID_SET({all}, {within})");
            return Ok(self.query(&waits).await?.value() == "0");
        }
        // An acknowledgement covers all earlier transactions.
        Ok(timeout(COMMIT_TIMEOUT, self.run(MARK)).await.is_ok_and(|marked| marked.is_ok()))
    }

    /// Allows or refuses both new client connections and writes.
    pub async fn admit(&mut self, admitted: bool, init_connect: &str) -> Result<()> {
        let greeting = if admitted { init_connect } else { CLOSED };
        let lock = match (admitted, self.flavour) {
            (true, _) => "SET GLOBAL read_only = 0",
            (false, Flavour::Mariadb) => "SET GLOBAL read_only = 1",
            (false, Flavour::Mysql) => "SET GLOBAL super_read_only = 1",
        };
        self.run([format!("SET GLOBAL init_connect = {}", quoted(greeting)), lock.into()]).await
    }

    /// Commits a transaction without effect. It starts a timeline and gives standbys something to
    /// acknowledge. It waits for them like any commit.
    pub async fn write_marker(&mut self, timeline: Timeline) -> Result<()> {
        if self.flavour == Flavour::Mariadb {
            return self.run(MARK).await;
        }
        let gtid = gtid_set::marker(timeline.0.into(), self.history().await?.count() + 1);
        let next = format!("SET gtid_next = {}", quoted(&gtid));
        self.run([&next, "BEGIN", "COMMIT", "SET gtid_next = 'AUTOMATIC'"]).await
    }
}

fn connections_of(users: &[String]) -> String {
    let names: Vec<_> = users.iter().map(|user| quoted(user)).collect();
    format!("SELECT ID FROM information_schema.PROCESSLIST WHERE USER IN ({})", names.join(", "))
}

/// The `FROM` clause that selects client connections.
pub(crate) const OF_CLIENTS: &str = "FROM information_schema.PROCESSLIST WHERE USER NOT LIKE 'sempre\\_%sync\\_%' AND USER NOT IN \
     ('sempre', 'system user', 'event_scheduler')";

impl Instance {
    /// Promotes a standby that has applied its relay log to the primary of `generation`. Clients
    /// cannot write before [`Session::admit`].
    pub async fn promote(
        &self,
        session: &mut Session,
        password: &str,
        generation: Generation,
        sync: &SyncSet,
    ) -> Result<History> {
        let id = self.server_id(Some(generation))?;
        session.stop_replicating().await?;
        session
            .run([
                session.translate("SET GLOBAL rpl_semi_sync_slave_enabled = 0"),
                format!("SET GLOBAL init_connect = {}", quoted(CLOSED)),
                format!("SET GLOBAL server_id = {id}"),
            ])
            .await?;
        // A connection keeps the server id that it started with.
        session.disconnect_clients().await?;
        session.enforce(sync).await?;
        // The relay logs are fully applied and no longer needed.
        session.run([session.translate("RESET SLAVE ALL")]).await?;
        self.begin_timeline(session, password, generation).await
    }

    /// Returns the history of the primary of `generation`, after writing the first transaction of
    /// its timeline if that is missing. The transaction waits for a standby like any commit, but
    /// this function does not.
    pub async fn begin_timeline(
        &self,
        session: &mut Session,
        password: &str,
        generation: Generation,
    ) -> Result<History> {
        let has_begun = |history: &History| u64::from(history.end().0.0) == generation.0;
        let history = session.history().await?;
        if has_begun(&history) {
            return Ok(history);
        }
        let ends = Instant::now() + DISCONNECT_TIMEOUT;
        let mut other = self.session(password).await?;
        let timeline = Timeline(u32::try_from(generation.0).unwrap_or(u32::MAX));
        // The task completes the transaction even after this function returns.
        let mut mark = tokio::spawn(async move { other.write_marker(timeline).await });
        let mut is_done = false;
        loop {
            let history = session.history().await?;
            if has_begun(&history) {
                return Ok(history);
            }
            if Instant::now() >= ends {
                return Err(Error::InvalidState(
                    "timed out writing the first transaction of the new timeline".into(),
                ));
            }
            tokio::select! {
                done = &mut mark, if !is_done => {
                    done.map_err(|e| Error::InvalidState(e.to_string()))??;
                    is_done = true;
                }
                () = sleep(POLL) => {}
            }
        }
    }
}
