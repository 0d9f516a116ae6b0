//! The agent's connections to its server.
//!
//! The agent keeps one idle connection in reserve. When the server refuses a login, the reserve
//! removes the cause: it raises `max_connections` for one login, or repairs the agent's account.
//! After a restart of the agent, the connection that the server admits beyond `max_connections`
//! becomes the reserve. A privileged client can hold that connection; the agent then waits.

use crate::{
    ADMIN, Error, Flavour, Instance, Result, Session, repair::reset, server::running::system_users,
};
use sempre_fs_util::locked;
use std::{
    fmt,
    sync::{Arc, Mutex},
    time::Duration,
};
use tokio::time::sleep;

const TOO_MANY_CONNECTIONS: u16 = 1040;
/// Errors of a login or a statement that a repair of the account removes.
const ACCOUNT_ERRORS: [u16; 14] = [
    1045, 1698, 1130, 1524, // wrong password, no such account, missing authentication plugin
    1820, 1862, // password expired
    3118, 4151, // account locked
    1203, 1226, // resource limits
    1142, 1184, 1227, 3032, // missing privileges
];
/// A client that is about to be refused holds the free connection for a moment.
const LOGIN_ATTEMPTS: u32 = 20;
const LOGIN_PAUSE: Duration = Duration::from_millis(2);
/// Further repairs are only logged until the list is read.
const REPAIRS_MAX: usize = 32;

/// The session variables that the agent's statements rely on.
const SESSION: &str = "SET NAMES utf8mb4 COLLATE utf8mb4_general_ci, sql_mode = '', autocommit = 1, \
    completion_type = 'NO_CHAIN', time_zone = '+00:00', sql_safe_updates = 0, sql_log_bin = 1, \
    sql_select_limit = 18446744073709551615, max_join_size = 18446744073709551615, \
    sql_big_selects = 1, wait_timeout = 31536000, lock_wait_timeout = 86400, \
    innodb_lock_wait_timeout = 50, group_concat_max_len = 65536";
const SESSION_OF_MARIADB: &str = "max_statement_time = 0, tx_read_only = 0, wsrep_sync_wait = 0, \
    idle_transaction_timeout = 0, idle_readonly_transaction_timeout = 0, \
    idle_write_transaction_timeout = 0, max_session_mem_used = 9223372036854775807";
const SESSION_OF_MYSQL: &str =
    "max_execution_time = 0, transaction_read_only = 0, show_create_table_verbosity = 0";

/// The statement that makes a session independent of the global values of session variables.
pub(crate) fn session_settings(flavour: Flavour) -> String {
    match flavour {
        Flavour::Mariadb => format!("{SESSION}, {SESSION_OF_MARIADB}"),
        Flavour::Mysql => format!("{SESSION}, {SESSION_OF_MYSQL}"),
    }
}

