//! Detects active client statements and transactions, for callers that wait until there are none.

use crate::{Result, Session, client::Rows, replication::primary::OF_CLIENTS};
use sempre_model::drain::OpenWork;
use std::{collections::BTreeSet, time::Duration};
use tokio::{
    sync::Mutex,
    time::{Instant, sleep_until},
};

/// InnoDB refreshes its transaction list only if the list was not read for 0.1 s. Faster polling
/// would return the first result forever.
const REFRESH_INTERVAL: Duration = Duration::from_millis(110);

/// When this process last read that list.
static LAST_READ: Mutex<Option<Instant>> = Mutex::const_new(None);

/// Runs a query of InnoDB's transaction list as soon as InnoDB would refresh the list.
async fn query_transactions(session: &mut Session, query: &str) -> Result<Rows> {
    let mut last_read = LAST_READ.lock().await;
    if let Some(at) = last_read.filter(|at| at.elapsed() < REFRESH_INTERVAL) {
        sleep_until(at + REFRESH_INTERVAL).await;
    }
    let rows = session.query(query).await;
    *last_read = Some(Instant::now());
    rows
}

/// Backups, replication consumers and monitors: by the form of a dump's queries, or by an account that
/// may inspect or replicate the server and may not write everywhere.
const EXEMPT: &str = "COALESCE(trx_rows_modified, 0) = 0 AND (\
    COALESCE(p.INFO, '') LIKE 'SELECT /*!40001 SQL_NO_CACHE */%' \
    OR CAST(p.USER AS BINARY) IN (SELECT CAST(User AS BINARY) FROM mysql.user \
      WHERE Insert_priv = 'N' AND 'Y' IN (Process_priv, Repl_slave_priv, Repl_client_priv)))";
/// A statement that may copy a table. It commits transactions of its own, so its text identifies it.
const REBUILDS: &str = "LEFT(p.INFO, 500) REGEXP \
    '(?i)(^|[*]/)[[:space:]]*(ALTER|OPTIMIZE|CREATE +([a-z]+ +)?INDEX)[[:space:]]'";

impl Session {
    /// The clients that are in a transaction, rebuild a table, or are in a statement that began before
    /// this second.
    pub async fn open_work(&mut self) -> Result<Vec<OpenWork>> {
        // A transaction gets its ID at its first write. Until then it shows 0, or an address above 2^48.
        let id = "IF(trx_id BETWEEN 1 AND 281474976710655, CONCAT(' ', trx_id, '.'), '')";
        let query = format!(
            "SELECT p.ID, CONCAT(p.USER, '@', COALESCE(p.DB, ''), ' from ', p.HOST), \
               COALESCE(IF({REBUILDS}, NULL, CONCAT(trx_started, {id})), \
                 CONCAT('', CRC32(p.INFO)), 'statement'), \
               {EXEMPT} \
             FROM (SELECT ID, USER, DB, HOST, COMMAND, TIME, INFO {OF_CLIENTS}) p \
             LEFT JOIN information_schema.INNODB_TRX \
               ON trx_mysql_thread_id = p.ID AND trx_autocommit_non_locking = 0 \
             WHERE trx_id IS NOT NULL OR p.COMMAND IN ('Query', 'Execute', 'Bulk_execute') \
               AND (p.TIME > 0 OR {REBUILDS}) \
             ORDER BY p.ID"
        );
        let rows = query_transactions(self, &query).await?.rows.into_iter();
        let texts = rows.map(|row| row.into_iter().map(Option::unwrap_or_default).collect());
        Ok(texts.filter_map(OpenWork::from_row).collect())
    }
}

/// Polls one server for client activity.
#[derive(Default)]
pub struct Busy {
    /// The connections that had an open transaction at the time `listed`.
    open: BTreeSet<String>,
    listed: Option<Instant>,
    long: Vec<u32>,
}

impl Busy {
    /// Whether a client runs a statement or has an open transaction. The end of a transaction can
    /// take 0.1 s to show.
    pub async fn look(&mut self, session: &mut Session) -> Result<bool> {
        if self.listed.is_none_or(|listed| listed.elapsed() >= REFRESH_INTERVAL) {
            let transactions = "SELECT trx_mysql_thread_id FROM information_schema.INNODB_TRX";
            let found = query_transactions(session, transactions).await?;
            self.open = found.rows.into_iter().filter_map(|mut row| row.pop()?).collect();
            self.listed = Some(Instant::now());
        }
        let clients = format!("SELECT ID, COMMAND <> 'Sleep', TIME > 0 {OF_CLIENTS}");
        let clients = session.query(&clients).await?;
        self.long.clear();
        let mut is_busy = false;
        for [id, runs, is_long] in clients.texts::<3>() {
            is_busy |= runs == "1" || self.open.contains(&id);
            if runs == "1" && is_long == "1" {
                self.long.extend(id.parse::<u32>().ok());
            }
        }
        Ok(is_busy)
    }

    /// The connections whose statement, at the last look, had begun in an earlier second.
    pub fn long_statements(self) -> Vec<u32> {
        self.long
    }
}
