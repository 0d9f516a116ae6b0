//! The MongoDB server of one member: its files, and the agent's connections to it.

use crate::{
    Connection,
    client::KeyCache,
    data_dir::Marker,
    installation::Installation,
    settings::{self, CERTIFICATE, Place, Settings, TLS_MODE},
};
use anyhow::{Context, Result};
use base64::{Engine as _, engine::general_purpose::STANDARD_NO_PAD};
use bson::doc;
use sempre_engine::{Host, LOG_LINES};
use sempre_fs_util::locked;
use sempre_member::{
    MemberDir,
    member_dir::{read_json, write_file},
};
use sempre_net::{Authority, Identity, MEMBER_LIFETIME, create_request};
use serde_json::Value;
use sha2::{Digest, Sha256};
use std::{
    collections::BTreeMap,
    ops::Deref,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard},
    time::SystemTime,
};
use tokio::net::UnixStream;
use tokio_rustls::TlsConnector;

/// The administrator that sempre creates in the database `admin`.
pub const ADMIN: &str = "sempre";
/// The file with the administrator's password.
pub const PASSWORD_FILE: &str = "admin.password";
/// The file with the settings of the running server.
pub const RUNNING_FILE: &str = "running.json";
/// The directory of the server's certificate.
pub const TLS_DIR: &str = "tls";
/// How much of the log is searched for the cause of an exit, bytes.
const LOG_TAIL_BYTES: u64 = 256 << 10;
/// The longest excerpt of one log entry, in characters.
const LOG_ENTRY_MAX: usize = 400;

/// The server of this member. It dereferences to the member's host.
pub struct Server {
    host: Arc<Host>,
    pub installation: Installation,
    pub log_file: PathBuf,
    /// Held while a private server runs.
    pub private: tokio::sync::Mutex<()>,
    memory: Mutex<Memory>,
}

/// What the agent remembers between jobs.
#[derive(Default)]
pub struct Memory {
    /// The key of the last login, and what was derived from it.
    keys: (String, KeyCache),
    /// An idle session, and the process ID of its server.
    spare: Option<(i32, Connection)>,
    /// The session that searches for unreplicated collections.
    pub search_session: Option<Connection>,
    /// The cluster's replica set lists this member's address, according to another member.
    pub is_listed: bool,
    /// The progress of the initial sync, and when it was read, ms.
    pub clone_progress: Option<(u64, Option<String>)>,
    /// When the last connection probe began, ms.
    pub probed_at: u64,
    /// Why the server does not start with the cluster's parameters, and those parameters.
    pub configuration_error: Option<(BTreeMap<String, String>, String)>,
    /// Why the guard could not close the server's connections.
    pub disconnect_error: Option<String>,
    /// Why the data directory cannot be adopted, and its modification time at that point.
    pub refusal: Option<(Option<SystemTime>, sempre_api::codes::Failure)>,
    /// The settings have changed for a reason that the cluster state does not show.
    pub must_reload: bool,
}

impl Deref for Server {
    type Target = Host;

    fn deref(&self) -> &Host {
        &self.host
    }
}

/// The directory of the generated files.
pub fn own_dir(dir: &MemberDir) -> PathBuf {
    dir.root().join("mongodb")
}

/// The socket through which the agent connects.
pub fn socket(dir: &MemberDir) -> PathBuf {
    dir.run().join("mongodb.sock")
}

impl Server {
    pub fn open(host: Arc<Host>) -> Result<Self> {
        Ok(Self {
            installation: Installation::find(&host.config)?,
            log_file: host.dir.log().join("mongodb.log"),
            private: Default::default(),
            memory: Mutex::default(),
            host,
        })
    }

