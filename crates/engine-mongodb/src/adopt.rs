//! Adopts a stand-alone server, or a server of an existing replica set, in place.

use crate::{
    Connection, Server,
    client::{documents, number, text},
    data_dir::{self, Marker, foreign},
    installation::Installation,
    private::Private,
    set_config,
    settings::{self, CERTIFICATE, KEY_FILE, SET_NAME, Settings},
};
use anyhow::{Result, anyhow, bail, ensure};
use bson::doc;
use sempre_api::codes;
use sempre_member::{Config, MemberDir};
use sempre_model::Member;
use serde_json::Value;
use std::{
    fs,
    path::Path,
    time::{Duration, SystemTime},
};
use tokio::{
    net::TcpStream,
    time::{sleep, timeout},
};

/// The wire version of MongoDB 7.0.
const OLDEST_WIRE_VERSION: i64 = 21;
/// The timeout of the question to a running server.
const HELLO_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the running server's shutdown may make no progress.
const STOP_TIMEOUT: Duration = Duration::from_secs(300);
const POLL: Duration = Duration::from_millis(50);
const SHARDED: &str = "is part of a sharded cluster, and sempre supports only replica sets";

/// The process that holds the data directory, if it is running.
fn running_process(data: &Path) -> Option<i32> {
    let pid = fs::read_to_string(data.join("mongod.lock")).ok()?.trim().parse().ok()?;
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // The ID in the file of a crashed server may belong to another process by now.
    let lock = fs::canonicalize(data.join("mongod.lock")).ok()?;
    let holds_lock = fs::read_dir(format!("/proc/{pid}/fd")).map_or(true, |files| {
        files.flatten().any(|file| fs::read_link(file.path()).is_ok_and(|path| path == lock))
    });
    (stat.contains("(mongod)") && !stat.contains(") Z ") && holds_lock).then_some(pid)
}

fn unsupported(data: &Path, why: &str) -> anyhow::Error {
    anyhow!(codes::ENGINE_CANNOT.failure(format!("the server in {} {why}", data.display())))
}

fn check_host(data: &Path, member: &Member, hosts: &[&str]) -> Result<()> {
    if hosts.iter().any(|host| member.has_database_host(host)) {
        return Ok(());
    }
    let own = member.database_hosts().collect::<Vec<_>>().join(", ");
    let why = format!(
        "is listed in its replica set as {}, not as {own}; correct `addresses` and `[ports] database`",
        hosts.join(" or ")
    );
    bail!(codes::CONFIG_FILE.failure(format!("the server in {} {why}", data.display())))
}

/// Checks what can be known without stopping the server. Returns the name of its set, if it has
/// one, and the servers of that set, if it tells them.
pub async fn check(config: &Config, own: &Settings) -> Result<(Option<String>, Vec<String>)> {
    let data = MemberDir::new(config).data();
    let value = |name: &str| own.get(name).and_then(Value::as_str);
    let mut set_name = value(SET_NAME).map(str::to_owned);
    let pid = running_process(&data);
    let arguments = pid.and_then(|pid| fs::read_to_string(format!("/proc/{pid}/cmdline")).ok());
    let has_flag = |flag| arguments.iter().flat_map(|all| all.split('\0')).any(|word| word == flag);
    if value("sharding.clusterRole").is_some() || has_flag("--shardsvr") || has_flag("--configsvr")
    {
        return Err(unsupported(&data, SHARDED));
    }
    if value("security.clusterAuthMode").is_some_and(|mode| mode != "keyFile") {
        return Err(unsupported(&data, "authenticates members by certificate, not by a key file"));
    }
    let port =
        value("net.port").and_then(|port| port.parse().ok()).unwrap_or(config.ports.database);
    let hello = async {
        let stream = TcpStream::connect((config.addresses[0].as_str(), port)).await?;
        Connection::over(stream).admin(doc! { "hello": 1 }).await
    };
    // A server that requires TLS does not answer. It is checked after it has stopped.
    let hello = if pid.is_some() { timeout(HELLO_TIMEOUT, hello).await.ok() } else { None };
    let mut hosts = Vec::new();
    if let Some(Ok(hello)) = hello {
        let lists = ["hosts", "passives"].into_iter().filter_map(|key| hello.get_array(key).ok());
        hosts.extend(lists.flatten().filter_map(|host| host.as_str()).map(str::to_owned));
        if number(&hello, "maxWireVersion") < Some(OLDEST_WIRE_VERSION) {
            return Err(unsupported(&data, "is older than MongoDB 7.0; upgrade it first"));
        }
        if let Ok(name) = hello.get_str("setName") {
            check_host(&data, &config.member(0), &[text(&hello, "me")])?;
            set_name = Some(name.to_owned());
        }
    }
    if set_name.is_some() && value(KEY_FILE).is_none() {
        let why = "is in a replica set without a known key file; enable `security.keyFile` on all its \
             servers, and name the configuration file in `[mongodb] config_file`";
        return Err(unsupported(&data, why));
    }
    Ok((set_name, hosts))
}

