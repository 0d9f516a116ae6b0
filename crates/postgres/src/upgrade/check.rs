//! The checks before a major upgrade, and the statistics after it.

use super::{LIMIT, Upgrade, private::client};
use crate::{ADMIN_ROLE, Error, Instance, Result, Session, Settings, admin_options, command};
use serde::Deserialize;
use std::{fs, time::Duration};
use tokio::process::Command;

/// The programs that the new installation needs in addition.
const PROGRAMS: [&str; 7] =
    ["pg_upgrade", "pg_resetwal", "pg_dump", "pg_dumpall", "pg_restore", "psql", "vacuumdb"];
/// The space for WAL and the empty cluster, in addition to the copies of the catalogs.
const SPARE_BYTES: u64 = 256 << 20;
/// ANALYZE has no time limit, because its client shows no progress.
const ANALYZE_LIMIT: Duration = Duration::MAX;

const DATABASES: &str =
    "SELECT json_agg(datname) FROM pg_database WHERE datallowconn AND datconnlimit <> -2";
/// Neither `vacuumdb` nor autovacuum analyzes a partitioned table itself.
const ANALYZE_PARTITIONED: &str = "SELECT format('ANALYZE %s', oid::regclass) FROM pg_class \
    WHERE relkind = 'p' AND NOT relispartition AND relpersistence <> 't' \\gexec\n";

const FACTS: &str = "SELECT json_build_object(\
    'superuser', (SELECT rolname FROM pg_roles WHERE oid = 10), \
    'encoding', pg_encoding_to_char(encoding), 'collate', datcollate, 'ctype', datctype, \
    'databases', ARRAY(SELECT datname FROM pg_database WHERE datname <> 'template0'), \
    'unsupported', ARRAY(\
      SELECT 'prepared transaction ' || gid FROM pg_prepared_xacts)) \
    FROM pg_database WHERE datname = 'template0'";

/// The extensions and the libraries of one database, the size of what an upgrade copies, and a
/// table that a subscription has not synchronized yet.
const NEEDS: &str = "SELECT json_build_array(ARRAY(SELECT extname FROM pg_extension), \
    ARRAY(SELECT DISTINCT probin FROM pg_proc WHERE probin IS NOT NULL AND oid >= 16384), \
    (SELECT sum(pg_total_relation_size(oid)) FROM pg_class \
     WHERE oid < 16384 AND relkind = 'r' AND relname <> 'pg_largeobject'), \
    (SELECT min(srrelid::regclass::text) FROM pg_subscription_rel WHERE srsubstate <> 'r'))";
type Needs = (Vec<String>, Vec<String>, u64, Option<String>);

/// What an upgrade needs to know of the running server.
#[derive(Debug, Deserialize)]
pub struct Facts {
    pub(super) superuser: String,
    pub(super) encoding: String,
    pub(super) collate: String,
    pub(super) ctype: String,
    pub(super) databases: Vec<String>,
    unsupported: Vec<String>,
    #[serde(skip)]
    plugins: Vec<String>,
}

impl Instance {
    pub(super) fn admin_client(&self, name: &str, password: &str) -> Command {
        let mut client = client(self, &self.installation, name);
        client.env("PGUSER", ADMIN_ROLE).env("PGPASSWORD", password);
        let options = admin_options(self.installation.major);
        client.env("PGOPTIONS", options + " -c default_transaction_read_only=off");
        client
    }

    /// Refreshes the statistics of all databases, roughly at first.
    pub async fn analyze_all(&self, password: &str) -> Result<()> {
        let mut vacuumdb = self.admin_client("vacuumdb", password);
        // From version 18 on, `pg_upgrade` keeps most statistics. Rough ones would replace them.
        let has_statistics = self.installation.major >= 18;
        vacuumdb
            .args(["--all", if has_statistics { "--analyze-only" } else { "--analyze-in-stages" }]);
        command::run(vacuumdb, "", ANALYZE_LIMIT).await?;
        let databases: Vec<String> =
            self.session(password).await?.json("list its databases", DATABASES).await?;
        for database in databases {
            let mut psql = self.admin_client("psql", password);
            psql.env("PGDATABASE", database).args(["-Xq", "-v", "ON_ERROR_STOP=1"]);
            command::run(psql, ANALYZE_PARTITIONED, ANALYZE_LIMIT).await?;
        }
        Ok(())
    }
}

