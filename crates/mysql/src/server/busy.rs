//! Detects active client statements and transactions, for callers that wait until there are none.

use crate::{Result, Session, replication::primary::OF_CLIENTS};
use std::{collections::BTreeSet, time::Duration};
use tokio::time::Instant;

/// InnoDB refreshes its transaction list only if the list was not read for 0.1 s. Faster polling
/// would return the first result forever.
const REFRESH_INTERVAL: Duration = Duration::from_millis(110);

/// Polls one server for client activity.
#[derive(Default)]
pub struct Busy {
    /// The connections that had an open transaction at the time `listed`.
    open: BTreeSet<String>,
    listed: Option<Instant>,
}

impl Busy {
    /// Whether a client runs a statement or has an open transaction. The end of a transaction can
    /// take 0.1 s to show.
    pub async fn look(&mut self, session: &mut Session) -> Result<bool> {
        if self.listed.is_none_or(|listed| listed.elapsed() >= REFRESH_INTERVAL) {
            let transactions = "SELECT trx_mysql_thread_id FROM information_schema.INNODB_TRX";
            let found = session.query(transactions).await?;
            self.open = found.rows.into_iter().filter_map(|mut row| row.pop()?).collect();
            self.listed = Some(Instant::now());
        }
        let clients = session.query(&format!("SELECT ID, COMMAND <> 'Sleep' {OF_CLIENTS}")).await?;
        Ok(clients.rows.iter().any(|client| match client.as_slice() {
            [Some(id), runs] => runs.as_deref() == Some("1") || self.open.contains(id),
            _ => false,
        }))
    }
}
