//! The database engines of the lab, and their differences in names and SQL.

use std::str::FromStr;

/// A database engine.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Engine {
    /// PostgreSQL.
    #[default]
    Postgresql,
    /// MariaDB.
    Mariadb,
    /// MySQL.
    Mysql,
    /// MongoDB.
    Mongodb,
    /// MySQL NDB Cluster.
    Ndb,
}

const ALL: [Engine; 5] =
    [Engine::Postgresql, Engine::Mariadb, Engine::Mysql, Engine::Mongodb, Engine::Ndb];
/// Stands for the statements of MongoDB, to which no SQL session can be opened.
const NO_SQL: &str = "";

impl Engine {
    /// The value of `sempre init --engine`.
    pub fn database_name(self) -> &'static str {
        if self == Engine::Ndb { Engine::Mysql.name() } else { self.name() }
    }

    /// The name on the lab's command line.
    pub fn name(self) -> &'static str {
        match self {
            Engine::Postgresql => "postgresql",
            Engine::Mariadb => "mariadb",
            Engine::Mysql => "mysql",
            Engine::Mongodb => "mongodb",
            Engine::Ndb => "ndb",
        }
    }

    /// The name of its server processes.
    pub fn process(self) -> &'static str {
        match self {
            Engine::Postgresql => "postgres",
            Engine::Mariadb => "mariadbd",
            Engine::Mysql | Engine::Ndb => "mysqld",
            Engine::Mongodb => "mongod",
        }
    }

    /// The system user that it runs as.
    pub fn user(self) -> &'static str {
        match self {
            // The MongoDB of `scripts/mongodb.sh` comes without a system user.
            Engine::Postgresql | Engine::Mongodb => "postgres",
            Engine::Mariadb | Engine::Mysql | Engine::Ndb => "mysql",
        }
    }

    /// The database that the application uses.
    pub fn database(self) -> &'static str {
        match self {
            Engine::Postgresql => "postgres",
            Engine::Mariadb | Engine::Mysql | Engine::Ndb | Engine::Mongodb => "lab",
        }
    }

    /// The password of the application's role. The router migrates a MySQL session only if it has
    /// no password or is fully encrypted.
    pub fn password(self) -> &'static str {
        match self {
            Engine::Postgresql | Engine::Mariadb | Engine::Mongodb => "lab",
            Engine::Mysql | Engine::Ndb => "",
        }
    }

    /// The statement that makes a session's commits wait for no standby.
    pub(crate) fn commit_alone(self) -> &'static str {
        match self {
            Engine::Postgresql => "set synchronous_commit = local",
            // Standbys do not acknowledge transactions that bypass the binary log.
            Engine::Mariadb | Engine::Mysql | Engine::Ndb => "set session sql_log_bin = 0",
            Engine::Mongodb => NO_SQL,
        }
    }

    /// The primary key column of a table definition. The group topology requires one.
    pub(crate) fn key(self) -> &'static str {
        match self {
            Engine::Postgresql => "",
            Engine::Mariadb | Engine::Mysql | Engine::Ndb => {
                ", id bigint auto_increment primary key"
            }
            Engine::Mongodb => NO_SQL,
        }
    }

    /// The query for the timeline of writes; NULL on a read-only server. A session ends before the
    /// value changes.
    pub(crate) fn timeline(self) -> &'static str {
        match self {
            Engine::Postgresql => {
                "select case when not pg_is_in_recovery() \
                 then substr(pg_walfile_name(pg_current_wal_lsn()), 1, 8) end"
            }
            Engine::Mariadb | Engine::Mysql | Engine::Ndb => {
                "select case when not @@global.read_only then @@global.server_id end"
            }
            Engine::Mongodb => NO_SQL,
        }
    }

    /// The query for the session's application name.
    pub(crate) fn session_name(self) -> &'static str {
        match self {
            Engine::Postgresql => "select current_setting('application_name')",
            Engine::Mariadb | Engine::Mysql | Engine::Ndb => "select @application",
            Engine::Mongodb => NO_SQL,
        }
    }
}

impl FromStr for Engine {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        ALL.into_iter().find(|e| e.name() == name).ok_or_else(|| {
            let names = ALL.map(|engine| format!("`{}`", engine.name())).join(", ");
            format!("the lab has no engine `{name}`; it has {names}")
        })
    }
}