pub(super) async fn output(program: Command, input: &str) -> Result<String> {
    let output = command::run(program, input, LIMIT).await?;
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

impl Upgrade {
    /// The complete version of the new binaries.
    pub async fn release(&self) -> Result<String> {
        let mut postgres = command::command(&self.new.program("postgres"));
        postgres.arg("--version");
        let text = output(postgres, "").await?;
        Ok(text.split_whitespace().nth(2).unwrap_or_default().to_owned())
    }

    /// Refuses what an upgrade does not support.
    pub async fn facts(&self, session: &Session) -> Result<Facts> {
        let (old, new) = (&self.old.installation, &self.new);
        let bad = |why: String| Error::BadInstallation { bin_dir: new.bin_dir.clone(), why };
        if new.major <= old.major {
            return Err(self.refuse(format!(
                "PostgreSQL {} is not newer than the cluster's version {}; a minor upgrade needs only `sempre restart --rolling`",
                new.major, old.major
            )));
        }
        if let Some(missing) = PROGRAMS.iter().find(|name| !new.program(name).is_file()) {
            return Err(bad(format!("it has no `{missing}`")));
        }
        // `pg_upgrade` passes these paths to a shell.
        let is_plain = |c: char| c.is_alphanumeric() || "/._-+@".contains(c);
        for path in [&old.bin_dir, &new.bin_dir, &self.work, &self.old.layout.run_dir] {
            if !path.to_string_lossy().chars().all(is_plain) {
                let path = path.display();
                return Err(self.refuse(format!("{path} has a space or a special character")));
            }
        }
        self.check_tablespaces()?;
        self.check_volumes()?;
        let facts: Facts = session.json("describe itself for an upgrade", FACTS).await?;
        if !facts.unsupported.is_empty() {
            let names = facts.unsupported.join(", ");
            return Err(self.refuse(format!("an upgrade does not preserve: {names}")));
        }
        Ok(Facts { plugins: self.check_replication(session).await?, ..facts })
    }

    /// Checks the free space, and that the new version starts with the cluster's configuration and
    /// has every extension and library in use.
    pub async fn check(&self, facts: &Facts, settings: &Settings, password: &str) -> Result<()> {
        let (mut needs, mut catalog_bytes) = (Vec::new(), 0);
        for database in &facts.databases {
            let mut psql = self.old.admin_client("psql", password);
            psql.env("PGDATABASE", database).args(["-XAt", "-c", NEEDS]);
            let found = serde_json::from_str::<Needs>(&output(psql, "").await?);
            let (extensions, mut libraries, bytes, copied) =
                found.map_err(|error| self.refuse(format!("database {database}: {error}")))?;
            if let Some(table) = copied {
                return Err(self.refuse(format!(
                    "a subscription has not synchronized table {table} of database {database} yet"
                )));
            }
            libraries.extend(facts.plugins.iter().cloned());
            needs.push((database, extensions, libraries));
            catalog_bytes += bytes;
        }
        let size = |name: &str| -> u64 {
            let entries = fs::read_dir(self.data_dir().join(name)).into_iter().flatten().flatten();
            entries.filter_map(|entry| Some(entry.metadata().ok()?.len())).sum()
        };
        let status_bytes: u64 =
            ["pg_xact", "pg_multixact/members", "pg_multixact/offsets"].map(size).iter().sum();
        // The new directory, the package and the rehearsal each have a copy.
        let needed = 3 * (catalog_bytes + status_bytes) + SPARE_BYTES;
        let wal_needed = 3 * self.old.control_data()?.wal_segment_bytes;
        for (dir, needed) in [(self.data_dir(), needed), (&self.old.wal_dir(), wal_needed)] {
            let free = sempre_fs_util::free_bytes(dir);
            let free = free.map_err(Error::io("read the free space of", dir))?;
            if free < needed {
                let (free, needed) = (free >> 20, needed >> 20);
                return Err(self.refuse(format!(
                    "the disk of {} has {free} MB free, and {needed} MB are needed",
                    dir.display()
                )));
            }
        }
        self.prepare(facts).await?;
        let new = self.private(&self.new, &self.new_dir(), settings).await?;
        let server = new.start().await?;
        let available = output(new.psql(), "SELECT name FROM pg_available_extensions").await?;
        for (database, extensions, libraries) in needs {
            if let Some(name) =
                extensions.iter().find(|name| !available.lines().any(|l| l == *name))
            {
                return Err(self.refuse(format!(
                    "database {database} uses the extension {name}, which is not installed for PostgreSQL {}",
                    self.new.major
                )));
            }
            for library in libraries {
                let mut psql = new.psql();
                psql.arg("-c").arg(format!("LOAD E{}", crate::server::settings::quote(&library)));
                output(psql, "").await?;
            }
        }
        server.stop().await
    }
}
