//! A replica that sempre never ran, asked while it still runs: it is shut down only if it is to go on with sempre, and once it
//! has applied what it received. What came from its primary before that one was taken over is in no log of the cluster's.

use crate::{Error, Flavour, History, Instance, Link, Options, Result, Session};
use nix::unistd::{User, geteuid};
use std::{
    fs,
    path::{Path, PathBuf},
    time::Duration,
};
use tokio::time::{Instant, sleep, timeout};

/// Where servers listen whose option file does not say. A path without a folder is in the data directory.
const SOCKETS: [&str; 3] = ["/run/mysqld/mysqld.sock", "mysql.sock", "/tmp/mysql.sock"];
/// A server that lets the agent in answers within this time.
const ANSWERS_WITHIN: Duration = Duration::from_secs(5);
/// What was received is applied within this time, or it is asked again later.
const APPLIES_WITHIN: Duration = Duration::from_secs(600);
/// Between two looks at how far it has come.
const POLL: Duration = Duration::from_millis(50);

/// The accounts that may log in through the socket without a password: this process's user and `root`.
pub(crate) fn system_users() -> Vec<String> {
    let me = User::from_uid(geteuid()).ok().flatten().map(|user| user.name);
    me.into_iter().chain(["root".to_owned()]).collect()
}

impl Instance {
    /// Waits until the replica that runs on these data has applied all that it has received by now. The transactions that it has
    /// then.
    pub async fn settle_running(&self, options: &Options) -> Result<History> {
        let mut session = self.enter_running(options).await?;
        let Some(status) = session.status().await? else { return session.applied().await };
        let received = status.received;
        if session.flavour == Flavour::Mariadb && received == History::default() {
            return Err(Error::Unfit("it replicates without GTIDs".into()));
        }
        let ends = Instant::now() + APPLIES_WITHIN;
        loop {
            let applied = session.applied().await?;
            if received.is_within(&applied) && applied.end().1 >= received.end().1 {
                return Ok(applied);
            }
            if let Link::Broken(why) = session.link().await? {
                return Err(Error::NotApplied(why));
            }
            if Instant::now() >= ends {
                return Err(Error::Unfit(format!(
                    "not everything that it received is applied within {} s",
                    APPLIES_WITHIN.as_secs()
                )));
            }
            sleep(POLL).await;
        }
    }

    /// By its socket, without a password: as the system user that its files belong to, whom MariaDB lets in by itself, or as
    /// `root`.
    pub(crate) async fn enter_running(&self, options: &Options) -> Result<Session> {
        let dir = &self.layout.data_dir;
        let named = options.get("socket").map(String::as_str);
        let sockets = named.into_iter().chain(SOCKETS).map(|socket| dir.join(socket));
        let sockets: Vec<PathBuf> = sockets.filter(|socket| socket.exists()).collect();
        let users = system_users();
        let mut refused = None;
        for socket in &sockets {
            for user in &users {
                match timeout(ANSWERS_WITHIN, self.enter_by(socket, user)).await {
                    Ok(Ok(session)) => return Ok(session),
                    Ok(Err(error)) => _ = refused.get_or_insert(error),
                    Err(_) => return Err(Error::Unfit("it does not answer".into())),
                }
            }
        }
        let unknown = || Error::Unfit("its socket is not where the option file says".into());
        Err(refused.unwrap_or_else(unknown))
    }

    async fn enter_by(&self, socket: &Path, user: &str) -> Result<Session> {
        let mut session = Session::connect(socket, user, "").await?;
        let theirs = session.query("SELECT @@global.datadir").await?.value().to_owned();
        if fs::canonicalize(theirs).ok() != fs::canonicalize(&self.layout.data_dir).ok() {
            let why = format!("{} is the socket of another server", socket.display());
            return Err(Error::Unfit(why));
        }
        // Not everybody who is let in may ask this.
        session.status().await?;
        Ok(session)
    }
}

impl Session {
    /// The transactions of a server that may not log what it applies as a replica.
    pub(crate) async fn applied(&mut self) -> Result<History> {
        let logged = self.committed().await?;
        if self.flavour == Flavour::Mysql {
            return Ok(logged);
        }
        let applied = self.query("SELECT @@global.gtid_slave_pos").await?;
        Ok(logged.with(&applied.value().parse()?))
    }
}
