//! Sizes the lock table of a private server, on which `pg_dump` locks all tables of a database.
//!
//! The table has `max_locks_per_transaction` entries for each possible process. A higher value of
//! that parameter or of `max_connections` would be written to the WAL, and would stop the replay of
//! standbys with a lower one. The number of autovacuum workers counts too, and is not written.

use crate::{Instance, parameters::ConfigFile};
use std::{collections::BTreeMap, fs, path::Path};

/// The default number of workers.
const WORKERS_MIN: u64 = 3;
/// The server allows 262,143 processes in all.
const WORKERS_MAX: u64 = 100_000;

/// The number of entries this many directories below `dir`.
fn count(dir: &Path, depth: u8) -> u64 {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries.map(|entry| if depth == 0 { 1 } else { count(&entry.path(), depth - 1) }).sum()
}

impl Instance {
    /// The warning for an upgrade to version `major` after which a `max_locks_per_transaction` that
    /// the user has set gives fewer locks. `parameters` are those of the cluster.
    pub fn lock_table_warning(
        &self,
        major: u32,
        parameters: &BTreeMap<String, String>,
    ) -> Option<String> {
        const NAME: &str = "max_locks_per_transaction";
        if self.installation.major >= 19 || major < 19 {
            return None;
        }
        let mut altered = ConfigFile::read([self.auto_conf().as_path()]).unwrap_or_default().values;
        let of_cluster = parameters.iter().rfind(|(name, _)| name.eq_ignore_ascii_case(NAME));
        let value = altered
            .remove(NAME)
            .or_else(|| of_cluster.map(|(_, value)| value.clone()))
            .or_else(|| self.own_parameters().remove(NAME))?;
        Some(format!(
            "{NAME} is set to {value}, which holds half as many locks in PostgreSQL {major}; \
             double it before the upgrade, unless you have done so"
        ))
    }

    /// The parameter and its value that give a server of version `major` one more lock for each
    /// relation file of this data directory.
    pub fn lock_table_setting(&self, major: u32) -> (&'static str, u64) {
        let data = &self.layout.data_dir;
        let files = sempre_fs_util::run_blocking(|| {
            count(&data.join("base"), 1) + count(&data.join("pg_tblspc"), 3)
        });
        let control = self.control_data().ok();
        let locks = control.and_then(|c| c.floors.get("max_locks_per_transaction").copied());
        // From version 19 on, the same value gives half as many locks.
        let locks = locks.unwrap_or(64) / if major >= 19 { 2 } else { 1 };
        let workers = WORKERS_MIN + files / locks.max(1);
        let name = if major >= 18 { "autovacuum_worker_slots" } else { "autovacuum_max_workers" };
        (name, workers.min(WORKERS_MAX))
    }
}
