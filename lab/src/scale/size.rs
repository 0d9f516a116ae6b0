//! The size of a run, and the disk space and time that it may need.

use crate::engine::Engine;
use std::{fmt, time::Duration};

/// The connections of writers, probes and sempre itself.
const SPARE_CONNECTIONS: u64 = 100;
/// The space for the logs of three members, however small the data are.
const LOGS_MIN_MB: u64 = 1_000;
/// The space for those logs once each has reached its server's default limit.
const LOGS_MAX_MB: u64 = 6_000;

/// The dimensions of a database and its application.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Size {
    /// The bulk data.
    pub megabytes: u64,
    /// The number of small tables or collections.
    pub tables: u64,
    /// The number of open client connections.
    pub connections: u64,
}

impl Size {
    /// The default size for an engine.
    pub fn full(engine: Engine) -> Self {
        match engine {
            Engine::Postgresql | Engine::Mariadb => {
                Self { megabytes: 10_240, tables: 20_000, connections: 1_000 }
            }
            Engine::Mysql | Engine::Mongodb | Engine::Ndb => {
                Self { megabytes: 2_048, tables: 2_000, connections: 200 }
            }
        }
    }

    /// A tenth in each dimension.
    pub fn tenth(self) -> Self {
        Self {
            megabytes: self.megabytes.div_ceil(10),
            tables: self.tables.div_ceil(10),
            connections: self.connections.div_ceil(10),
        }
    }

    /// The servers' limit of connections.
    pub fn max_connections(self) -> u64 {
        self.connections + SPARE_CONNECTIONS
    }

    /// The free space that a run needs: three members and their logs, a clone that replaces one of
    /// them, and the repository.
    pub fn disk_mb(self, engine: Engine) -> u64 {
        let table_kb = if engine == Engine::Postgresql { 32 } else { 128 };
        let copy_mb = self.megabytes * 11 / 10 + self.tables * table_kb / 1_024;
        copy_mb * 4 + self.megabytes / 2 + (copy_mb * 3).clamp(LOGS_MIN_MB, LOGS_MAX_MB)
    }

    /// A time that only an operation that hangs exceeds.
    pub fn deadline(self) -> Duration {
        Duration::from_secs(300 + self.megabytes / 5 + self.tables / 20)
    }
}

impl fmt::Display for Size {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} MB, {} tables, {} connections", self.megabytes, self.tables, self.connections)
    }
}