    pub fn memory(&self) -> MutexGuard<'_, Memory> {
        locked(&self.memory)
    }

    /// The path of a generated file.
    pub fn file(&self, name: &str) -> PathBuf {
        own_dir(&self.dir).join(name)
    }

    /// The ID of the cluster. It is known before the cluster state has arrived.
    pub fn cluster_id(&self) -> Result<String> {
        Ok(self.dir.identity()?.context("the member is not initialized")?.cluster_id)
    }

    /// The key of the set that an in-place restore has formed, or of the first set for 0. Each set
    /// has another, so a server with discarded data can neither vote nor be a sync source. MongoDB
    /// allows only the Base64 alphabet in a key.
    pub fn key_after(&self, restore: u64) -> Result<String> {
        let suffix = if restore == 0 { String::new() } else { format!("/{restore}") };
        Ok(STANDARD_NO_PAD.encode(Sha256::digest(self.secrets()?.replication + &suffix)))
    }

    /// The in-place restore from which the local data descend.
    fn data_restore(&self) -> u64 {
        let marker = Marker::read(&self.dir.data()).ok().flatten();
        marker.map_or_else(|| self.record().replica_set.restores.current, |marker| marker.restore)
    }

    /// The key of the local server.
    fn key(&self) -> Result<String> {
        self.key_after(self.data_restore())
    }

    /// The settings in the member's own `config_file`, and on the command line of an adopted server.
    pub async fn own_settings(&self) -> Result<Settings> {
        let file = self.config.mongodb.config_file.as_deref();
        let mut own = settings::read_file(&self.installation.program, file).await?;
        own.extend(self.inherited.settings.clone());
        Ok(own)
    }

    /// All settings of the server, with these cluster parameters.
    pub fn settings(&self, own: &Settings, parameters: &BTreeMap<String, String>) -> Settings {
        let marker = Marker::read(&self.dir.data()).ok().flatten();
        let place = Place {
            data_dir: &self.dir.data(),
            socket: &socket(&self.dir),
            key_file: &self.file("keyfile"),
            tls_dir: &self.file(TLS_DIR),
            addresses: self.listen_addresses(),
            port: self.config.ports.database,
            set_name: marker.as_ref().map_or("", |marker| &marker.set_name),
            is_adopting: marker.as_ref().is_some_and(|marker| marker.is_adopting),
        };
        let mut all = settings::effective(&place, own, parameters);
        if self.config.zone.is_some() {
            // Without chaining, the default source is the primary, which may be in another zone.
            let source = "setParameter.initialSyncSourceReadPreference";
            all.entry(source.into()).or_insert("nearest".into());
        }
        all
    }

    /// The settings that the running server has.
    pub fn running_settings(&self) -> Settings {
        read_json(&self.file(RUNNING_FILE)).ok().flatten().unwrap_or_default()
    }

    /// Issues the server's certificate. It names every member, because TLS passes through the
    /// router of whichever member a client has reached.
    pub fn write_certificate(&self) -> Result<()> {
        // A call with an older cluster state must not overwrite the files of a later one.
        static WRITING: Mutex<()> = Mutex::new(());
        let _writing = locked(&WRITING);
        let record = self.record();
        let cluster = record.cluster.as_ref().context("the cluster is not initialized")?;
        let authority = Authority::from_pem(&cluster.ca_certificate, &cluster.ca_key)?;
        let members = record.members.values().flat_map(|member| &member.paths);
        let mut names: Vec<_> = members.map(|path| path.host.clone()).collect();
        names.extend(self.config.addresses.iter().cloned());
        names.extend(record.policy.virtual_ips.iter().map(|net| net.addr().to_string()));
        names.extend(["localhost", "127.0.0.1", "::1"].map(String::from));
        names.sort();
        names.dedup();
        let (key, request) = create_request(&self.config.name)?;
        let certificate =
            authority.sign_for(&request, &self.config.name, &names, MEMBER_LIFETIME)?;
        let identity = Identity::new(&key, &certificate, &record.trusted_cas())?;
        Ok(identity.save(&self.file(TLS_DIR))?)
    }

    /// Writes the certificate, the key file and the administrator's password. The key of an
    /// adopted set stays valid until an in-place restore, because servers that are not adopted yet
    /// know no other.
    pub fn write_secrets(&self, own: &Settings) -> Result<()> {
        self.write_certificate()?;
        let mut keys = format!("- {}\n", self.key()?);
        let adopted = own.get(settings::KEY_FILE).filter(|_| self.data_restore() == 0);
        if let Some(file) = adopted.and_then(Value::as_str) {
            let text = sempre_fs_util::read_input(file.as_ref());
            let text = text.with_context(|| format!("cannot read the key file {file}"))?;
            // The file holds one key, or a list of keys. White space is not part of a key.
            let first = text.split('-').find(|key| !key.trim().is_empty()).unwrap_or_default();
            let is_key = |c: &char| c.is_ascii_alphanumeric() || "+/=".contains(*c);
            keys = format!("- {}\n{keys}", first.chars().filter(is_key).collect::<String>());
        }
        write_file(&self.file("keyfile"), keys.as_bytes())?;
        Ok(write_file(&self.file(PASSWORD_FILE), self.secrets()?.admin.as_bytes())?)
    }

    /// Connects without a login. `requireTLS` also applies to the socket.
    pub async fn connect(&self) -> Result<Connection> {
        connect_locally(&socket(&self.dir), &self.running_settings()).await
    }

    fn pid(&self) -> Option<i32> {
        self.guard.status().borrow().postmaster.as_ref().map(|process| process.pid)
    }

    /// Takes the idle session, or opens one. A failover should not wait for a login.
    pub async fn spare_session(&self) -> Result<Connection> {
        let pid = self.pid();
        let spare = self.memory().spare.take().filter(|(of, _)| Some(*of) == pid);
        if let Some((_, mut connection)) = spare
            && connection.admin(doc! { "ping": 1 }).await.is_ok()
        {
            return Ok(connection);
        }
        self.session().await
    }

    /// Keeps a session for the next call of [`Self::spare_session`].
    pub fn keep(&self, connection: Connection) {
        let pid = self.pid();
        self.memory().spare = pid.map(|pid| (pid, connection));
    }

    /// Connects with all privileges.
    pub async fn session(&self) -> Result<Connection> {
        let mut connection = self.connect().await?;
        let key = self.key()?;
        let cached = Some(self.memory().keys.clone()).filter(|(of, _)| *of == key);
        let (_, mut keys) = cached.unwrap_or_default();
        connection.log_in_cached("local", "__system", &key, &mut keys).await?;
        self.memory().keys = (key, keys);
        Ok(connection)
    }
}

