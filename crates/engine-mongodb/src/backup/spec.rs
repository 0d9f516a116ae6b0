//! The description of a server that the agent gives to a worker, and the worker's connections.

use crate::{
    Connection, Server,
    server::{RUNNING_FILE, connect_locally, own_dir, socket},
    settings::{CERTIFICATE, Settings, TLS_MODE},
};
use anyhow::{Context, Result, anyhow};
use sempre_backup_jobs::{ClusterSettings, Error};
use sempre_backup_log::Configuration;
use sempre_member::member_dir::read_json;
use sempre_model::{ClusterState, MemberId};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};
use tokio::{net::TcpStream, time::timeout};
use tokio_rustls::{TlsConnector, rustls::ClientConfig};

/// The name of the member's own `config_file` in a saved configuration.
pub const OWN_FILE: &str = "mongod.conf";
/// The timeout of the connection to one address of the primary.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// The content of a [`ServerSpec`](sempre_backup_jobs::ServerSpec) for MongoDB.
///
/// The agent restarts a job whose description changes, so every field is stable within a generation.
#[derive(Clone, Serialize, Deserialize)]
pub struct MongoServer {
    /// The member that runs the job.
    pub me: MemberId,
    /// The path of `mongod`.
    pub program: PathBuf,
    /// Its version, such as 80023.
    pub version_num: u32,
    pub data_dir: PathBuf,
    /// The directory of the generated files.
    pub own_dir: PathBuf,
    socket: PathBuf,
    config_file: Option<PathBuf>,
    /// The CA certificates of the cluster.
    ca_file: PathBuf,
    /// The cluster's TLS parameters, for a witness that runs no server.
    tls_parameters: Settings,
    /// The key of the replica set. It is empty for a worker that does not log in.
    key: String,
    /// The addresses and the port of the primary, if it is another member.
    primary: Option<(Vec<String>, u16)>,
}

impl MongoServer {
    /// See [`sempre_engine::Instance::backup_spec`].
    pub fn of(
        server: &Server,
        state: &ClusterState,
        primary: Option<&MemberId>,
        logs_in: bool,
    ) -> Option<Self> {
        let primary = match primary {
            Some(name) => Some(state.member(name)?),
            None => None,
        };
        let parameters = server.parameters(state).into_iter();
        let tls = parameters.filter(|(name, _)| name.starts_with("net.tls."));
        Some(Self {
            me: server.config.name.clone(),
            program: server.installation.program.clone(),
            version_num: server.installation.version_num(),
            data_dir: server.dir.data(),
            own_dir: own_dir(&server.dir),
            socket: socket(&server.dir),
            config_file: server.config.mongodb.config_file.clone(),
            ca_file: server.dir.tls().join(sempre_net::CA_FILE),
            tls_parameters: tls.map(|(name, value)| (name, value.into())).collect(),
            key: if logs_in || primary.is_some() {
                server.key_after(state.replica_set.restores.current).ok()?
            } else {
                String::new()
            },
            primary: primary.map(|member| {
                (member.paths.iter().map(|path| path.host.clone()).collect(), member.ports.database)
            }),
        })
    }

    /// The settings of the local server.
    pub fn running_settings(&self) -> Result<Settings> {
        let running = read_json(&self.own_dir.join(RUNNING_FILE))?;
        Ok(running.unwrap_or_else(|| self.tls_parameters.clone()))
    }

    /// The configuration to save. It blocks.
    pub fn configuration(&self, cluster: ClusterSettings) -> Result<Configuration, Error> {
        let read = |file: &PathBuf| {
            let text = sempre_fs_util::read_input(file).map_err(Error::io("read", file))?;
            Ok((OWN_FILE.to_owned(), text))
        };
        let files = self.config_file.iter().map(read).collect::<Result<_, Error>>()?;
        Ok(Configuration { cluster, files })
    }

    /// Connects to the local server with all privileges.
    pub async fn local(&self) -> Result<Connection> {
        self.log_in(connect_locally(&self.socket, &self.running_settings()?).await?).await
    }

    /// Connects to the primary with all privileges.
    pub async fn primary(&self) -> Result<Connection> {
        let Some((hosts, port)) = &self.primary else { return self.local().await };
        let tls = self.tls()?.map(|config| TlsConnector::from(Arc::new(config)));
        let mut failure = anyhow!("the primary has no address");
        for host in hosts {
            let connect = async {
                let stream = TcpStream::connect((host.as_str(), *port)).await?;
                stream.set_nodelay(true)?;
                anyhow::Ok(match &tls {
                    Some(tls) => {
                        Connection::over(tls.connect(host.clone().try_into()?, stream).await?)
                    }
                    None => Connection::over(stream),
                })
            };
            match timeout(CONNECT_TIMEOUT, connect).await.unwrap_or_else(|late| Err(late.into())) {
                Ok(connection) => return self.log_in(connection).await,
                Err(error) => {
                    failure = error.context(format!("cannot connect to the primary at {host}"));
                }
            }
        }
        Err(failure)
    }

    async fn log_in(&self, mut connection: Connection) -> Result<Connection> {
        connection.log_in("local", "__system", &self.key).await?;
        Ok(connection)
    }

    /// The TLS configuration with which the local server connects to other members.
    fn tls(&self) -> Result<Option<ClientConfig>> {
        let settings = self.running_settings()?;
        let value = |name: &str| settings.get(name).and_then(Value::as_str);
        if matches!(value(TLS_MODE), Some("disabled" | "allowTLS")) {
            return Ok(None);
        }
        let read = |file: &Path| {
            let text = sempre_fs_util::read_input(file);
            text.with_context(|| format!("cannot read {}", file.display()))
        };
        let mut any_name = read(&self.ca_file)?;
        let others = value("net.tls.CAFile").map(|file| read(file.as_ref())).transpose()?;
        if value("net.tls.allowInvalidHostnames") == Some("true") {
            any_name = format!("{any_name}\n{}", others.as_deref().unwrap_or_default());
        }
        let mut config = sempre_net::https_client(Some(&any_name), others.as_deref())?;
        config.alpn_protocols.clear();
        // An encrypted key is unusable here. Most servers accept a client without a certificate.
        if let Some(file) = value("net.tls.clusterFile").or(value(CERTIFICATE))
            && let Ok(own) = sempre_net::private_socket_client(&read(file.as_ref())?)
        {
            config.client_auth_cert_resolver = own.client_auth_cert_resolver;
        }
        Ok(Some(config))
    }
}
