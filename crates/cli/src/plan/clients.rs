//! Directs database clients to a cluster, or to its copy in a test.

use super::child::options;
use crate::engines;
use sempre_engine::tools::{Endpoint, Query, QueryClient};
use sempre_member::MemberDir;
use sempre_model::{Engine, host_port};
use sempre_plan::Failure;
use serde::{Deserialize, Serialize};
use std::{
    env, fs,
    path::{Path, PathBuf},
};
use tokio::process::Command;

/// A path at which no client finds a server or a file.
const NOWHERE: &str = "/nonexistent";
/// The variables that override the host and the port, or that are meant for another server.
const OVERRIDES: [&str; 3] = ["PGHOSTADDR", "PGSERVICE", "MARIADB_HOST"];

/// Where clients connect.
#[derive(Clone, Serialize, Deserialize)]
pub struct Database {
    pub engine: Engine,
    pub host: String,
    pub port: u16,
    /// The administrator of a copy.
    pub user: Option<String>,
    /// Its password.
    pub password: Option<String>,
}

impl Database {
    /// The read-write port of the member with this config file.
    pub fn routed(file: &Path) -> Result<Self, Failure> {
        let config = options(file).read_config()?;
        let identity = MemberDir::new(&config).identity()?;
        let identity = identity
            .ok_or_else(|| Failure(format!("{} is not a member of a cluster", config.name)))?;
        let (host, port) = (config.local_addresses()[0].clone(), config.ports.read_write);
        Ok(Self { engine: identity.engine, host, port, user: None, password: None })
    }

    pub fn address(&self) -> String {
        host_port::join(&self.host, self.port)
    }

    /// Sets the environment in which a command's clients connect here.
    pub fn set_environment(&self, command: &mut Command) {
        let port = self.port.to_string();
        for name in OVERRIDES {
            command.env_remove(name);
        }
        command.env("SEMPRE_DB_HOST", &self.host).env("SEMPRE_DB_PORT", &port);
        if let Some(driver) = engines::driver(self.engine).0 {
            driver.tools().set_environment(command.as_std_mut(), self.endpoint());
        }
    }

    fn endpoint(&self) -> Endpoint<'_> {
        Endpoint { host: &self.host, port: self.port, admin: self.user.as_deref() }
    }

    fn query_client(&self) -> Result<&'static dyn QueryClient, Failure> {
        let driver = engines::driver(self.engine).0.ok_or(sempre_engine::NO_DATABASE);
        driver.and_then(|it| it.tools().query_client()).map_err(|advice| {
            Failure(format!("`wait-query` does not support {}; {advice}", self.engine.name()))
        })
    }

    /// The engine's command-line client.
    pub fn client_program(&self, config: &Path) -> Result<PathBuf, Failure> {
        let names = self.query_client()?.programs();
        let config = options(config).read_config().ok();
        let own = config.as_ref().and_then(|config| config.bin_dir(self.engine));
        let path = env::var_os("PATH").unwrap_or_default();
        let dirs = own.map(Path::to_owned).into_iter().chain(env::split_paths(&path));
        let mut programs = dirs.flat_map(|dir| names.iter().map(move |name| dir.join(name)));
        programs.find(|program| program.is_file()).ok_or_else(|| {
            Failure(format!("`wait-query` needs `{}` in `bin_dir` or in the PATH", names[0]))
        })
    }

    /// Makes `client` print the result of a query, with tabs between the columns.
    pub fn set_query(&self, client: &mut Command, query: Query<'_>) -> Result<(), Failure> {
        self.query_client()?.set_query(client.as_std_mut(), self.endpoint(), query);
        Ok(())
    }
}

/// Sets the environment of a command in a test, in which the defaults of sempre and of the database
/// clients lead to the copy or to no server. `home` is a directory for the clients' option files.
pub fn isolate(command: &mut Command, home: &Path, copy: Option<&Database>) -> Result<(), Failure> {
    for name in OVERRIDES.into_iter().chain(["MYSQL_HOST", "MYSQL_TCP_PORT", "MYSQL_PWD"]) {
        command.env_remove(name);
    }
    let files = ["SEMPRE_CONFIG", "PGHOST", "MYSQL_UNIX_PORT", "MYSQL_TEST_LOGIN_FILE"];
    command.envs(files.map(|name| (name, NOWHERE)));
    command.env("SEMPRE_DB_HOST", NOWHERE).env_remove("SEMPRE_DB_PORT");
    command.env("MONGODB_URI", "mongodb://%2Fnonexistent.sock/").env("PGSSLMODE", "disable");
    command.envs(["HOME", "MYSQL_HOME", "MARIADB_HOME"].map(|name| (name, home)));
    let settings = match copy {
        Some(copy @ Database { host, port, user: Some(user), password: Some(password), .. }) => {
            // Another system user has chosen these values.
            let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
            if ![host, user, password].iter().all(|text| text.chars().all(is_plain)) {
                return Err(Failure(format!(
                    "the copy of {} has an invalid login",
                    copy.engine.name()
                )));
            }
            format!(
                "protocol=tcp\nhost={host}\nport={port}\nuser={user}\npassword={password}\nloose-skip-ssl"
            )
        }
        _ => format!("protocol=socket\nhost=localhost\nsocket={NOWHERE}"),
    };
    fs::write(home.join(".my.cnf"), format!("[client]\n{settings}\n"))?;
    copy.into_iter().for_each(|copy| copy.set_environment(command));
    Ok(())
}

/// Whether `HOST:PORT` is a database port or a routed port of the cluster of this config file.
pub fn is_cluster_address(file: &Path, address: &str) -> bool {
    let Ok(config) = options(file).read_config() else { return false };
    let members = MemberDir::new(&config)
        .members()
        .into_iter()
        .chain([config.member(0), config.local_member(0)]);
    members.into_iter().any(|member| {
        let local =
            ["localhost", "127.0.0.1", "::1"].into_iter().filter(|_| member.name == config.name);
        let ports = [member.ports.database, member.ports.read_write, member.ports.read_only];
        let mut hosts = member.paths.iter().map(|path| path.host.as_str()).chain(local);
        hosts.any(|host| ports.iter().any(|port| host_port::join(host, *port) == address))
    })
}
