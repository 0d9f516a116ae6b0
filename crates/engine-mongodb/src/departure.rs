//! The steps of `sempre leave` for MongoDB.

use crate::{
    Connection,
    client::{documents, text},
    data_dir::{MARKER_FILE, Marker},
    driver::MongoDriver,
    installation::Installation,
    private::Private,
    server::{ADMIN, PASSWORD_FILE, own_dir},
    server_settings::texts,
    settings::{self, CERTIFICATE, KEY_FILE, OPTIONAL_LOGIN, SET_NAME, Settings, TLS_MODE, pairs},
};
use anyhow::Result;
use async_trait::async_trait;
use bson::{Document, doc};
use sempre_engine::{
    departure::{Departure, Edit, HEADING, Handback, PackagedServer, Request, differences},
    member_settings::Parameters,
};
use sempre_member::{Config, Inherited, MemberDir, member_dir::write_json};
use serde_json::json;
use std::{fs, path::PathBuf};
use tokio::process::Command;

const DATA_DIR: &str = "storage.dbPath";
const AUTHORIZATION: &str = "security.authorization";
/// The other spelling of [`SET_NAME`].
const SET_OPTION: &str = "replication.replSet";
/// The roles with which a user can create other users.
const ADMINISTRATORS: [&str; 2] = ["root", "userAdminAnyDatabase"];

/// The member's own settings, overridden by the cluster's parameters.
async fn chosen(config: &Config, parameters: &Parameters) -> Result<Settings> {
    let program = Installation::find(config)?.program;
    let mut all = settings::read_file(&program, config.mongodb.config_file.as_deref()).await?;
    all.extend(Inherited::read(config)?.settings);
    all.remove(OPTIONAL_LOGIN);
    all.extend(parameters.iter().map(|(name, value)| (name.clone(), json!(value))));
    Ok(all)
}

/// Whether the server stays a replica set of one member. It does if it was adopted from a set.
fn stays_in_set(chosen: &Settings, is_copy: bool) -> bool {
    !is_copy && (chosen.contains_key(SET_NAME) || chosen.contains_key(SET_OPTION))
}

fn admits_all(chosen: &Settings) -> bool {
    chosen.get(OPTIONAL_LOGIN).is_some_and(|it| it == "true")
}

/// Starts a stand-alone server on the member's data.
async fn start(config: &Config, chosen: &Settings, more: Settings) -> Result<Private> {
    let dir = MemberDir::new(config);
    let (socket, file) = (dir.run().join("private.sock"), own_dir(&dir).join("private.json"));
    let mut all = chosen.clone();
    all.retain(|name, _| name.starts_with("storage."));
    all.extend(more);
    all.extend(pairs([
        (DATA_DIR, &dir.data().to_string_lossy()),
        ("net.bindIp", &socket.to_string_lossy()),
        ("net.unixDomainSocket.enabled", "false"),
        ("setParameter.ttlMonitorEnabled", "false"),
        ("setParameter.disableLogicalSessionCacheRefresh", "true"),
    ]));
    write_json(&file, &settings::document(&all)?)?;
    let mut command = Command::new(Installation::find(config)?.program);
    command.arg("--config").arg(&file).current_dir(dir.data());
    Private::spawn(command, &socket, &dir.log().join("private.log")).await
}

/// Drops the administrator of sempre, unless the server would be left without one.
async fn drop_administrator(connection: &mut Connection, needs_login: bool) -> Result<()> {
    let found = connection.admin(doc! { "usersInfo": { "forAllDBs": true } }).await?;
    let is_own = |user: &Document| text(user, "user") == ADMIN && text(user, "db") == "admin";
    let administers = |user: &Document| {
        documents(user, "roles").any(|role| ADMINISTRATORS.contains(&text(role, "role")))
    };
    let exists = documents(&found, "users").any(is_own);
    let has_other = documents(&found, "users").any(|user| !is_own(user) && administers(user));
    if exists && (has_other || !needs_login) {
        connection.admin(doc! { "dropUser": ADMIN }).await?;
    }
    Ok(())
}

#[async_trait]
impl Departure for MongoDriver {
    async fn packaged_server(
        &self,
        config: &Config,
        config_file: PathBuf,
        unit: String,
    ) -> Result<PackagedServer> {
        let program = Installation::find(config)?.program;
        let values = texts(&settings::read_file(&program, Some(config_file.as_path())).await?);
        Ok(PackagedServer {
            unit,
            config_file,
            data_dir: values.get(DATA_DIR).map_or("/data/db", String::as_str).into(),
            port: values.get("net.port").and_then(|port| port.parse().ok()).unwrap_or(27017),
            start_file: None,
            objection: None,
        })
    }

