//! Client connections through each database's standard driver, as an application opens them.

use crate::engine::Engine;
use anyhow::{Context, Result, bail};
use mysql_async::{Conn, OptsBuilder, Row, prelude::Queryable};
use std::{net::SocketAddr, time::Duration};
use tokio::{task::JoinHandle, time::timeout};
use tokio_postgres::{Client, Config, NoTls, SimpleQueryMessage};

/// The connection timeout, as in many drivers and pools.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// A closed connection fails within this time. A silent one is not lost: it may be waiting for a
/// primary.
const PING_TIMEOUT: Duration = Duration::from_millis(20);
/// The SQLSTATE that asks the client to retry the transaction.
pub const TRY_AGAIN: &str = "40001";
/// SQLSTATE of a commit whose outcome is unknown.
pub const OUTCOME_UNKNOWN: &str = "08007";

/// The address and credentials of a connection.
#[derive(Clone, Debug)]
pub struct Target {
    /// The engine, which determines the protocol.
    pub engine: Engine,
    /// The address of a database or a proxy.
    pub address: SocketAddr,
    /// Role.
    pub user: String,
    /// Its password.
    pub password: String,
}

/// An open connection. Dropping it closes it.
#[derive(Debug)]
pub struct Session {
    engine: Engine,
    driver: Driver,
}

#[derive(Debug)]
enum Driver {
    Postgresql(Client, JoinHandle<()>),
    Mariadb(Box<Conn>),
}

impl Drop for Session {
    fn drop(&mut self) {
        if let Driver::Postgresql(_, task) = &self.driver {
            task.abort();
        }
    }
}

impl Target {
    /// Opens a connection from the namespace of the calling task.
    pub async fn connect(&self, application: &str, deadline: Duration) -> Result<Session> {
        let open = async {
            match self.engine {
                Engine::Postgresql => self.to_postgresql(application, deadline).await,
                Engine::Mariadb | Engine::Mysql | Engine::Ndb => self.to_mariadb(application).await,
                Engine::Mongodb => bail!("MongoDB has no SQL sessions"),
            }
        };
        let driver = timeout(deadline, open)
            .await
            .with_context(|| {
                format!("{} did not accept the connection within {deadline:?}", self.address)
            })?
            .with_context(|| format!("could not connect to {}", self.address))?;
        Ok(Session { engine: self.engine, driver })
    }

    async fn to_postgresql(&self, application: &str, deadline: Duration) -> Result<Driver> {
        let mut config = Config::new();
        config
            .host(self.address.ip().to_string())
            .port(self.address.port())
            .user(&self.user)
            .password(&self.password)
            .dbname(self.engine.database())
            .application_name(application)
            .connect_timeout(deadline)
            .tcp_user_timeout(Duration::from_secs(5))
            .keepalives_idle(Duration::from_secs(2))
            .keepalives_interval(Duration::from_secs(1))
            .keepalives_retries(3);
        let (client, connection) = config.connect(NoTls).await?;
        // Each waiting query also gets the connection's error.
        let task = tokio::spawn(async move { drop(connection.await) });
        Ok(Driver::Postgresql(client, task))
    }

    async fn to_mariadb(&self, application: &str) -> Result<Driver> {
        let options = OptsBuilder::default()
            .ip_or_hostname(self.address.ip().to_string())
            .tcp_port(self.address.port())
            .user(Some(&self.user))
            .pass(Some(&self.password))
            .db_name(Some(self.engine.database()))
            .setup(vec![format!("set @application = '{application}'")])
            // The driver would otherwise switch to the server's socket and bypass the router.
            .prefer_socket(false);
        Ok(Driver::Mariadb(Box::new(Conn::new(options).await?)))
    }
}

impl Session {
    /// Runs a statement and returns its rows as text.
    pub async fn query(&mut self, statement: &str) -> Result<Vec<Vec<Option<String>>>> {
        match &mut self.driver {
            Driver::Postgresql(client, _) => {
                let answer = client.simple_query(statement).await?;
                let rows = answer.iter().filter_map(|message| match message {
                    SimpleQueryMessage::Row(row) => Some(row),
                    _ => None,
                });
                Ok(rows
                    .map(|row| (0..row.len()).map(|i| row.get(i).map(str::to_owned)).collect())
                    .collect())
            }
            Driver::Mariadb(client) => {
                let rows: Vec<Row> = client.query(statement).await?;
                Ok(rows
                    .iter()
                    .map(|row| (0..row.len()).map(|i| row.get(i).flatten()).collect())
                    .collect())
            }
        }
    }

    /// The first value of a statement's result.
    pub async fn value(&mut self, statement: &str) -> Result<Option<String>> {
        let first = self.query(statement).await?.into_iter().next();
        Ok(first.and_then(|row| row.into_iter().next().flatten()))
    }

    /// The application name of this session.
    pub async fn name(&mut self) -> Result<Option<String>> {
        self.value(self.engine.session_name()).await
    }

    /// Whether the connection is still open.
    pub async fn is_open(&mut self) -> bool {
        match &mut self.driver {
            Driver::Postgresql(client, _) => !client.is_closed(),
            Driver::Mariadb(client) => {
                !matches!(timeout(PING_TIMEOUT, client.ping()).await, Ok(Err(_)))
            }
        }
    }
}

/// Whether the database or the router returned this SQLSTATE.
pub fn is(error: &anyhow::Error, state: &str) -> bool {
    let of_postgresql = error.downcast_ref::<tokio_postgres::Error>().and_then(|e| e.code());
    let of_mariadb = match error.downcast_ref() {
        Some(mysql_async::Error::Server(error)) => Some(error.state.as_str()),
        _ => None,
    };
    of_postgresql.map(|code| code.code()).or(of_mariadb) == Some(state)
}

/// The first line of an error with all its causes.
pub fn one_line(error: &anyhow::Error) -> String {
    let text = format!("{error:#}");
    text.lines().next().unwrap_or_default().chars().take(160).collect()
}
