//! Searches the archived binary log for destructive transactions.

mod definition;
mod input;
mod rows;
mod spread;
mod statement;
mod transaction;

pub(crate) use definition::Definition;
pub(crate) use spread::spread;
pub(crate) use transaction::{STATEMENT_MAX, definition_in};

use super::STAGING_PREFIX;
use bytes::{Buf, Bytes};
use sempre_backup::Repository;
use sempre_backup_jobs::{
    Error, Result,
    undo::{Destructive, Search, SearchResult},
};
use sempre_backup_log::{Commit, Piece, Scan, Scanned};
use sempre_model::backup::TargetPoint;
use std::{
    collections::{BTreeMap, VecDeque},
    io::{self, BufRead, Read},
};
use tokio::sync::mpsc;
use transaction::{Target, Transaction};

/// The pieces that wait for the parser. Each has at most 64 KiB.
const QUEUE_LENGTH: usize = 64;
/// Only this many of the newest operations are kept.
const FOUND_MAX: usize = 100_000;
/// Further notes are only counted.
const NOTES_MAX: usize = 50;

/// See [`BackupEngine::find_destructive`](sempre_backup_jobs::BackupEngine::find_destructive).
pub(crate) async fn find_destructive(
    repository: &Repository,
    search: &Search,
) -> Result<SearchResult> {
    let mut scan = Scan::since(repository, search.since_unix_ms).await?;
    let (sender, pieces) = mpsc::channel(QUEUE_LENGTH);
    let search = search.clone();
    let parser = tokio::task::spawn_blocking(move || parse(pieces, &search));
    while let Some(scanned) = scan.next().await? {
        if sender.send(scanned).await.is_err() {
            break;
        }
    }
    drop(sender);
    parser.await.map_err(Error::engine)
}

fn parse(pieces: mpsc::Receiver<Scanned>, search: &Search) -> SearchResult {
    let mut body = Body::new(pieces);
    let mut findings = Findings::default();
    loop {
        let mut transaction = Transaction::default();
        let read = transaction.read(&mut body);
        match body.finish() {
            (End::Log, _) => return findings.finish(),
            // A gap is never omitted: it matters more than a remark, and gaps are few.
            (End::Gap(why), _) => {
                findings.notes.push(format!("a part of the log is missing: {why}"))
            }
            (End::Commit(commit), _) if Some(commit.unix_ms) < search.since_unix_ms => {}
            (End::Commit(commit), bytes) => {
                if let Err(why) = read {
                    let id = &commit.id;
                    findings.note(format!("transaction {id} was not read completely: {why}"));
                }
                findings.add(transaction, &commit, bytes, search);
            }
        }
    }
}

#[derive(Default)]
struct Findings {
    found: VecDeque<Destructive>,
    /// The GTID of each prepared XA transaction, by its identifier.
    prepared: BTreeMap<String, String>,
    omitted: u64,
    notes: Vec<String>,
    omitted_notes: u64,
}

impl Findings {
    fn add(&mut self, transaction: Transaction, commit: &Commit, bytes: u64, search: &Search) {
        if let Some((verb, id)) = transaction.xa {
            self.follow_xa(&verb, id, commit);
        }
        if let Some(collation) = transaction.undecoded {
            self.note(format!(
                "transaction {} has a name in an unsupported character set (collation ID {collation}). \
                 The name is shown incompletely, and no filter matches it",
                commit.id
            ));
        }
        for (target, change) in transaction.changes {
            if !is_wanted(&target, search) || change.rows.is_some_and(|n| n < search.min_rows) {
                continue;
            }
            if let Some(remark) = change.remark {
                self.note(format!("transaction {} {remark}", commit.id));
            }
            if self.found.len() == FOUND_MAX {
                self.found.pop_front();
                self.omitted += 1;
            }
            let (operation, database, table) = target;
            let (unix_ms, rows) = (commit.unix_ms, change.rows);
            let before = TargetPoint::BeforeGtid(commit.id.clone());
            let found = Destructive { unix_ms, operation, database, table, rows, bytes, before };
            self.found.push_back(found);
        }
    }

