//! A server that sempre does not manage, as the source of a standby site.

use crate::{
    Error, Flavour, Instance, Options, PreparedCopy, Result, Session, gtid, quoted,
    repair::clone::MUST_MATCH,
    server::{
        accounts::definition,
        adopt::FORGET_SEMISYNC,
        settings::{SECURE_FILES, adoption::KEPT, default_value},
    },
    shared, version,
};
use std::collections::BTreeMap;

/// The account with which all members log in to the source.
pub const SOURCE_ACCOUNT: &str = "sempre_standby_site";

/// The setting that a data directory depends on, in addition to [`MUST_MATCH`].
const NAME_CASE: &str = "lower_case_table_names";

/// The properties of a server that can be followed.
#[derive(Debug)]
pub struct SourceFacts {
    /// Its release, for example (10, 11).
    pub release: (u32, u32),
    /// It offers TLS.
    pub tls: bool,
    /// Its settings that become cluster parameters.
    pub parameters: BTreeMap<String, String>,
}

fn who() -> String {
    format!("{}@'%'", quoted(SOURCE_ACCOUNT))
}

impl Session {
    /// Checks that a replica of this server receives all of its changes. Changes nothing.
    pub async fn inspect_source(&mut self) -> Result<SourceFacts> {
        if let Some(why) = self.obstacle().await? {
            return Err(Error::InvalidState(why));
        }
        self.history().await?.first_timeline()?;
        let number = version(self.query("SELECT @@version").await?.value()).unwrap_or_default();
        let release = (number / 10_000, number / 100 % 100);
        Ok(SourceFacts { release, tls: self.is_encrypted, parameters: self.settings().await? })
    }

    /// The reason why this server cannot be followed, with the remedy.
    async fn obstacle(&mut self) -> Result<Option<String>> {
        let (gtids, remedy, log_status) = match self.flavour {
            Flavour::Mariadb => (
                format!("@@gtid_domain_id = {}", gtid::DOMAIN),
                format!("gtid_domain_id = {}", gtid::DOMAIN),
                "SHOW MASTER STATUS",
            ),
            Flavour::Mysql => {
                ("@@gtid_mode = 'ON'".into(), "gtid_mode = ON".into(), "SHOW BINARY LOG STATUS")
            }
        };
        let conditions = [
            ("@@log_bin".to_owned(), "log_bin".to_owned()),
            ("@@global.binlog_format <> 'STATEMENT'".into(), "binlog_format = ROW".into()),
            (gtids, remedy),
            (
                format!("@@global.server_id BETWEEN 1 AND {}", gtid::STANDBY_IDS - 1),
                format!("a server_id from 1 to {}", gtid::STANDBY_IDS - 1),
            ),
        ];
        for (condition, remedy) in conditions {
            if self.query(&format!("SELECT {condition}")).await?.value() != "1" {
                return Ok(Some(format!("the source needs the setting `{remedy}`")));
            }
        }
        let log = self.query(log_status).await?;
        if !(log.get("Binlog_Do_DB").is_empty() && log.get("Binlog_Ignore_DB").is_empty()) {
            let why = "the source filters its binary log; remove binlog_do_db and binlog_ignore_db";
            return Ok(Some(why.into()));
        }
        if let Some(status) = self.status().await? {
            return Ok(Some(format!(
                "the source replicates from {}; name that server",
                status.host
            )));
        }
        let exists = format!("SELECT 1 FROM mysql.user WHERE User = {}", quoted(SOURCE_ACCOUNT));
        Ok((!self.query(&exists).await?.rows.is_empty()).then(|| {
            format!(
                "another standby site follows the source; if that site is gone, run `SET sql_log_bin = 0; DROP USER {}` there",
                who()
            )
        }))
    }