/// See [`sempre_engine::Driver::preview_adoption`].
pub async fn preview(config: &Config) -> Result<Vec<String>> {
    let program = Installation::find(config)?.program;
    let mut own = settings::read_file(&program, config.mongodb.config_file.as_deref()).await?;
    own.extend(running_settings(&program, &MemberDir::new(config).data()).await?);
    let (set_name, _) = check(config, &own).await?;
    if !data_dir::has_database(&MemberDir::new(config).data()) {
        return Ok(Vec::new());
    }
    let kind = match set_name {
        Some(name) => format!(
            "it stays in the replica set {name}; join its other servers next, with the tag \
             never_primary or no_sync where they have no priority or no vote"
        ),
        None => "it becomes the first member of a replica set".into(),
    };
    let login = match requires_login(&own) {
        true => "authentication is on: existing users stay, and clients must log in",
        false => {
            "warning: clients must log in from then on, unless the parameter `security.transitionToAuth` is true"
        }
    };
    Ok(vec![kind, login.into()])
}

pub fn requires_login(own: &Settings) -> bool {
    own.contains_key(KEY_FILE)
        || own.get("security.authorization").is_some_and(|it| it == "enabled")
}

/// The settings of the running server's command line, and of the file that it names.
pub async fn running_settings(program: &Path, data: &Path) -> Result<Settings> {
    let Some(pid) = running_process(data) else { return Ok(Settings::new()) };
    let arguments = fs::read_to_string(format!("/proc/{pid}/cmdline"))?;
    let mut command = tokio::process::Command::new(program);
    command.args(arguments.split_terminator('\0').skip(1));
    // The arguments may have relative paths.
    if let Some(dir) =
        fs::read_link(format!("/proc/{pid}/cwd")).ok().filter(|it| it.join(".").is_dir())
    {
        command.current_dir(dir);
    }
    settings::read_options(command, "the command line of the running server").await
}

impl Server {
    /// When the data last changed, as far as a new examination is concerned.
    fn data_stamp(&self) -> Option<SystemTime> {
        fs::metadata(self.dir.data().join("WiredTiger.turtle")).and_then(|m| m.modified()).ok()
    }

    /// Why the data directory was not adopted, if it has not changed since.
    pub fn refusal(&self) -> Option<codes::Failure> {
        let refusal = self.memory().refusal.clone();
        refusal.filter(|(stamp, _)| *stamp == self.data_stamp()).map(|(_, why)| why)
    }