    /// The log has the rows of an XA transaction at its prepare, and its outcome later.
    fn follow_xa(&mut self, verb: &str, id: String, commit: &Commit) {
        match (verb, self.prepared.remove(&id).map(TargetPoint::BeforeGtid)) {
            ("END", _) => drop(self.prepared.insert(id, commit.id.clone())),
            ("ROLLBACK", Some(before)) => self.found.retain(|found| found.before != before),
            ("COMMIT", None) => self.note(format!(
                "transaction {} commits an XA transaction that was prepared before the searched period",
                commit.id
            )),
            _ => {}
        }
    }

    fn note(&mut self, note: String) {
        match self.notes.len() < NOTES_MAX {
            true => self.notes.push(note),
            false => self.omitted_notes += 1,
        }
    }

    fn finish(mut self) -> SearchResult {
        for gtid in std::mem::take(&mut self.prepared).into_values() {
            let before = TargetPoint::BeforeGtid(gtid.clone());
            if self.found.iter().any(|found| found.before == before) {
                self.note(format!("transaction {gtid} is prepared, and has not committed"));
            }
        }
        for (count, what) in [(self.omitted, "older operations"), (self.omitted_notes, "notes")] {
            if count > 0 {
                self.notes.push(format!("{count} more {what} are not shown; narrow the search"));
            }
        }
        SearchResult { found: self.found.into(), notes: self.notes }
    }
}

/// A dropped database matches every table. Case is ignored, because a server can ignore it.
fn is_wanted((_, database, table): &Target, search: &Search) -> bool {
    let matches = |wanted: &Option<String>, name: &str| {
        wanted.as_ref().is_none_or(|wanted| wanted.to_lowercase() == name.to_lowercase())
    };
    let name = table.as_deref().unwrap_or(database);
    let is_own = name.starts_with(STAGING_PREFIX)
        || database == "mysql" && (name == "innodb_table_stats" || name.starts_with("sempre_"));
    !is_own
        && matches(&search.database, database)
        && table.as_ref().is_none_or(|table| matches(&search.table, table))
}

/// What follows a body.
enum End {
    Commit(Commit),
    Gap(String),
    Log,
}

/// The body of the current transaction, as a stream. It blocks.
struct Body {
    pieces: mpsc::Receiver<Scanned>,
    data: Bytes,
    bytes: u64,
    end: Option<End>,
}

impl Body {
    fn new(pieces: mpsc::Receiver<Scanned>) -> Self {
        Self { pieces, data: Bytes::new(), bytes: 0, end: None }
    }

    fn receive(&mut self) {
        match self.pieces.blocking_recv() {
            Some(Scanned::Piece(Piece::Data(data))) => {
                self.bytes += data.len() as u64;
                self.data = data;
            }
            Some(Scanned::Piece(Piece::Commit(commit))) => self.end = Some(End::Commit(commit)),
            Some(Scanned::Gap(why)) => self.end = Some(End::Gap(why)),
            None => self.end = Some(End::Log),
        }
    }

    /// Skips to the next body. Returns the end and the size of this one.
    fn finish(&mut self) -> (End, u64) {
        loop {
            self.data.clear();
            match self.end.take() {
                Some(end) => return (end, std::mem::take(&mut self.bytes)),
                None => self.receive(),
            }
        }
    }
}

impl BufRead for Body {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        while self.data.is_empty() && self.end.is_none() {
            self.receive();
        }
        Ok(&self.data)
    }

    fn consume(&mut self, length: usize) {
        self.data.advance(length);
    }
}

impl Read for Body {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.fill_buf()?.read(buffer)?;
        self.consume(length);
        Ok(length)
    }
}