    async fn plan(&self, request: &Request<'_>) -> Result<Handback> {
        let (config, dir) = (request.config, MemberDir::new(request.config));
        let program = Installation::find(config)?.program;
        let packaged = request.package.map(|it| it.config_file.clone());
        let existing = packaged.or_else(|| config.mongodb.config_file.clone());
        let before = settings::read_file(&program, existing.as_deref()).await?;
        let chosen = chosen(config, request.parameters).await?;
        let (mut after, mut notes) = (before.clone(), Vec::new());
        after.extend(chosen.clone());
        after.extend(pairs([
            (DATA_DIR, &request.data_dir.to_string_lossy()),
            ("net.port", &config.ports.database.to_string()),
        ]));
        let is_in_set = stays_in_set(&chosen, request.is_copy);
        let has_own = config.mongodb.config_file.is_some() || chosen.contains_key("net.bindIp");
        if let Some(addresses) = request.addresses(has_own) {
            after.remove("net.bindIpAll");
            after.insert("net.bindIp".into(), json!(addresses.join(",")));
            if addresses.iter().any(|address| address.contains(':')) {
                after.insert("net.ipv6".into(), json!("true"));
            }
        }
        after.remove(SET_OPTION);
        match Marker::read(&dir.data())?.filter(|_| is_in_set) {
            Some(marker) => drop(after.insert(SET_NAME.into(), json!(marker.set_name))),
            None => {
                after.retain(|name, _| {
                    !name.starts_with("replication.")
                        && ![KEY_FILE, OPTIONAL_LOGIN, "security.clusterAuthMode"]
                            .contains(&&**name)
                });
                if admits_all(&chosen) {
                    after.remove(AUTHORIZATION);
                } else {
                    after.insert(AUTHORIZATION.into(), json!("enabled"));
                }
                notes.push(
                    "the server is stand-alone, so it has no transactions, change streams or \
                     retryable writes; remove `replicaSet` from the connection strings"
                        .to_owned(),
                );
            }
        }
        if !after.contains_key(CERTIFICATE) {
            after.retain(|name, value| {
                !name.starts_with("net.tls.") || name == TLS_MODE && *value == "disabled"
            });
            notes.push("the server has no certificate of its own, so it offers no TLS".to_owned());
        }
        notes.extend(request.is_copy.then(|| {
            "a stand-alone server has no read-only mode, so the copy accepts writes once it runs"
                .to_owned()
        }));

        let by_member = existing.is_none();
        let path = existing.unwrap_or_else(|| dir.root().join("mongod.conf"));
        let start_command =
            vec![program.display().to_string(), "--config".into(), path.display().to_string()];
        let text = format!("{HEADING}{:#}\n", settings::document(&after)?);
        let edits = (after != before).then_some(Edit { path, text, appends: false, by_member });
        let mut steps = vec![format!(
            "drop the user {ADMIN}, unless it is the only administrator; its password then stays in {}",
            own_dir(&dir).join(PASSWORD_FILE).display()
        )];
        steps.extend((!is_in_set).then(|| "drop the oplog and the replica set".to_owned()));
        let differences = differences(&texts(&before), &texts(&after));
        Ok(Handback { steps, edits: Vec::from_iter(edits), differences, notes, start_command })
    }

    async fn detach(&self, config: &Config, parameters: &Parameters, is_copy: bool) -> Result<()> {
        let (data, chosen) = (MemberDir::new(config).data(), chosen(config, parameters).await?);
        // A stand-alone server ignores the oplog, which may have writes that the files lack. The
        // marker goes once they are applied, because this recovery fails without an oplog.
        if data.join(MARKER_FILE).exists() {
            let recovery = pairs([
                ("setParameter.recoverFromOplogAsStandalone", "true"),
                ("setParameter.takeUnstableCheckpointOnShutdown", "true"),
            ]);
            start(config, &chosen, recovery).await?.stop().await?;
            fs::remove_file(data.join(MARKER_FILE))?;
            fs::File::open(&data)?.sync_all()?;
        }
        let mut server = start(config, &chosen, Settings::new()).await?;
        drop_administrator(&mut server.connection, !admits_all(&chosen)).await?;
        if !stays_in_set(&chosen, is_copy) {
            server.connection.run("local", doc! { "dropDatabase": 1 }).await?;
        }
        server.stop().await
    }
}
