//! Inspects an unmanaged replica while it is running.
//!
//! The replica is shut down only if it can be adopted, and only after it has applied its relay log.
//! The cluster's binary logs do not have the transactions from before the primary's adoption.

use crate::{Error, Flavour, History, Instance, Options, ReplicationState, Result, Session};
use nix::unistd::{User, geteuid};
use std::{
    fs,
    path::{Path, PathBuf},
    time::Duration,
};
use tokio::time::{Instant, sleep, timeout};

/// The default socket paths. A relative path is in the data directory.
const SOCKETS: [&str; 3] = ["/run/mysqld/mysqld.sock", "mysql.sock", "/tmp/mysql.sock"];
/// The login timeout.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(5);
/// The time for which the replica may commit nothing. The agent tries again later.
const STALL_LIMIT: Duration = Duration::from_secs(600);
/// The interval between progress checks.
const POLL: Duration = Duration::from_millis(50);

/// The accounts that may log in through the socket without a password: this process's user and `root`.
pub(crate) fn system_users() -> Vec<String> {
    let me = User::from_uid(geteuid()).ok().flatten().map(|user| user.name);
    me.into_iter().chain(["root".to_owned()]).collect()
}

impl Instance {
    /// Waits until the running replica has applied everything that it has received so far. Returns
    /// its history.
    pub async fn wait_for_replica(&self, options: &Options) -> Result<History> {
        let mut session = self.connect_running(options).await?;
        let Some(status) = session.status().await? else { return session.applied().await };
        let received = status.received;
        if session.flavour == Flavour::Mariadb && received == History::default() {
            return Err(Error::InvalidState("the replica does not use GTID replication".into()));
        }
        let (mut last, mut since) = (History::default(), Instant::now());
        loop {
            let applied = session.applied().await?;
            if applied.covers(&received) {
                return Ok(applied);
            }
            if let ReplicationState::Broken(why) = session.link().await? {
                return Err(Error::NotApplied(why));
            }
            if applied != last {
                (last, since) = (applied, Instant::now());
            }
            if since.elapsed() >= STALL_LIMIT {
                return Err(Error::InvalidState(format!(
                    "the replica has applied no transaction of its relay log for {} s",
                    STALL_LIMIT.as_secs()
                )));
            }
            sleep(POLL).await;
        }
    }

    /// Connects through the socket without a password: as the owner of the data files, whom MariaDB
    /// admits by default, or as `root`.
    pub async fn connect_running(&self, options: &Options) -> Result<Session> {
        let dir = &self.layout.data_dir;
        let named = options.get("socket").map(String::as_str);
        let sockets = named.into_iter().chain(SOCKETS).map(|socket| dir.join(socket));
        let sockets: Vec<PathBuf> = sockets.filter(|socket| socket.exists()).collect();
        let users = system_users();
        let mut refused = None;
        for socket in &sockets {
            for user in &users {
                match timeout(LOGIN_TIMEOUT, self.connect_running_as(socket, user)).await {
                    Ok(Ok(session)) => return Ok(session),
                    Ok(Err(error)) => _ = refused.get_or_insert(error),
                    Err(_) => {
                        return Err(Error::InvalidState(
                            "the server did not respond on its socket".into(),
                        ));
                    }
                }
            }
        }
        let unknown = || {
            Error::InvalidState(
                "the server's socket is not at the configured or a default path".into(),
            )
        };
        Err(refused.unwrap_or_else(unknown))
    }

    async fn connect_running_as(&self, socket: &Path, user: &str) -> Result<Session> {
        let mut session = Session::connect(socket, user, "").await?;
        let theirs = session.query("SELECT @@global.datadir").await?.value().to_owned();
        if fs::canonicalize(theirs).ok() != fs::canonicalize(&self.layout.data_dir).ok() {
            let why = format!("{} is the socket of another server", socket.display());
            return Err(Error::InvalidState(why));
        }
        // Not every account has the privilege for this query.
        session.status().await?;
        Ok(session)
    }
}

impl Session {
    /// The history of a server that may not write replicated transactions to its binary log.
    pub(crate) async fn applied(&mut self) -> Result<History> {
        let logged = self.committed().await?;
        if self.flavour == Flavour::Mysql {
            return Ok(logged);
        }
        let applied = self.query("SELECT @@global.gtid_slave_pos").await?;
        Ok(logged.with(&applied.value().parse()?))
    }
}
