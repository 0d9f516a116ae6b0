//! Prepares a primary that sempre does not manage as the source of a standby site.

use crate::{
    ADMIN_ROLE, Error, Instance, REPLICATION_ROLE, Result, Session,
    adopt::{Import, ServerFiles},
    server::roles::{DATABASE, statements},
};
use sempre_model::cluster_state::Secrets;
use serde::Deserialize;
use std::{collections::BTreeMap, path::PathBuf};
use tokio_postgres::{Config, config::Host};

const DEFAULT_PORT: u16 = 5432;
/// Every role may run this query.
const IDENTITY: &str = "SELECT json_build_object(\
    'is_superuser', current_setting('is_superuser')::bool, \
    'is_standby', pg_is_in_recovery(), \
    'major', current_setting('server_version_num')::int / 10000)::text";
const FACTS: &str = "SELECT json_build_object(\
    'tls', current_setting('ssl')::bool, \
    'replicates', current_setting('wal_level') <> 'minimal' \
        AND current_setting('max_wal_senders')::int > 1 \
        AND current_setting('max_replication_slots')::int > 0, \
    'config_file', current_setting('config_file'), \
    'hba_file', current_setting('hba_file'), \
    'ident_file', current_setting('ident_file'), \
    'hba', pg_read_file(current_setting('hba_file')), \
    'values', (SELECT coalesce(json_object_agg(lower(name), setting), '{}') \
        FROM pg_file_settings WHERE applied))::text";

#[derive(Deserialize)]
struct Identity {
    is_superuser: bool,
    is_standby: bool,
    major: u32,
}

#[derive(Deserialize)]
struct Facts {
    tls: bool,
    replicates: bool,
    config_file: PathBuf,
    hba_file: PathBuf,
    ident_file: PathBuf,
    hba: String,
    values: BTreeMap<String, String>,
}

/// A server that can be the source of a standby site.
pub struct Source {
    session: Session,
    /// Its address.
    pub host: String,
    /// Its port.
    pub port: u16,
    /// Its major version.
    pub major: u32,
    /// Its system identifier.
    pub system_identifier: u64,
    /// Whether it offers TLS.
    pub tls: bool,
    /// Its configuration.
    pub import: Import,
}

impl Instance {
    /// Connects to the server of a connection URI, and checks it. The server is not changed.
    /// `password` applies if the URI has none.
    pub async fn inspect_source(&self, uri: &str, password: Option<String>) -> Result<Source> {
        // The URI may contain a password, so no message repeats it.
        let bad_uri = |why: &str| Error::Connect { at: "the source".into(), why: why.into() };
        let mut config: Config = uri.parse().map_err(|_| bad_uri("the URI is not valid"))?;
        let ([Host::Tcp(host)], Some(_)) = (config.get_hosts(), config.get_user()) else {
            return Err(bad_uri(
                "the URI must name a user and one host: postgresql://USER@HOST:PORT",
            ));
        };
        let (host, port) = (host.clone(), *config.get_ports().first().unwrap_or(&DEFAULT_PORT));
        if let Some(password) = password.filter(|_| config.get_password().is_none()) {
            config.password(password);
        }
        config.dbname(DATABASE);
        let at = format!("{host} port {port}");
        let session = self.unmanaged_session(at.clone(), config).await?;
        let refuse = |why: &str| Err(Error::Connect { at: at.clone(), why: why.into() });
        let Identity { is_superuser, is_standby, major } =
            session.json("identify the source", IDENTITY).await?;
        if !is_superuser {
            return refuse("the user of the URI is not a superuser");
        }
        if is_standby {
            return refuse("the server is a standby; name its primary");
        }
        let facts: Facts = session.json("read the source's configuration", FACTS).await?;
        if facts.config_file.ends_with("sempre.conf") {
            return refuse("sempre manages this server; use `sempre site token` there");
        }
        if !facts.replicates {
            return refuse(
                "the server cannot replicate; set wal_level to replica, max_wal_senders and max_replication_slots to 10, and restart it",
            );
        }
        let Facts { config_file, hba_file, ident_file, tls, .. } = facts;
        let files = ServerFiles { config_file, hba_file, ident_file };
        let import = Import::of_remote(files, &facts.values, &facts.hba, major);
        let system_identifier = session.system_identifier;
        Ok(Source { session, host, port, major, system_identifier, tls, import })
    }
}

impl Source {
    /// Whether the server has slots of a standby site. New passwords would lock that site out.
    pub async fn is_followed(&self) -> Result<bool> {
        Ok(!self.session.slots().await?.is_empty())
    }

    /// Creates sempre's roles, or sets their passwords. A standby cannot create them itself.
    pub async fn create_roles(&self, secrets: &Secrets) -> Result<()> {
        let create = [ADMIN_ROLE, REPLICATION_ROLE].map(|role| {
            format!("DO 'BEGIN CREATE ROLE {role}; EXCEPTION WHEN duplicate_object THEN END'")
        });
        self.session.execute(&[&create[..], &statements(secrets, true)].concat().join("; ")).await
    }
}
