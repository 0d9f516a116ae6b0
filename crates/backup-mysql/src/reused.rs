//! Recognizes a GTID that a server has used again after its data went backwards.
//!
//! Members log the same transaction with different bytes, but with the time of its origin. A
//! transaction that began after the archived one had committed is therefore another one.

use crate::{
    dump::{Dump, Item, Transaction},
    state::State,
};
use sempre_backup_jobs::{Error, Result, unix_ms};
use sempre_backup_log::Commit;
use sempre_mysql::Session;
use sempre_wire::my::binlog::Gtid;
use std::time::Duration;
use tokio::time::Instant;

/// The time for which a server that searches a transaction may stay at one position.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(120);

/// The first transaction of a dump, if it is the wanted one.
pub(crate) async fn first(dump: Option<Dump>, wanted: &Gtid) -> Result<Option<Transaction>> {
    let Some(mut dump) = dump else { return Ok(None) };
    let (mut position, mut since) = (Vec::new(), Instant::now());
    loop {
        match dump.next(Instant::now() + Duration::from_secs(1)).await? {
            Some(Item::End(read)) => return Ok((read.begin.gtid == *wanted).then_some(read)),
            // MySQL also sends heartbeats for the transactions that it skips. It refuses the dump
            // if it has purged the wanted one.
            Some(Item::Heartbeat) if matches!(wanted, Gtid::Mariadb(..)) => return Ok(None),
            Some(Item::Heartbeat) if dump.heartbeat != position => {
                (position, since) = (dump.heartbeat.clone(), Instant::now());
            }
            Some(Item::Heartbeat) if since.elapsed() >= SEARCH_TIMEOUT => {
                return Err(Error::Refused(format!(
                    "the primary does not send its transaction {wanted}"
                )));
            }
            Some(Item::Heartbeat | Item::Data(_)) | None => {}
        }
    }
}

/// The server's transaction with the GTID of `commit`. `None` if its binary log does not have it.
pub(crate) async fn logged(session: Session, commit: &Commit) -> Result<Option<Transaction>> {
    let gtid = match commit.id.rsplit_once(':') {
        Some((server, number)) => number.parse().ok().map(|n| Gtid::Mysql(server.into(), n)),
        None => State::parse(&commit.id)?.last().pop(),
    };
    let Some(gtid) = gtid else { return Ok(None) };
    let before = State::parse(&commit.state)?.before(&gtid);
    first(Dump::start(session, &before, None, false).await?, &gtid).await
}

/// Whether `logged` is later than `archived`. A time in the future was set by a client.
pub(crate) fn is_later(logged: &Transaction, archived: &Commit) -> bool {
    let began = logged.begin.unix_us.map_or(u64::from(logged.began) * 1000, |at| at / 1000);
    !archived.id.is_empty()
        && began > archived.unix_ms
        && began <= unix_ms() + crate::source::FUTURE_MS
}
