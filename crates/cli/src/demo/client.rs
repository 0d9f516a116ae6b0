//! The demo's database user, and its connections through the router.

use crate::{engines, route::Sessions, terminal::fail::Fail};
use rand::RngExt;
use sempre_engine::{
    RouteOptions, RouteTls,
    demo::{self, Demo, READER},
};
use sempre_member::{Config, MemberDir};
use sempre_model::Engine;
use sempre_net::{Identity, https_client, https_server};
use std::{net::SocketAddr, sync::Arc, time::Duration};
use tokio::time::{Instant, sleep};

/// Characters of a password that need no escaping in a URL.
const ALPHABET: &[u8] = b"abcdefghijkmnopqrstuvwxyzABCDEFGHJKLMNPQRSTUVWXYZ23456789";
/// The length of a password, which gives more than 130 bits.
const LENGTH: usize = 24;
/// The pause between two connection attempts.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// The credentials of the demo's clients.
pub struct Login {
    engine: Engine,
    demo: &'static dyn Demo,
    login: demo::Login,
    /// The router's certificate, if the engine's clients need TLS. It is the first member's.
    server_tls: Option<rustls::ServerConfig>,
}

impl Login {
    /// Generates random passwords for the cluster of this member.
    pub fn new(engine: Engine, first: &Config) -> Result<Self, Fail> {
        let demo = engines::driver(engine).required()?.demo();
        let tls = demo.needs_tls().then(|| tls(first)).transpose().map_err(|error| {
            Fail::new("could not load the first member's certificate", format!("{error:#}"), "")
        })?;
        let (server_tls, client_tls) = tls.unzip();
        let mut random = rand::rng();
        let mut password = || {
            (0..LENGTH)
                .map(|_| char::from(ALPHABET[random.random_range(0..ALPHABET.len())]))
                .collect()
        };
        let tls = client_tls.map(Arc::new);
        let login = demo::Login { password: password(), reader_password: password(), tls };
        Ok(Self { engine, demo, login, server_tls })
    }

    /// The `pg_hba.conf` lines of the demo, if the engine has such rules.
    pub fn hba(&self) -> Option<Vec<String>> {
        self.demo.hba()
    }

    /// The connection URL for an address.
    pub fn dsn(&self, address: SocketAddr) -> String {
        self.demo.url(&self.login, address)
    }

    /// The arguments of the interactive client, quoted for the shell.
    pub fn client_arguments(&self, address: SocketAddr) -> String {
        self.demo.client_arguments(&self.login, address)
    }

    /// The settings of the demo's router. With TLS it learns the passwords from the logins.
    pub fn sessions(&self) -> Sessions {
        let tls = self.server_tls.clone().zip(self.login.tls.as_deref().cloned());
        let tls = tls.map(|(server, client)| RouteTls { server, always: true, client });
        let reader = tls.is_none().then(|| (READER.into(), self.login.reader_password.clone()));
        Sessions {
            token: None,
            zone: None,
            engine: self.engine,
            options: RouteOptions { tls, ..Default::default() },
            reader,
        }
    }

    /// Creates the users and the database on a member.
    pub async fn create(&self, config: &Config, admin_password: &str) -> Result<(), Fail> {
        let created = self.demo.create(config, admin_password, &self.login).await;
        created.map_err(|error| {
            Fail::new("could not create the demo's user", format!("{error:#}"), "")
        })
    }

    /// Waits until a client can log in at an address. A standby may not have the user yet.
    pub async fn reach(&self, address: SocketAddr, within: Duration) -> Result<(), Fail> {
        let until = Instant::now() + within;
        while let Err(error) = self.demo.connect(&self.login, address).await {
            if Instant::now() > until {
                let what = format!("could not connect through {address}");
                return Err(Fail::new(what, format!("{error:#}"), ""));
            }
            sleep(RETRY_PAUSE).await;
        }
        Ok(())
    }
}

fn tls(member: &Config) -> anyhow::Result<(rustls::ServerConfig, rustls::ClientConfig)> {
    let identity = Arc::new(Identity::load(&MemberDir::new(member).tls())?);
    let mut client = https_client(Some(&identity.ca_pem()), None)?;
    client.alpn_protocols.clear();
    Ok((https_server(identity, None)?, client))
}
