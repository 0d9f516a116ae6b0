//! The steps of a first use of MongoDB.

use crate::{
    Connection, Server, adopt,
    client::{documents, number},
    cursor::Cursor,
    data_dir,
    driver::MongoDriver,
    installation::Installation,
    settings,
};
use anyhow::{Context, Result, bail};
use async_trait::async_trait;
use bson::doc;
use sempre_api::application::{Account, DRILL};
use sempre_engine::applications::{
    Applications, Counters, DrillSession, ExistingServer, InitOptions, Packaging, entries,
};
use sempre_member::{Config, Inherited};
use serde_json::Value;
use std::{collections::BTreeMap, net::SocketAddr, path::PathBuf};
use tokio::net::TcpStream;

const SOCKET_ENABLED: &str = "net.unixDomainSocket.enabled";
/// The number of collections of a new stand-alone server.
const SYSTEM_COLLECTIONS: usize = 3;

#[async_trait]
impl Applications for MongoDriver {
    fn packaging(&self) -> Packaging {
        let file = PathBuf::from("/etc/mongod.conf");
        let servers = file.exists().then(|| (file, "mongod".into())).into_iter().collect();
        Packaging { port: 27017, socket: None, servers }
    }

    async fn existing_server(&self, config: &Config) -> Result<Option<ExistingServer>> {
        let program = Installation::find(config)?.program;
        let in_file = settings::read_file(&program, config.mongodb.config_file.as_deref()).await?;
        let named = in_file.get("storage.dbPath").and_then(Value::as_str).map(PathBuf::from);
        let data_dir = config.mongodb.data_dir.clone().or(named);
        let Some(data_dir) = data_dir.filter(|dir| data_dir::has_database(dir)) else {
            return Ok(None);
        };
        let mut settings = in_file.clone();
        settings.extend(adopt::running_settings(&program, &data_dir).await?);
        settings.entry(SOCKET_ENABLED.into()).or_insert("true".into());
        let port = settings.get("net.port").and_then(|port| port.as_str()?.parse().ok());
        let locks_out = !adopt::requires_login(&settings);
        // Later changes of the file must still take effect.
        settings.retain(|name, value| in_file.get(name) != Some(value));
        let is_collection = |path: &&PathBuf| {
            path.file_name().is_some_and(|name| name.to_string_lossy().starts_with("collection-"))
        };
        let collections = entries(&data_dir).iter().filter(is_collection).count();
        Ok(Some(ExistingServer {
            port: port.unwrap_or(27017),
            is_empty: (1..=SYSTEM_COLLECTIONS).contains(&collections),
            open_access: locks_out.then(|| settings::OPTIONAL_LOGIN.into()),
            bin_dir: None,
            data_dir,
            inherited: Inherited { settings, ..Inherited::default() },
        }))
    }

    async fn init_settings(
        &self,
        _: &Config,
        _: &InitOptions,
    ) -> Result<(Inherited, BTreeMap<String, String>)> {
        bail!("MongoDB always uses UTF-8, and each collection has a collation of its own")
    }

    async fn drill_session(
        &self,
        address: SocketAddr,
        account: &Account,
    ) -> Result<Box<dyn DrillSession>> {
        let mut connection = Connection::over(TcpStream::connect(address).await?);
        if connection.admin(doc! { "ping": 1 }).await.is_err() {
            // The server may require TLS.
            let tls = std::sync::Arc::new(sempre_net::unverified_client()?);
            let (tls, stream) =
                (tokio_rustls::TlsConnector::from(tls), TcpStream::connect(address).await?);
            connection = Connection::over(tls.connect(address.ip().into(), stream).await?);
        }
        connection.log_in(&account.database, &account.user, &account.password).await?;
        Ok(Box::new(connection))
    }
}

#[async_trait]
impl DrillSession for Connection {
    async fn create_table(&mut self) -> Result<()> {
        self.run(DRILL, doc! { "create": "written" }).await.map(drop)
    }

    async fn insert(&mut self, id: i64) -> Result<()> {
        self.run(DRILL, doc! { "insert": "written", "documents": [{ "_id": id }] }).await.map(drop)
    }

    async fn is_open(&mut self) -> bool {
        self.admin(doc! { "ping": 1 }).await.is_ok()
    }

    async fn ids(&mut self) -> Result<Vec<i64>> {
        let all = Cursor::all(self, DRILL, doc! { "find": "written" }).await?;
        Ok(all.iter().filter_map(|document| number(document, "_id")).collect())
    }
}

pub async fn create_account(server: &Server, account: &Account) -> Result<bool> {
    let (mut session, Account { user, database, password, .. }) =
        (server.session().await?, account);
    if documents(&session.run(database, doc! { "usersInfo": user }).await?, "users").count() > 0 {
        return Ok(false);
    }
    let (roles, majority) = (vec!["readWrite", "dbAdmin"], doc! { "w": "majority" });
    let create =
        doc! { "createUser": user, "pwd": password, "roles": roles, "writeConcern": majority };
    session.run(database, create).await.map(|_| true)
}

pub async fn drop_drill_account(server: &Server) -> Result<()> {
    let mut session = server.session().await?;
    for command in ["dropDatabase", "dropAllUsersFromDatabase"] {
        session.run(DRILL, doc! { command: 1, "writeConcern": { "w": "majority" } }).await?;
    }
    Ok(())
}

pub async fn counters(server: &Server) -> Result<Counters> {
    let status = server.session().await?.admin(doc! { "serverStatus": 1 }).await?;
    let count =
        |section, name| u64::try_from(number(status.get_document(section).ok()?, name)?).ok();
    Ok(Counters {
        commits: ["insert", "update", "delete"].iter().map(|name| count("opcounters", name)).sum(),
        connections: count("connections", "current").context("the status has no connections")?,
    })
}
