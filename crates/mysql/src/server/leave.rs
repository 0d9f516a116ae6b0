//! Turns a member's server into a stand-alone one. This is the reverse of an adoption.

use crate::{
    ACCOUNTS_WITH_UNDO, ADMIN, ARCHIVER, Error, Flavour, Instance, Options, RESTORE_ACCOUNT,
    Recovery, Result, SOURCE_ACCOUNT, Session, Settings,
    group::{group_replication::end_old_group, lineage},
    member_of, quoted,
    server::private::PrivateServer,
};
use std::{collections::BTreeSet, fs};

/// The file of `SET PERSIST`. A member does not read it, and its old values would override the
/// cluster's parameters.
const PERSISTED: &str = "mysqld-auto.cnf";
/// Galera's positions and its cache of writes. A group would trust them, although a stand-alone
/// server does not update them.
const OF_GALERA: [&str; 3] = ["grastate.dat", "galera-origin", "galera.cache"];
/// This component of a group member cannot be loaded without the plugin of Group Replication.
const FORGET_METER: &str = "DELETE FROM mysql.component \
    WHERE component_urn = 'file://component_group_replication_flow_control_stats'";

fn is_own_account(user: &str) -> bool {
    [ADMIN, ARCHIVER, RESTORE_ACCOUNT, SOURCE_ACCOUNT].contains(&user) || member_of(user).is_some()
}

impl Instance {
    /// Removes the accounts, the replication source and the files of sempre from the stopped
    /// server. Can be repeated.
    pub async fn detach(&self, parameters: Options) -> Result<()> {
        self.prepare_dirs()?;
        let recovery = Recovery::Keep;
        self.write_config(&Settings { primary_of: None, waits: false, recovery, parameters })?;
        // The binary log stays on, because crash recovery needs it.
        let mut command = self.installation.command(self.flavour().server())?;
        command
            .arg(format!("--defaults-file={}", self.config_file().display()))
            .arg(self.tmp_dir_option())
            .arg("--skip-grant-tables");
        let socket = self.layout.run_dir.join("old.sock");
        let log = self.layout.log_file.with_file_name("leave.log");
        let mut server = PrivateServer::start(command, &socket, &log, ("root", "")).await?;
        server.session.remove_own_objects().await?;
        server.shut_down().await?;

        let dir = &self.layout.data_dir;
        for entry in fs::read_dir(dir).map_err(Error::io("read", dir))?.flatten() {
            let (path, name) = (entry.path(), entry.file_name().to_string_lossy().into_owned());
            let is_marker = ["sempre.cloned", "sempre.restored", lineage::FILE]
                .contains(&name.as_str())
                || OF_GALERA.contains(&name.as_str())
                || name.starts_with("sempre") && name.ends_with(".json");
            if name == PERSISTED {
                let kept = path.with_added_extension("before-sempre");
                fs::rename(&path, kept).map_err(Error::io("rename", &path))?;
            } else if is_marker && path.is_file() {
                fs::remove_file(&path).map_err(Error::io("remove", &path))?;
            }
        }
        sempre_fs_util::sync(dir).map_err(Error::io("sync", dir))
    }
}

impl Session {
    async fn remove_own_objects(&mut self) -> Result<()> {
        let is_mysql = self.flavour == Flavour::Mysql;
        self.run(["SET SESSION sql_log_bin = 0"]).await?;
        if is_mysql {
            self.run(["SET GLOBAL super_read_only = 0", FORGET_METER]).await?;
            // `RESET REPLICA ALL` would discard transactions of the group that are not applied yet.
            end_old_group(self).await?;
        }
        // `FLUSH PRIVILEGES` loads the grant tables.
        self.run(["FLUSH PRIVILEGES", "RESET REPLICA ALL"]).await?;
        // Without grant tables at its start, MariaDB does not list its events.
        let events = if is_mysql { "information_schema.EVENTS" } else { "mysql.event" };
        let tables = [
            "information_schema.VIEWS",
            "information_schema.ROUTINES",
            "information_schema.TRIGGERS",
            events,
        ];
        let mut definers = BTreeSet::new();
        for table in tables {
            let found = self.query(&format!("SELECT DISTINCT DEFINER FROM {table}")).await?;
            definers.extend(found.texts::<1>().flatten());
        }
        let list =
            if is_mysql { "SELECT User, Host, '' FROM mysql.user" } else { ACCOUNTS_WITH_UNDO };
        let mut statements = vec!["DROP TABLE IF EXISTS mysql.sempre_events".to_owned()];
        for [user, host, undo] in self.query(list).await?.texts::<3>() {
            let who = format!("{}@{}", quoted(&user), quoted(&host));
            if !is_own_account(&user) {
                // The agent has locked this account of a replica out.
                statements.extend((!undo.is_empty()).then_some(undo));
            } else if definers.contains(&format!("{user}@{host}")) {
                statements.push(format!("ALTER USER {who} ACCOUNT LOCK"));
            } else {
                statements.push(format!("DROP USER {who}"));
            }
        }
        self.run(statements).await
    }
}