    /// Stops the server of a data directory without a marker, and examines the data. `identifier`
    /// is that of the cluster's set, if it is formed.
    pub async fn adopt(&self, mut marker: Marker, identifier: Option<u64>) -> Result<Marker> {
        let (data, own) = (self.dir.data(), self.own_settings().await?);
        let (set_name, hosts) = check(&self.config, &own).await?;
        if let Some(pid) = running_process(&data) {
            let is_ours = identifier.is_none()
                || set_name.as_ref() == Some(&marker.set_name) && self.shares_set(&hosts);
            let why = format!("is used by a server outside the replica set {}", marker.set_name);
            ensure!(is_ours, foreign(&data, &why));
            self.write_secrets(&own)?;
            stop(pid, &data).await?;
        }
        let _private = self.private.lock().await;
        let examined = self.examine(&own, &mut marker, identifier).await;
        if let Err(error) = &examined {
            self.memory().refusal = Some((self.data_stamp(), sempre_engine::failure_of(error)));
        }
        examined.map(|()| marker)
    }

    /// Whether a running server whose set has these hosts is in the cluster's set. Many sets have
    /// the same name, and the ID cannot be read without a login.
    fn shares_set(&self, hosts: &[String]) -> bool {
        let record = self.record();
        let is_peer =
            |host: &String| record.member_at(host).is_some_and(|m| m.name != self.config.name);
        hosts.iter().any(is_peer) || hosts.is_empty() && self.memory().is_listed
    }

    async fn examine(
        &self,
        own: &Settings,
        marker: &mut Marker,
        identifier: Option<u64>,
    ) -> Result<()> {
        let data = self.dir.data();
        // The layout of restored files is among the cluster's parameters.
        let mut parameters = self.parameters(&self.record());
        parameters.retain(|name, _| name.starts_with("storage."));
        let started = Private::start(self, &data, self.settings(own, &parameters)).await;
        let mut server = started.map_err(|error| {
            let (major, minor, _) = self.installation.version;
            let is_version = error.to_string().to_lowercase().contains("version");
            let code = if is_version { codes::WRONG_VERSION } else { codes::FOREIGN_DATA };
            code.failure(format!(
                "MongoDB {major}.{minor} cannot open {}: {error:#}",
                data.display()
            ))
        })?;
        let connection = &mut server.connection;
        let config = connection.find_one("local", "system.replset", doc! {}).await?;
        let shard = connection.find_one("admin", "system.version", doc! { "_id": "shardIdentity" });
        let is_shard = shard.await?.is_some();
        server.stop().await?;
        if is_shard || config.as_ref().is_some_and(|config| config.contains_key("configsvr")) {
            return Err(unsupported(&data, SHARDED));
        }
        // The initial sync of a new member would delete its databases.
        if identifier.is_some() && config.as_ref().and_then(set_config::identifier) != identifier {
            let why = format!("holds a database from outside the replica set {}", marker.set_name);
            bail!(foreign(&data, &why));
        }
        if let Some(config) = &config {
            let hosts: Vec<_> = documents(config, "members").map(|m| text(m, "host")).collect();
            check_host(&data, &self.config.member(0), &hosts)?;
            marker.set_name = text(config, "_id").to_owned();
            marker.is_adopting =
                hosts.len() > 1 && own.contains_key(KEY_FILE) && !own.contains_key(CERTIFICATE);
        }
        Ok(())
    }
}

/// Shuts a server down as its service would. A primary first hands over to a secondary.
async fn stop(pid: i32, data: &Path) -> Result<()> {
    use nix::{sys::signal, unistd::Pid};
    tracing::info!(pid, "stopping the existing server to adopt it");
    if let Err(error) = signal::kill(Pid::from_raw(pid), signal::SIGTERM) {
        bail!(
            "cannot stop the server (process {pid}): {error}; set `user` to the user that runs it"
        );
    }
    let stopped = async {
        while running_process(data).is_some() {
            sleep(POLL).await;
        }
    };
    let stopped = sempre_fs_util::while_progressing(pid.try_into().ok(), STOP_TIMEOUT, stopped);
    stopped.await.ok_or_else(|| anyhow!("process {pid} did not stop, and makes no progress"))
}