/// The repairs that have not become cluster events yet, as rule and text.
#[derive(Clone, Default)]
pub struct Repairs(Arc<Mutex<Vec<(&'static str, String)>>>);

impl Repairs {
    /// Adds a repair.
    pub fn report(&self, rule: &'static str, text: String) {
        let mut list = locked(&self.0);
        if list.len() >= REPAIRS_MAX {
            tracing::warn!(rule, "{text}");
        } else if list.iter().all(|(_, known)| *known != text) {
            list.push((rule, text));
        }
    }

    /// Returns the repairs and empties the list.
    pub fn take(&self) -> Vec<(&'static str, String)> {
        std::mem::take(&mut locked(&self.0))
    }
}

/// The state that all clones of an [`Instance`] share.
#[derive(Clone, Default)]
pub struct Shared {
    /// The repairs made through any session of the instance.
    pub repairs: Repairs,
    /// The marker transactions of MariaDB.
    pub markers: crate::replication::markers::Markers,
    reserve: Arc<tokio::sync::Mutex<Option<Session>>>,
    /// The stored password of the agent's account after a repair, until the audit has taken it.
    repaired_password: Arc<Mutex<Option<String>>>,
    /// The password of the last successful login.
    password: Arc<Mutex<Option<String>>>,
    pub(crate) position: Arc<tokio::sync::Mutex<reset::Position>>,
    /// The replicas outside the cluster that acknowledged commits.
    pub stopped_replicas: crate::replication::outsiders::StoppedReplicas,
    pub(crate) ran_account_script: Arc<std::sync::atomic::AtomicBool>,
    /// Takes precedence over the password of a caller, whose copy may predate a rotation.
    pub passwords: Arc<std::sync::OnceLock<PasswordSource>>,
    /// The socket for local programs, if the server has one.
    pub public_socket: Arc<std::sync::OnceLock<std::path::PathBuf>>,
    /// The CA of applications' certificates (PEM), which the server trusts beside the cluster's.
    pub client_ca: Arc<std::sync::OnceLock<String>>,
    /// The server's site. Without it, the cluster counts as unpaired.
    pub site: Arc<std::sync::OnceLock<crate::replication::site::SiteSource>>,
    /// Tells whether a member is in the sync set. Without it, the member's account decides.
    pub is_synchronous: Arc<std::sync::OnceLock<SyncSetSource>>,
}

/// See [`Shared::is_synchronous`].
pub type SyncSetSource = Box<dyn Fn(&sempre_model::MemberId) -> bool + Send + Sync>;

/// Returns the agent's password, and during a rotation the other one that the server may have.
pub type PasswordSource = Box<dyn Fn() -> Option<(String, Option<String>)> + Send + Sync>;

impl fmt::Debug for Shared {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Shared").finish_non_exhaustive()
    }
}

impl Error {
    /// Whether the server refused the agent because of the state of its account.
    pub fn is_account_error(&self) -> bool {
        matches!(self, Error::Server { code, .. } if ACCOUNT_ERRORS.contains(code))
    }

    fn is_too_many_connections(&self) -> bool {
        matches!(self, Error::Server { code: TOO_MANY_CONNECTIONS, .. })
    }
}

impl Instance {
    /// Opens a connection as the agent.
    pub async fn session(&self, password: &str) -> Result<Session> {
        let session = self.open(password).await?;
        match self.offer_as_reserve(session) {
            Some(session) => Ok(session),
            None => self.open(password).await,
        }
    }

    /// Opens a connection with the password of the last login. None if that fails.
    pub(crate) async fn session_again(&self) -> Option<Session> {
        let password = self.shared.password.lock().ok()?.clone()?;
        self.session(&password).await.ok()
    }

    /// Succeeds if the server answers a new connection, even with a refusal. Returns the
    /// connection if the login succeeded.
    pub async fn probe(&self, password: &str) -> Result<Option<Session>> {
        let login = self.log_in(password).await;
        if login.as_ref().is_err_and(Error::is_account_error) {
            let (instance, password) = (self.clone(), password.to_owned());
            // The repair can wait for a lock, and the server has answered already.
            tokio::spawn(async move {
                if instance.shared.reserve.try_lock().is_ok() {
                    let _ = instance.open(&password).await;
                }
            });
        }
        match login {
            Ok(session) => Ok(self.offer_as_reserve(session)),
            Err(Error::Server { .. }) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Drops the reserve if its connection was closed. The next login replaces it.
    pub async fn check_reserve(&self) {
        let Ok(mut reserve) = self.shared.reserve.try_lock() else { return };
        if let Some(session) = reserve.as_mut()
            && let Err(Error::Connection(_)) = session.run(["DO 1"]).await
        {
            *reserve = None;
        }
    }

    /// Returns the session unless it became the reserve.
    fn offer_as_reserve(&self, session: Session) -> Option<Session> {
        let Ok(mut reserve) = self.shared.reserve.try_lock() else { return Some(session) };
        if reserve.as_ref().is_some_and(|kept| kept.process == session.process) {
            return Some(session);
        }
        *reserve = Some(session);
        None
    }

    fn passwords(&self, given: &str) -> (String, Option<String>) {
        let current = self.shared.passwords.get().and_then(|source| source());
        current.unwrap_or_else(|| (given.to_owned(), None))
    }

    /// Logs in. During a rotation, an account that has the other password gets the current one.
    async fn log_in(&self, password: &str) -> Result<Session> {
        let (password, other) = self.passwords(password);
        match (self.log_in_with(&password).await, other) {
            (Err(error), Some(other)) if error.is_account_error() => {
                if let Ok(mut session) = self.log_in_with(&other).await {
                    session.restore_admin(&password).await?;
                }
                self.log_in_with(&password).await
            }
            (login, _) => login,
        }
    }

    async fn log_in_with(&self, password: &str) -> Result<Session> {
        let mut session = Session::open(&self.socket(), ADMIN, password).await?;
        if session.flavour() == Flavour::Mariadb {
            // With an expired password, MariaDB accepts the login and `SET`, but no query.
            session.run(["SELECT @@version"]).await?;
        }
        self.remove_account_script();
        session.repairs = self.shared.repairs.clone();
        *locked(&self.shared.password) = Some(password.to_owned());
        Ok(session)
    }

    async fn open(&self, password: &str) -> Result<Session> {
        match self.log_in(password).await {
            Err(error) if error.is_too_many_connections() || error.is_account_error() => {}
            outcome => return outcome,
        }
        // In a task, so that a caller that gives up does not leave a setting changed.
        let (instance, password) = (self.clone(), password.to_owned());
        let task = tokio::spawn(async move { instance.open_with_reserve(&password).await });
        task.await.map_err(|error| Error::Connection(error.to_string()))?
    }

    async fn open_with_reserve(&self, password: &str) -> Result<Session> {
        let mut reserve = self.shared.reserve.lock().await;
        let mut login = self.log_in(password).await;
        let mut is_repaired = false;
        for _ in 0..LOGIN_ATTEMPTS {
            match &login {
                Err(error) if error.is_too_many_connections() => sleep(LOGIN_PAUSE).await,
                Err(error) if error.is_account_error() && !is_repaired => {
                    self.repair_account(reserve.as_mut(), password, &error.to_string()).await?;
                    is_repaired = true;
                }
                _ => break,
            }
            login = match reserve.as_mut() {
                Some(reserve) => reserve.with_free_connection(self.log_in(password)).await,
                None => self.log_in(password).await,
            };
        }
        login
    }

    /// Restores the agent's account through `session`, or else as an operating system user that
    /// the server admits by its socket.
    pub async fn repair_account(
        &self,
        session: Option<&mut Session>,
        password: &str,
        cause: &str,
    ) -> Result<()> {
        let password = &self.passwords(password).0;
        let mut outcome = match session {
            Some(session) => session.restore_admin(password).await,
            None => Err(Error::InvalidState("no connection is open".into())),
        };
        for user in system_users() {
            if outcome.is_err()
                && let Ok(mut session) = Session::open(&self.socket(), &user, "").await
            {
                outcome = session.restore_admin(password).await;
            }
        }
        // Other errors of the server, such as a lock timeout, pass by themselves.
        if outcome
            .as_ref()
            .is_err_and(|e| e.is_account_error() || !matches!(e, Error::Server { .. }))
        {
            self.request_account_script(password)?;
        }
        let stored = outcome.map_err(|error| {
            Error::InvalidState(format!(
                "{cause}; the account `{ADMIN}` could not be repaired: {error}"
            ))
        })?;
        *locked(&self.shared.repaired_password) = stored;
        let text = format!("the account `{ADMIN}` was changed and has been restored: {cause}");
        self.shared.repairs.report("repair-account", text);
        Ok(())
    }

    /// The stored password that the last repair of the agent's account has left, once. MySQL salts
    /// it, so it differs after each repair.
    pub fn take_repaired_password(&self) -> Option<String> {
        locked(&self.shared.repaired_password).take()
    }

    /// Keeps one connection free for privileged accounts for this long, so that a standby or
    /// `mariadb-backup` can log in although clients use all connections.
    pub async fn admit_member(&self, duration: Duration) {
        let reserve = self.shared.reserve.clone();
        let task = tokio::spawn(async move {
            if let Some(reserve) = reserve.lock().await.as_mut() {
                reserve.with_free_connection(sleep(duration)).await;
            }
        });
        let _ = task.await;
    }
}

impl Session {
    /// The number of open connections.
    pub(crate) async fn connections(&mut self) -> Result<u64> {
        let found = self.query("SHOW GLOBAL STATUS LIKE 'Threads_connected'").await?;
        Ok(found.get("Value").parse().unwrap_or_default())
    }

    /// Runs `work` while `max_connections` equals the number of open connections. The server then
    /// admits one more login, and only of a privileged account.
    async fn with_free_connection<T>(&mut self, work: impl Future<Output = T>) -> T {
        let raise = async {
            let limit = self.query("SELECT @@global.max_connections").await?;
            let limit: u64 = limit.value().parse().unwrap_or(u64::MAX);
            let open = self.connections().await?;
            if open <= limit {
                return Ok(None);
            }
            self.run([format!("SET GLOBAL max_connections = {open}")]).await?;
            Result::Ok(Some((limit, open)))
        };
        let raised = raise.await;
        let outcome = work.await;
        if let Ok(Some((limit, open))) = raised {
            // A value that was set in the meantime stays.
            let now = "@@global.max_connections";
            let lower = format!(
                "SET GLOBAL max_connections = CAST(IF({now} = {open}, {limit}, {now}) AS UNSIGNED)"
            );
            if let Err(error) = self.run([lower]).await {
                tracing::warn!(%error, "max_connections could not be lowered again");
            }
        }
        outcome
    }
}
