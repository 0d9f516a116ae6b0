//! The server state that the agent's periodic audit reads.

use crate::{
    ADMIN, ARCHIVER, Flavour, Result, Session, member_of,
    server::{enforced, parameters::is_same, settings::CLOSED},
};
use sempre_model::software::Software;
use std::path::PathBuf;

/// A snapshot of the settings and resources that decide whether clients can write.
#[derive(Clone, Debug, Default)]
pub struct Health {
    /// The number of open connections.
    pub connections: u64,
    /// `max_connections`.
    pub max_connections: u64,
    /// `read_only` is on; in MySQL, `super_read_only` as well.
    pub is_locked: bool,
    /// A setting that keeps clients from writing.
    pub read_only_by: Option<&'static str>,
    /// `init_connect` has the value with which the agent keeps clients out.
    pub is_closed: bool,
    /// `require_secure_transport` is on.
    pub requires_tls: bool,
    /// A commit has waited for an acknowledgement for a second or longer.
    pub commits_wait: bool,
    /// The number of connections that receive the binary log, without those of archivers.
    pub receivers: usize,
    /// Whether the event scheduler is on. None if it was disabled at server start.
    pub scheduler: Option<bool>,
}

/// The state of replication on a standby.
#[derive(Clone, Debug, Default)]
pub struct StandbyHealth {
    /// The configured replication delay, seconds.
    pub delay_s: u64,
    /// The value that semi-synchronous replication must be set to, if it has the other one.
    pub acknowledgements_due: Option<bool>,
}

impl Session {
    /// Reads the server's [`Health`].
    pub async fn health(&mut self) -> Result<Health> {
        let (lock, switches): (_, &[&'static str]) = match self.flavour {
            Flavour::Mariadb => ("read_only", &["read_only", "tx_read_only"]),
            Flavour::Mysql => (
                "super_read_only",
                &["super_read_only", "read_only", "transaction_read_only", "offline_mode"],
            ),
        };
        let others =
            ["max_connections", "init_connect", "event_scheduler", "require_secure_transport"];
        let names = switches.iter().chain(&others);
        let columns: Vec<_> = names.map(|name| format!("@@global.{name} AS {name}")).collect();
        let now = self.query(&format!("SELECT {}", columns.join(", "))).await?;
        let threads = self
            .query(&format!(
                "SELECT SUM(COMMAND LIKE 'Binlog Dump%' AND USER NOT IN ('{ADMIN}', '{ARCHIVER}')) \
                 AS receivers, SUM(TIME >= 1 AND \
                 STATE LIKE 'Waiting for semi-sync ACK%') AS waiting \
                 FROM information_schema.PROCESSLIST"
            ))
            .await?;
        let is_on = |name: &str| !is_same(now.get(name), "OFF");
        Ok(Health {
            connections: self.connections().await?,
            max_connections: now.get("max_connections").parse().unwrap_or(u64::MAX),
            is_locked: is_on(lock),
            read_only_by: switches.iter().copied().find(|name| is_on(name)),
            is_closed: now.get("init_connect") == CLOSED,
            requires_tls: is_on("require_secure_transport"),
            commits_wait: threads.get("waiting").parse::<u64>().is_ok_and(|n| n > 0),
            receivers: threads.get("receivers").parse().unwrap_or_default(),
            scheduler: (now.get("event_scheduler") != "DISABLED").then(|| is_on("event_scheduler")),
        })
    }

    /// Whether a client has set a savepoint since the server started.
    pub async fn has_set_savepoints(&mut self) -> Result<bool> {
        let found = self.query("SHOW GLOBAL STATUS LIKE 'Com_savepoint'").await?;
        Ok(found.get("Value") != "0")
    }

    /// Lists the libraries of the active plugins. `INSTALL PLUGIN` is not replicated. The plugin
    /// that a server of an earlier release loses with its next restart is left out.
    pub async fn software(&mut self) -> Result<Software> {
        let sql = "SELECT DISTINCT PLUGIN_LIBRARY FROM information_schema.PLUGINS \
            WHERE PLUGIN_STATUS = 'ACTIVE' AND PLUGIN_NAME <> 'METADATA_LOCK_INFO' ORDER BY 1";
        let names: Vec<_> = self.query(sql).await?.rows.into_iter().flatten().flatten().collect();
        Ok(Software { extensions: Some(names.join(",")), ..Software::default() })
    }

    /// The files of the active plugins, the loadable functions and MySQL's components.
    pub async fn libraries(&mut self) -> Result<Vec<PathBuf>> {
        let mut files = Vec::new();
        for sql in [
            "SELECT CONCAT(@@plugin_dir, '/', PLUGIN_LIBRARY) FROM information_schema.PLUGINS \
             WHERE PLUGIN_STATUS = 'ACTIVE'",
            "SELECT CONCAT(@@plugin_dir, '/', dl) FROM mysql.func",
            // MariaDB ignores a comment with this version.
            "SELECT NULL /*!80000 UNION SELECT CONCAT(@@plugin_dir, '/', \
             SUBSTRING(component_urn, 8), '.so') FROM mysql.component \
             WHERE component_urn LIKE 'file://%' */",
        ] {
            let found = self.query(sql).await?.rows.into_iter().flatten().flatten();
            files.extend(found.map(|file| PathBuf::from(file.replace("//", "/"))));
        }
        Ok(files)
    }

    /// Reads the [`StandbyHealth`].
    pub async fn standby_health(&mut self) -> Result<StandbyHealth> {
        let Some(status) = self.status().await? else { return Ok(StandbyHealth::default()) };
        let is_on = self.acknowledges().await?;
        let due = member_of(&status.user).map(|me| status.user == crate::account(&me, true));
        Ok(StandbyHealth {
            delay_s: status.delay_s,
            acknowledgements_due: due.filter(|due| *due != is_on),
        })
    }

    /// Sets back the switch of semi-synchronous replication on a standby. The receiver reads it
    /// when it connects.
    pub async fn set_back_acknowledgements(&mut self, due: bool) -> Result<()> {
        self.restore_setting("rpl_semi_sync_slave_enabled", if due { "1" } else { "0" }).await
    }

    /// Makes a member that takes no writes read-only again.
    pub async fn set_back_read_only(&mut self) -> Result<()> {
        match self.flavour {
            Flavour::Mariadb => self.restore_setting("read_only", "1").await,
            Flavour::Mysql => self.restore_setting("super_read_only", "1").await,
        }
    }

    /// The number of standbys that commits wait for.
    pub async fn waits_for(&mut self) -> Result<usize> {
        let now = self.query(&format!("SELECT {}", enforced::columns(self.flavour))).await?;
        Ok(enforced::waits_for(&now))
    }
}