    /// The settings that an administrator made, those that the data depend on, and those for which
    /// sempre has another default. Paths are omitted, unless a member starts without them.
    async fn settings(&mut self) -> Result<BTreeMap<String, String>> {
        let flavour = self.flavour;
        let kept = KEPT.into_iter().filter(|name| default_value(flavour, name).is_some());
        let needed: Vec<_> =
            MUST_MATCH.into_iter().chain([NAME_CASE]).chain(kept).map(quoted).collect();
        let select = match self.flavour {
            Flavour::Mariadb => {
                "GLOBAL_VALUE FROM information_schema.SYSTEM_VARIABLES \
                 WHERE GLOBAL_VALUE_ORIGIN IN ('CONFIG', 'COMMAND-LINE', 'SQL')"
            }
            Flavour::Mysql => {
                "VARIABLE_VALUE FROM performance_schema.global_variables \
                 JOIN performance_schema.variables_info USING (VARIABLE_NAME) \
                 WHERE VARIABLE_SOURCE <> 'COMPILED'"
            }
        };
        let name = "LOWER(VARIABLE_NAME)";
        let statement = format!("SELECT {name}, {select} OR {name} IN ({})", needed.join(", "));
        let rows = self.query(&statement).await?.rows.into_iter();
        let pairs = rows.filter_map(|row| Some((row.first()?.clone()?, row.get(1)?.clone()?)));
        let mut options: Options = pairs.collect();
        options.retain(|name, value| {
            !value.starts_with('/') || flavour == Flavour::Mysql && name == SECURE_FILES
        });
        Ok(shared(&options).0)
    }

    /// Creates [`SOURCE_ACCOUNT`] on this server only. MySQL also gets its clone plugin.
    pub async fn admit_standby_site(&mut self, password: &str) -> Result<()> {
        let tls = if self.is_encrypted { "SSL" } else { "NONE" };
        let mut statements = Vec::new();
        let mut privileges = "REPLICATION SLAVE";
        if self.flavour == Flavour::Mysql {
            privileges = "REPLICATION SLAVE, BACKUP_ADMIN";
            let plugin = "SELECT 1 FROM information_schema.PLUGINS WHERE PLUGIN_NAME = 'clone'";
            if self.query(plugin).await?.rows.is_empty() {
                statements.push("INSTALL PLUGIN clone SONAME 'mysql_clone.so'".to_owned());
            }
        }
        statements.push(format!("CREATE USER {}", definition(self.flavour, &who(), password, tls)));
        statements.push(format!("GRANT {privileges} ON *.* TO {}", who()));
        let created = self.run_unlogged(statements).await;
        if created.is_err() {
            // An account without privileges would pass for that of another site.
            let _ = self.run_unlogged(vec![format!("DROP USER IF EXISTS {}", who())]).await;
        }
        created
    }
}

impl PreparedCopy {
    /// Checks that this is a backup of `source`, and that the source has the log from its end. The
    /// GTIDs of unrelated MariaDB servers can be equal, so the log coordinates are compared too.
    pub async fn check_origin(&self, source: &mut Session) -> Result<()> {
        let (file, offset) = &self.coordinates;
        let file = file.rsplit('/').next().unwrap_or_default();
        let statement = format!("SELECT BINLOG_GTID_POS({}, {offset})", quoted(file));
        let found = source.query(&statement).await?.rows.into_iter().flatten().next().flatten();
        if found.is_some_and(|gtid| gtid.parse().is_ok_and(|gtid| self.last == gtid)) {
            return Ok(());
        }
        Err(Error::InvalidState(format!(
            "the backup ends at {file}:{offset}, which is not in the binary log of the source; it is too old, or from another server"
        )))
    }

    /// Gives the stopped copy the agent's account, and removes [`SOURCE_ACCOUNT`].
    pub async fn take(&self, parameters: &BTreeMap<String, String>, password: &str) -> Result<()> {
        self.copy.take_copy(parameters, password).await
    }
}

impl Instance {
    /// Gives a stopped copy of the source the agent's account, and removes [`SOURCE_ACCOUNT`].
    pub(crate) async fn take_copy(
        &self,
        parameters: &BTreeMap<String, String>,
        password: &str,
    ) -> Result<()> {
        let needed = MUST_MATCH.into_iter().chain([NAME_CASE]);
        let mut options: Vec<String> =
            needed.filter_map(|name| Some(format!("--{name}={}", parameters.get(name)?))).collect();
        options.push("--event-scheduler=OFF".into());
        let mut statements = vec![format!("DROP USER IF EXISTS {}", who())];
        if self.flavour() == Flavour::Mysql {
            // The first start of a clone recovers its newest GTIDs.
            options.extend(["--gtid-mode=ON".into(), "--enforce-gtid-consistency=ON".into()]);
            statements.push(FORGET_SEMISYNC.into());
        }
        self.make_admin(password, &options, &statements).await
    }
}
