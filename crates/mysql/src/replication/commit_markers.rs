//! Determines the outcome of a transaction whose COMMIT was not answered.
//!
//! The COMMIT assigns the GTID, so the GTID is not known in advance. However, any client can set a
//! savepoint, and its name is written with the transaction to the binary logs of the primary and
//! the standbys. The router sets a uniquely named savepoint before a COMMIT ([`trace`]). The
//! current primary can then look for this commit marker ([`CommitMarkers::has`]).

use crate::{Flavour, Instance, Result, Session, quoted};
use sempre_wire::my::trace;
use std::{
    collections::{HashSet, VecDeque},
    time::{Duration, Instant},
};
use tokio::sync::Mutex;

/// The number of remembered log positions, one per second. Older commits cannot be looked up.
const ENDS_MAX: usize = 600;
/// The maximum transit time of a request, which is added to the age that it states.
const MAX_TRANSIT: Duration = Duration::from_secs(2);
/// A scan is not reused for a commit that is this much newer than the start of the scan.
const KEPT_FOR: Duration = Duration::from_secs(60);
/// The number of events per query. MariaDB commits nothing while it reads them.
const EVENTS: usize = 500;
/// The first file of a new binary log.
const FIRST_FILE: &str = "binlog.000001";
/// The position of the first event of a file, which follows the magic number.
const FIRST_EVENT: u64 = 4;

/// A position in the binary log.
#[derive(Clone, Debug, PartialEq, Eq)]
struct LogPosition {
    file: String,
    position: u64,
}

/// Looks up commit markers in one server's binary log.
#[derive(Default)]
pub struct CommitMarkers {
    known: Mutex<State>,
    noting: Mutex<()>,
}

#[derive(Default)]
struct State {
    /// When the server was started.
    began: Option<Instant>,
    /// Samples of the end of the log with their times, newest last.
    ends: VecDeque<(Instant, LogPosition)>,
    read: Option<Scan>,
}

/// The scanned part of the log.
struct Scan {
    /// The scan covers everything written between these times.
    since: Instant,
    until: Instant,
    next: LogPosition,
    found: HashSet<u128>,
}

impl CommitMarkers {
    /// Records that the server is about to start. Recovery may roll back uncommitted transactions.
    pub async fn begin(&self) {
        let mut known = self.known.lock().await;
        (known.began, known.read) = (Some(Instant::now()), None);
    }

    /// Discards all state, because the data and the binary log were replaced. The new log has every
    /// transaction that is sent from now on, even if the server has yet to start.
    pub async fn replaced(&self) {
        let start = LogPosition { file: FIRST_FILE.into(), position: FIRST_EVENT };
        *self.known.lock().await =
            State { ends: [(Instant::now(), start)].into(), ..State::default() };
    }

    /// Samples the end of the log. Call this once per second; concurrent calls do nothing.
    pub async fn note_end(&self, session: &mut Session) -> Result<()> {
        // The server may answer slowly, and these queries must not pile up.
        let Ok(_alone) = self.noting.try_lock() else { return Ok(()) };
        let end = session.query(match session.flavour() {
            Flavour::Mariadb => "SHOW MASTER STATUS",
            Flavour::Mysql => "SHOW BINARY LOG STATUS",
        });
        let end = end.await?;
        // Anything sent from now on is logged after that position, however long the query took.
        let now = Instant::now();
        if let Ok(position) = end.get("Position").parse() {
            let mut known = self.known.lock().await;
            if known.ends.len() >= ENDS_MAX {
                known.ends.pop_front();
            }
            known.ends.push_back((now, LogPosition { file: end.get("File").to_owned(), position }));
        }
        Ok(())
    }

    /// Whether this server has the transaction with this marker, sent `age` ago. `None` if unknown.
    ///
    /// `same` means that the transaction was sent to this server. Unless the server has restarted
    /// since, it may still be executing the transaction, and only a completed commit is conclusive.
    pub async fn has(
        &self,
        (instance, password): (&Instance, &str),
        trace: u128,
        age: Duration,
        same: bool,
    ) -> Result<Option<bool>> {
        // `age` refers to this moment, however long the wait for other callers takes.
        let asked = Instant::now();
        let Some(sent) = asked.checked_sub(age + MAX_TRANSIT) else { return Ok(None) };
        let mut known = self.known.lock().await;
        let may_be_running =
            same && known.began.is_none_or(|began| asked.duration_since(began) >= age);
        let Some(mut scan) = known.take_scan(sent) else {
            tracing::warn!("the outcome of a COMMIT is unknown: no log position precedes it");
            return Ok(None);
        };
        // All sessions of a lost primary ask at once. One scan serves all who waited for it.
        if scan.until < asked {
            let until = Instant::now();
            scan.advance(&mut instance.session(password).await?).await?;
            scan.until = until;
        }
        let has = scan.found.contains(&trace);
        known.read = Some(scan);
        drop(known);
        if !may_be_running {
            return Ok(Some(has));
        }
        Ok((has && instance.session(password).await?.has_committed_all().await?).then_some(true))
    }
}

impl State {
    /// A scan that begins before `sent`: the previous one if possible, or else a new one.
    fn take_scan(&mut self, sent: Instant) -> Option<Scan> {
        let is_reusable =
            |scan: &Scan| scan.since <= sent && sent.duration_since(scan.since) < KEPT_FOR;
        self.read.take().filter(is_reusable).or_else(|| {
            let (since, next) = self.ends.iter().rev().find(|(at, _)| *at <= sent)?;
            Some(Scan { since: *since, until: *since, next: next.clone(), found: HashSet::new() })
        })
    }
}

impl Scan {
    /// Scans to the current end of the log.
    async fn advance(&mut self, session: &mut Session) -> Result<()> {
        let files = session.query("SHOW BINARY LOGS").await?.rows;
        let name_and_size = |row: Vec<Option<String>>| {
            let mut values = row.into_iter();
            Some((values.next()??, values.next()??.parse::<u64>().ok()?))
        };
        let files: Vec<_> = files.into_iter().filter_map(name_and_size).collect();
        loop {
            let at = files.iter().position(|(file, _)| *file == self.next.file);
            let following = at.and_then(|at| files.get(at + 1));
            // Crash recovery may have truncated a file after its end was sampled.
            let is_read = following.and(at).is_some_and(|at| self.next.position >= files[at].1);
            if !is_read {
                self.read_file(session).await?;
            }
            let Some((file, _)) = following else { return Ok(()) };
            self.next = LogPosition { file: file.clone(), position: FIRST_EVENT };
        }
    }

    async fn read_file(&mut self, session: &mut Session) -> Result<()> {
        let mut limit = EVENTS;
        loop {
            let LogPosition { file, position } = &self.next;
            let events =
                format!("SHOW BINLOG EVENTS IN {} FROM {position} LIMIT {limit}", quoted(file));
            let events = session.query(&events).await?.rows;
            let mut ends = Vec::new();
            for event in &events {
                let column =
                    |at: usize| event.get(at).and_then(Option::as_deref).unwrap_or_default();
                ends.push(column(4).parse().unwrap_or(*position));
                self.found.extend(trace::in_log(column(5)));
            }
            let Some(last) = ends.last().copied() else { return Ok(()) };
            if events.len() < limit {
                self.next.position = last;
                return Ok(());
            }
            // The events of a compressed MySQL transaction share one end position, so a partly read
            // transaction is read again.
            match ends.into_iter().rev().find(|end| *end < last) {
                Some(end) => self.next.position = end,
                None => limit *= 2,
            }
        }
    }
}
