//! The description of a server that the agent gives to a worker.

use sempre_backup_jobs::{Error, Result};
use sempre_model::{Engine, Member, MemberId, NodeId, Topology};
use sempre_mysql::{ADMIN, ARCHIVER, Flavour, Layout, Rows, Session};
use sempre_net::Identity;
use serde::{Deserialize, Serialize};
use std::{path::PathBuf, sync::Arc, time::Duration};
use tokio::{task::JoinSet, time::timeout};

/// The time limit for a login on the primary.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(10);
/// The head start that each network has over the next one.
const NETWORK_DELAY: Duration = Duration::from_millis(500);
/// The session variables that the archiver's account may set and relies on.
const ARCHIVER_SESSION: &str = "SET autocommit = 1, sql_select_limit = 1000, wait_timeout = 86400";

/// The content of a [`ServerSpec`](sempre_backup_jobs::ServerSpec) for MariaDB and MySQL.
///
/// The agent restarts a job whose description changes, so every field is stable within a generation.
#[derive(Clone, Serialize, Deserialize)]
pub struct MysqlServer {
    /// MariaDB or MySQL.
    pub engine: Engine,
    /// The topology of the cluster.
    pub topology: Topology,
    /// The member that runs the job. A witness has no server, and may lack the binaries.
    pub me: MemberId,
    /// The member's number.
    pub node: NodeId,
    /// The `bin_dir` of the member's config file.
    pub bin_dir: Option<PathBuf>,
    /// The paths of the local server, and of the member's certificates.
    pub layout: Layout,
    /// The TCP port of the local server.
    pub port: u16,
    /// The password of the agent's account. It is empty for a worker that does not log in locally.
    pub admin_password: String,
    /// The password of the replication accounts.
    pub replication_password: String,
    /// The primary, if it is another member.
    pub primary: Option<Primary>,
}

/// The address of the primary.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Primary {
    /// The member.
    pub name: MemberId,
    /// Its address on each network.
    pub hosts: Vec<String>,
    /// The TCP port of its server.
    pub port: u16,
    /// The port on which its agent answers other members.
    pub peer_port: u16,
}

impl Primary {
    /// The address of a member.
    pub fn of(member: &Member) -> Self {
        let hosts = member.paths.iter().map(|path| path.host.clone()).collect();
        Self {
            name: member.name.clone(),
            hosts,
            port: member.ports.database,
            peer_port: member.ports.peer,
        }
    }
}

/// The flavour of an engine.
pub(crate) fn flavour_of(engine: Engine) -> Flavour {
    if engine == Engine::Mysql { Flavour::Mysql } else { Flavour::Mariadb }
}

/// Runs a statement.
pub(crate) async fn query(session: &mut Session, statement: &str) -> Result<Rows> {
    session.query(statement).await.map_err(Error::engine)
}

impl MysqlServer {
    pub(crate) fn flavour(&self) -> Flavour {
        flavour_of(self.engine)
    }

    pub(crate) fn is_galera(&self) -> bool {
        self.topology == Topology::Group && self.flavour() == Flavour::Mariadb
    }

    /// The socket of the local server.
    pub(crate) fn socket(&self) -> PathBuf {
        self.layout.run_dir.join(format!("{}.sock", self.flavour().file_name()))
    }

    /// The option file of the local server.
    pub(crate) fn option_file(&self) -> PathBuf {
        self.layout.config_dir.join("sempre.cnf")
    }

    /// Logs in to the local server with the agent's account.
    pub(crate) async fn connect_local(&self) -> Result<Session> {
        let session = Session::connect(&self.socket(), ADMIN, &self.admin_password).await;
        let mut session = session.map_err(Error::engine)?;
        session.set_up().await.map_err(Error::engine)?;
        Ok(session)
    }

    /// Logs in to the primary with the right to read its binary log.
    pub(crate) async fn connect_primary(&self) -> Result<Session> {
        let Some(primary) = &self.primary else { return self.connect_local().await };
        self.connect_remote(primary, ARCHIVER, &self.replication_password).await
    }

    /// Logs in to another member with this member's certificate, on the first network that answers.
    pub(crate) async fn connect_remote(
        &self,
        primary: &Primary,
        user: &'static str,
        password: &str,
    ) -> Result<Session> {
        let identity = Identity::load(&self.layout.tls_dir).map_err(Error::engine)?;
        let mut tls = sempre_net::client_config(Arc::new(identity)).map_err(Error::engine)?;
        tls.alpn_protocols.clear();
        let (tls, mut logins) = (Arc::new(tls), JoinSet::new());
        for (network, host) in (0..).zip(primary.hosts.clone()) {
            let (tls, port, password) = (tls.clone(), primary.port, password.to_owned());
            logins.spawn(async move {
                tokio::time::sleep(NETWORK_DELAY * network).await;
                let login = async {
                    let mut session =
                        Session::encrypted((&host, port), tls, user, &password).await?;
                    session.run([ARCHIVER_SESSION]).await.map(|()| session)
                };
                match timeout(LOGIN_TIMEOUT, login).await {
                    Ok(login) => login.map_err(|error| format!("{host}: {error}")),
                    Err(_) => Err(format!("{host}: no answer")),
                }
            });
        }
        let mut failures = Vec::new();
        while let Some(login) = logins.join_next().await {
            match login.map_err(Error::engine)? {
                Ok(session) => return Ok(session),
                Err(why) => failures.push(why),
            }
        }
        let (name, why) = (&primary.name, failures.join("; "));
        Err(Error::Refused(format!("could not log in to the primary {name}: {why}")))
    }
}
