//! The steps of a first use of MariaDB and MySQL.

use crate::{driver::MysqlDriver, server::describe};
use anyhow::{Context, Result, bail, ensure};
use async_trait::async_trait;
use sempre_api::application::{Account, DRILL};
use sempre_engine::applications::{
    Applications, DrillSession, ExistingServer, InitOptions, PackageRules, Packaging, entries,
};
use sempre_member::{Config, Inherited};
use sempre_mysql::{Flavour, Installation, Session, quoted};
use std::{
    collections::BTreeMap,
    net::{Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
    sync::Arc,
};
use tokio::net::TcpStream;

pub const NAME_CASE: &str = "lower_case_table_names";
const SYSTEM_SCHEMAS: [&str; 4] = ["mysql", "performance_schema", "sys", "lost+found"];

#[async_trait]
impl Applications for MysqlDriver {
    fn packaging(&self) -> Packaging {
        let is_debian = Path::new("/etc/mysql/my.cnf").exists();
        let file = PathBuf::from(if is_debian { "/etc/mysql/my.cnf" } else { "/etc/my.cnf" });
        let unit = match self.0 {
            Flavour::Mariadb => "mariadb",
            Flavour::Mysql if is_debian => "mysql",
            Flavour::Mysql => "mysqld",
        };
        let socket =
            if is_debian { "/run/mysqld/mysqld.sock" } else { "/var/lib/mysql/mysql.sock" };
        let servers = file.exists().then(|| (file, unit.to_owned())).into_iter().collect();
        Packaging { port: 3306, socket: Some(socket), servers }
    }

    fn package_rules(&self, config: &Config) -> Option<PackageRules> {
        let installation = Installation::find(self.0, config.mariadb.bin_dir.as_deref()).ok()?;
        let program = installation.program(self.0.server()).ok()?.canonicalize().ok()?;
        // A profile applies to one path.
        program.starts_with("/usr/sbin").then_some(match self.0 {
            Flavour::Mariadb => PackageRules {
                profile: "mariadbd",
                profile_is_new: true,
                data_dirs: &["/var/lib/mysql", "/var/lib/mariadb"],
                owner: "mysql",
            },
            Flavour::Mysql => PackageRules {
                profile: "usr.sbin.mysqld",
                profile_is_new: false,
                data_dirs: &["/var/lib/mysql"],
                owner: "mysql",
            },
        })
    }

    async fn existing_server(&self, config: &Config) -> Result<Option<ExistingServer>> {
        let table = &config.mariadb;
        if table.data_dir.is_none() && table.config_file.is_none() {
            return Ok(None);
        }
        let mut instance = describe(config, Installation::find(self.0, table.bin_dir.as_deref())?);
        if let (None, Some(file)) = (&table.data_dir, &table.config_file) {
            let named = instance.old_options(file).await?.remove("datadir");
            instance.layout.data_dir = named.unwrap_or("/var/lib/mysql".into()).into();
        }
        let data_dir = instance.layout.data_dir.clone();
        if !data_dir.join("ibdata1").exists() {
            return Ok(None);
        }
        let options = instance.effective_options(table.config_file.clone()).await?;
        let inherited = crate::inherited::of_server(self.0, &options, &data_dir);
        let is_of_user = |path: &PathBuf| {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            path.is_dir() && !name.starts_with(['#', '.']) && !SYSTEM_SCHEMAS.contains(&&*name)
        };
        Ok(Some(ExistingServer {
            port: options.get("port").and_then(|port| port.parse().ok()).unwrap_or(3306),
            is_empty: !entries(&data_dir).iter().any(is_of_user),
            bin_dir: None,
            open_access: None,
            data_dir,
            inherited,
        }))
    }

    async fn init_settings(
        &self,
        config: &Config,
        options: &InitOptions,
    ) -> Result<(Inherited, BTreeMap<String, String>)> {
        let all = [
            ("collation_server", options.locale.clone()),
            ("character_set_server", options.encoding.clone()),
            (NAME_CASE, options.lower_case_table_names.map(|value| value.to_string())),
        ];
        let parameters =
            all.into_iter().filter_map(|(name, it)| Some((name.into(), it?))).collect();
        let instance =
            describe(config, Installation::find(self.0, config.mariadb.bin_dir.as_deref())?);
        instance.prepare_dirs()?;
        match instance.rejected_options(&parameters).await? {
            Some(why) => bail!(why),
            None => Ok((Inherited::default(), parameters)),
        }
    }

    async fn drill_session(
        &self,
        address: SocketAddr,
        account: &Account,
    ) -> Result<Box<dyn DrillSession>> {
        let (stream, tls) = (TcpStream::connect(address).await?, sempre_net::unverified_client()?);
        let session = Session::over(stream, Some(Arc::new(tls)), &account.user, &account.password);
        let mut session = session.await?;
        session.run(["SET autocommit = 1".to_owned(), format!("USE {DRILL}")]).await?;
        Ok(Box::new(Drill(session)))
    }
}

struct Drill(Session);

#[async_trait]
impl DrillSession for Drill {
    async fn create_table(&mut self) -> Result<()> {
        let is_ndb = self.0.query("SELECT @@default_storage_engine").await?.value() == "ndbcluster";
        let engine = if is_ndb { "NDB" } else { "InnoDB" };
        let create = format!("CREATE TABLE written (id bigint PRIMARY KEY) ENGINE = {engine}");
        Ok(self.0.run([create]).await?)
    }

    async fn insert(&mut self, id: i64) -> Result<()> {
        Ok(self.0.run([format!("INSERT INTO written VALUES ({id})")]).await?)
    }

    async fn is_open(&mut self) -> bool {
        self.0.run(["SELECT 1"]).await.is_ok()
    }

    async fn ids(&mut self) -> Result<Vec<i64>> {
        let rows = self.0.query("SELECT id FROM written").await?.rows;
        rows.into_iter().flatten().flatten().map(|id| Ok(id.parse()?)).collect()
    }
}

/// The host of an account for an IPv4 network.
fn host_of(network: &str) -> Option<String> {
    let (address, bits) = network.split_once('/')?;
    let host_bits = 32u32.checked_sub(bits.parse().ok()?)?;
    let Some(mask) = u32::MAX.checked_shl(host_bits) else { return Some("%".into()) };
    let mask = Ipv4Addr::from(mask);
    Some(format!("{}/{mask}", address.parse::<Ipv4Addr>().ok()? & mask))
}

/// Creates a user and its database, as far as they are missing. Returns whether the user is new.
pub async fn create_account(mut session: Session, account: &Account) -> Result<bool> {
    let Account { user, database, password, networks } = account;
    let host = |it: &String| host_of(it).with_context(|| format!("{it} is not an IPv4 network"));
    let mut hosts = networks.iter().map(host).collect::<Result<std::collections::BTreeSet<_>>>()?;
    hosts.extend(networks.is_empty().then(|| "%".into()));
    let accounts = format!("SELECT 1 FROM mysql.user WHERE User = '{user}'");
    if !session.query(&accounts).await?.rows.is_empty() {
        return Ok(false);
    }
    let tables =
        format!("SELECT 1 FROM information_schema.TABLES WHERE TABLE_SCHEMA = '{database}'");
    ensure!(session.query(&tables).await?.rows.is_empty(), "database {database} is already in use");
    let all = |suffix: &str| {
        hosts.iter().map(|host| format!("'{user}'@'{host}'{suffix}")).collect::<Vec<_>>().join(", ")
    };
    // In a grant, `_` matches any character, unless MySQL has partial revokes.
    let is_literal =
        session.query("SELECT @@partial_revokes").await.is_ok_and(|it| it.value() == "1");
    let pattern = if is_literal { database.clone() } else { database.replace('_', "\\_") };
    let statements = [
        format!("CREATE DATABASE IF NOT EXISTS `{database}`"),
        format!("CREATE USER {}", all(&format!(" IDENTIFIED BY {}", quoted(password)))),
        format!("GRANT ALL ON `{pattern}`.* TO {}", all("")),
    ];
    session.run(statements).await?;
    Ok(true)
}

/// Drops the user and the database of a failover drill.
pub async fn drop_drill_account(mut session: Session) -> Result<()> {
    let statements = ["DATABASE", "USER"].map(|kind| format!("DROP {kind} IF EXISTS {DRILL}"));
    Ok(session.run(statements).await?)
}
