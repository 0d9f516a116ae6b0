//! Background scan for tables that replication cannot keep safe.

use crate::{Instance, Result};
use sempre_fs_util::locked;
use sempre_model::Topology;
use std::{
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

/// The shortest pause between two scans.
const MIN_PAUSE: Duration = Duration::from_secs(5);
/// A scan reads the definition of every table, so the pause is this many times as long as the scan.
const PAUSE_FACTOR: u32 = 200;
/// The longest pause for each table. A scan also takes long when it waits for a lock or for the CPU,
/// and that wait must not postpone the next warning.
const MAX_PAUSE_PER_TABLE: Duration = Duration::from_millis(100);
/// The delay of the first scan after a promotion, so that clients resume first.
const FIRST_AFTER: Duration = Duration::from_secs(3);
/// The number of tables that a warning names.
const NAMED_MAX: usize = 5;

/// The number of user tables.
const COUNT: &str = "SELECT COUNT(*) FROM information_schema.TABLES WHERE TABLE_SCHEMA NOT IN ('mysql', \
     'information_schema', 'performance_schema', 'sys')";
/// User tables of storage engines without transactions.
const OTHER_ENGINES: &str = "SELECT CONCAT(TABLE_SCHEMA, '.', TABLE_NAME) FROM information_schema.TABLES WHERE TABLE_TYPE \
     = 'BASE TABLE' AND TABLE_SCHEMA NOT IN ('mysql', 'information_schema', 'performance_schema', \
     'sys') AND ENGINE <> 'InnoDB' ORDER BY 1 LIMIT 6";
/// The same, and tables without a primary key, which a group needs. MariaDB would join the two lists
/// without an index.
const UNSUPPORTED_IN_GROUP: &str = "SELECT MIN(name) FROM (SELECT CONCAT(TABLE_SCHEMA, '.', TABLE_NAME) AS name, IF(ENGINE = \
     'InnoDB', 1, 2) AS faults FROM information_schema.TABLES WHERE TABLE_TYPE = 'BASE TABLE' AND \
     TABLE_SCHEMA NOT IN ('mysql', 'information_schema', 'performance_schema', 'sys') UNION ALL \
     SELECT CONCAT(TABLE_SCHEMA, '.', TABLE_NAME), -1 FROM information_schema.TABLE_CONSTRAINTS \
     WHERE CONSTRAINT_TYPE = 'PRIMARY KEY') t GROUP BY HEX(name) HAVING SUM(faults) > 0 ORDER BY 1 \
     LIMIT 6";

/// Scans for unsupported tables in a task of its own, because a scan of many tables takes long.
pub struct Tables {
    instance: Instance,
    password: String,
    query: &'static str,
    state: Arc<Mutex<ScanState>>,
}

#[derive(Default)]
struct ScanState {
    last: Scan,
    /// The time of the next scan. `None` until the first request.
    next: Option<Instant>,
    running: bool,
}

/// The result of a scan.
#[derive(Default)]
struct Scan {
    unsupported: Vec<String>,
    tables: u32,
}

impl Tables {
    pub fn new(instance: &Instance, password: &str, topology: Topology) -> Self {
        let (instance, password) = (instance.clone(), password.to_owned());
        let query = match topology {
            Topology::Standbys | Topology::ReplicaSet | Topology::Ndb => OTHER_ENGINES,
            Topology::Group => UNSUPPORTED_IN_GROUP,
        };
        Self { instance, password, query, state: Arc::default() }
    }

    /// The tables that the last scan found. Starts another scan if one is due.
    pub fn unsupported(&self) -> Vec<String> {
        let mut state = locked(&self.state);
        let now = Instant::now();
        if !state.running && now >= *state.next.get_or_insert(now + FIRST_AFTER) {
            state.running = true;
            tokio::spawn(self.refresh());
        }
        state.last.unsupported.clone()
    }

    fn refresh(&self) -> impl Future<Output = ()> + use<> {
        let (instance, password) = (self.instance.clone(), self.password.clone());
        let (query, state) = (self.query, self.state.clone());
        async move {
            let began = Instant::now();
            let result = scan(&instance, &password, query).await;
            let ended = Instant::now();
            let mut state = locked(&state);
            match result {
                Ok(scan) => state.last = scan,
                Err(error) => tracing::debug!(%error, "could not scan for unsupported tables"),
            }
            state.running = false;
            state.next = Some(ended + pause(ended - began, state.last.tables));
        }
    }
}

fn pause(scan_time: Duration, tables: u32) -> Duration {
    (scan_time * PAUSE_FACTOR).min(MAX_PAUSE_PER_TABLE * tables).max(MIN_PAUSE)
}

async fn scan(instance: &Instance, password: &str, query: &str) -> Result<Scan> {
    let mut session = instance.session(password).await?;
    let tables = session.query(COUNT).await?.value().parse().unwrap_or_default();
    let rows = session.query(query).await?.rows;
    session.close().await;
    let mut unsupported: Vec<String> = rows.into_iter().flatten().flatten().collect();
    if unsupported.len() > NAMED_MAX {
        unsupported.truncate(NAMED_MAX);
        unsupported.push("and others".into());
    }
    Ok(Scan { unsupported, tables })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delayed_scan_of_few_tables_does_not_postpone_the_next_scan() {
        assert_eq!(pause(Duration::from_secs(10), 2), MIN_PAUSE);
    }

    #[test]
    fn scans_of_many_tables_take_a_bounded_share_of_the_time() {
        assert_eq!(pause(Duration::from_secs(2), 10_000), Duration::from_secs(400));
    }
}