/// Connects to the socket of a server that runs with these settings.
pub async fn connect_locally(path: &Path, running: &Settings) -> Result<Connection> {
    let stream = UnixStream::connect(path).await;
    let stream = stream.with_context(|| format!("cannot connect to {}", path.display()))?;
    let certificate = running.get(CERTIFICATE).and_then(Value::as_str);
    match certificate.filter(|_| running.get(TLS_MODE).is_some_and(|m| m == "requireTLS")) {
        None => Ok(Connection::over(stream)),
        Some(file) => {
            let pem = sempre_fs_util::read_input(file.as_ref());
            let pem = pem.with_context(|| format!("cannot read {file}"))?;
            let tls = sempre_net::private_socket_client(&pem)?;
            let connector = TlsConnector::from(Arc::new(tls));
            Ok(Connection::over(connector.connect("localhost".try_into()?, stream).await?))
        }
    }
}

/// The errors that have ended a server since its last start, or else its last entries, as one line.
pub fn log_summary(log: &Path) -> String {
    let tail = sempre_fs_util::log_tail(log, LOG_TAIL_BYTES).unwrap_or_default();
    summarize(&String::from_utf8_lossy(&tail))
}

fn summarize(log: &str) -> String {
    let (mut errors, mut all, mut first_fatal) = (Vec::new(), Vec::new(), None);
    for line in log.lines().filter(|line| !line.trim().is_empty()) {
        let entry: Value = serde_json::from_str(line).unwrap_or_default();
        if entry["msg"] == "MongoDB starting" {
            errors.clear();
            first_fatal = None;
        }
        let text = match (entry["msg"].as_str(), entry.get("attr")) {
            (Some(message), Some(attributes)) => format!("{message} {attributes}"),
            (Some(message), None) => message.to_owned(),
            // The excerpt may begin in the middle of an entry.
            (None, _) if line.ends_with('}') => continue,
            (None, _) => line.to_owned(),
        };
        let text: String = text.trim().chars().take(LOG_ENTRY_MAX).collect();
        let is_noise = ["BACKTRACE", "Frame", "try '"].iter().any(|start| text.starts_with(start));
        if !is_noise && (entry.is_null() || entry["s"] == "E" || entry["s"] == "F") {
            first_fatal = first_fatal.or((entry["s"] == "F").then_some(errors.len()));
            errors.push(text.clone());
        }
        all.push(text);
    }
    let lines = if errors.is_empty() { all } else { errors };
    // The first fatal entry, or an error just before it, is the cause. The abort follows it.
    let cause = first_fatal.map_or(usize::MAX, |at: usize| at.saturating_sub(1));
    let start = cause.min(lines.len().saturating_sub(LOG_LINES));
    lines[start..lines.len().min(start + LOG_LINES)].join(" / ")
}

#[cfg(test)]
mod tests {
    #[test]
    fn summary_begins_with_the_cause_of_an_abort() {
        let cause = r#"{"s":"F","msg":"Rollback failed with unrecoverable error"}"#;
        let abort = [r#"{"s":"F","msg":"Writing fatal message"}"#; 6].join("\n");
        let summary = super::summarize(&format!("{cause}\n{abort}"));
        assert!(summary.starts_with("Rollback failed"), "{summary}");
    }

    #[test]
    fn summary_has_the_errors_of_the_last_start() {
        let log = r#"{"s":"F","msg":"old"}
{"s":"I","msg":"MongoDB starting"}
{"s":"E","msg":"Failed","attr":{"error":"no space"}}
{"s":"I","msg":"Now exiting"}"#;
        assert_eq!(super::summarize(log), r#"Failed {"error":"no space"}"#);
        assert_eq!(
            super::summarize("Unrecognized option: a.b\ntry 'x --help'"),
            "Unrecognized option: a.b"
        );
    }
}
