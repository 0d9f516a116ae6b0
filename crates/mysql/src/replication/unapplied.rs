//! Copies the unapplied transactions of the relay logs into one log.
//!
//! `mariadb-binlog` can read relay logs and start after a GTID. However, it loses rows of a
//! statement that continues in the next log, and it stops early at a GTID list that is ahead of the
//! start position. Releases also differ in how they find that position: those that match the server
//! id find nothing after a change of primary. The tool is therefore given a log with only the
//! missing transactions.

use crate::{
    Error, Result,
    replication::events::{Events, Kind, Transaction},
};
use sempre_wire::my::binlog::MAGIC;
use std::{
    collections::BTreeMap,
    fs::File,
    io::{self, BufWriter, Seek, SeekFrom, Write},
    path::{Path, PathBuf},
};

/// The result of one copy.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Chunk {
    /// The last sequence number in each domain after the copy is applied.
    pub(crate) last: BTreeMap<u32, u64>,
    /// The number of logs that are fully processed.
    pub(crate) done: usize,
}

/// Copies the complete transactions after `applied`, the last sequence number in each domain, in
/// order. Transactions that start after `enough` bytes are left for the next call.
pub(crate) fn copy(
    logs: &[PathBuf],
    applied: BTreeMap<u32, u64>,
    to: &Path,
    enough: u64,
) -> Result<Chunk> {
    let mut search = Search { last: applied, here: BTreeMap::new(), begun: None };
    let mut copy = Log::new(to).map_err(Error::io("write", to))?;
    let mut format = None;
    for (done, log) in logs.iter().enumerate() {
        let unread =
            |e: io::Error| Error::NotApplied(format!("{} cannot be read: {e}", log.display()));
        let mut events = File::open(log).and_then(Events::new).map_err(unread)?;
        search.here.clear();
        while let Some(event) = events.read().map_err(unread)? {
            if event.kind == Kind::Format {
                format = Some(events.whole(&event).map_err(unread)?);
            }
            // An errant transaction of an upstream standby has the number of a later real one.
            if matches!(event.kind, Kind::Begins(_)) && event.server >= crate::gtid::STANDBY_IDS {
                search.begun = None;
                continue;
            }
            if !search.is_missing(event.kind)? {
                continue;
            }
            if matches!(event.kind, Kind::Begins(_)) {
                if copy.whole >= enough {
                    copy.finish().map_err(Error::io("write", to))?;
                    return Ok(Chunk { last: search.last, done });
                }
                copy.begin(format.take()).map_err(Error::io("write", to))?;
            }
            let bytes = events.whole(&event).map_err(unread)?;
            copy.add(&bytes, search.begun.is_none()).map_err(Error::io("write", to))?;
        }
    }
    copy.finish().map_err(Error::io("write", to))?;
    Ok(Chunk { last: search.last, done: logs.len() })
}

/// Selects the missing transactions.
struct Search {
    /// The last sequence number in each domain that was applied or selected.
    last: BTreeMap<u32, u64>,
    /// The last sequence number in each domain in the current log.
    here: BTreeMap<u32, u64>,
    /// A missing transaction whose end has not been read. The end may be in the next log.
    begun: Option<Transaction>,
}

impl Search {
    /// Whether the next event belongs to a missing transaction.
    fn is_missing(&mut self, kind: Kind) -> Result<bool> {
        let begun = match kind {
            Kind::Format | Kind::OfLog => return Ok(false),
            Kind::Incident => {
                let why =
                    "the primary logged an incident event, so its binary log is incomplete".into();
                return Err(Error::NotApplied(why));
            }
            Kind::Begins(begun) => return self.begin(begun),
            Kind::Statement | Kind::Part | Kind::Ends => self.begun,
        };
        let Some(begun) = begun else { return Ok(false) };
        let is_end = match kind {
            Kind::Statement => begun.is_standalone,
            kind => kind == Kind::Ends,
        };
        if is_end {
            self.last.insert(begun.domain, begun.number);
            self.begun = None;
        }
        Ok(true)
    }

    fn begin(&mut self, begun: Transaction) -> Result<bool> {
        let last = self.last.get(&begun.domain).copied();
        let before = self.here.insert(begun.domain, begun.number);
        self.begun = Some(begun).filter(|begun| last.is_none_or(|last| begun.number > last));
        match last {
            // A gap means that a log is missing, or that the server lost applied transactions. A
            // gap within one log is harmless: the primary skipped those numbers, as it does when a
            // client sets `gtid_seq_no`.
            Some(last)
                if self.begun.is_some() && begun.number - last > 1 && before != Some(last) =>
            {
                Err(Error::NotApplied(format!(
                    "domain {} is applied up to {last}, but the relay logs continue with {}",
                    begun.domain, begun.number
                )))
            }
            _ => Ok(self.begun.is_some()),
        }
    }
}

/// The output log.
struct Log {
    file: BufWriter<File>,
    length: u64,
    /// The length without the unfinished transaction.
    whole: u64,
}

impl Log {
    fn new(path: &Path) -> io::Result<Self> {
        let mut log = Self { file: BufWriter::new(File::create(path)?), length: 0, whole: 0 };
        log.add(&MAGIC, true)?;
        Ok(log)
    }

    /// Starts a transaction, preceded by the format event if that changed. Discards an unfinished
    /// previous transaction.
    fn begin(&mut self, format: Option<Vec<u8>>) -> io::Result<()> {
        if self.length > self.whole {
            self.file.seek(SeekFrom::Start(self.whole))?;
            self.length = self.whole;
        }
        format.map_or(Ok(()), |format| self.add(&format, true))
    }

    fn add(&mut self, bytes: &[u8], is_whole: bool) -> io::Result<()> {
        self.file.write_all(bytes)?;
        self.length += bytes.len() as u64;
        if is_whole {
            self.whole = self.length;
        }
        Ok(())
    }

    fn finish(mut self) -> io::Result<()> {
        self.file.flush()?;
        self.file.get_ref().set_len(self.whole)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replication::events::samples::{event, log, numbered};
    use proptest::{collection::vec, prelude::*};
    use sempre_wire::my::binlog::kind::{FORMAT, MARIADB_GTID, START_ENCRYPTION};
    use std::fs;

    const MUCH: u64 = 1 << 20;
    const ROWS: u8 = 23;

    fn begins(domain: u32, number: u64) -> Vec<u8> {
        numbered(MARIADB_GTID, domain, number, false)
    }

    fn statement(text: &[u8]) -> Vec<u8> {
        event(2, &[&b"some context, t\0"[..], text].concat())
    }

    fn committed() -> Vec<u8> {
        event(16, &[0; 8])
    }

    /// Copies from these logs and returns the output.
    fn copied(
        logs: &[Vec<Vec<u8>>],
        applied: &[(u32, u64)],
        enough: u64,
    ) -> Result<(Chunk, Vec<u8>)> {
        let folder = tempfile::tempdir().unwrap();
        let write = |(index, events): (usize, &Vec<Vec<u8>>)| {
            let path = folder.path().join(index.to_string());
            fs::write(&path, log(events)).unwrap();
            path
        };
        let logs: Vec<PathBuf> = logs.iter().enumerate().map(write).collect();
        let to = folder.path().join("copy");
        let chunk = copy(&logs, applied.iter().copied().collect(), &to, enough)?;
        Ok((chunk, fs::read(to).unwrap()))
    }

    #[test]
    fn complete_unapplied_transactions_are_copied_per_domain() {
        let (format, rows) = (|n| event(FORMAT, &[n; 9]), |n| event(ROWS, &[n; 40]));
        let list = event(163, &[0; 20]);
        let alone = numbered(MARIADB_GTID, 0, 8, true);
        let with_checksum = statement(b"COMMIT\x01\x02\x03\x04");
        let logs = [
            // The rest of an applied transaction.
            vec![format(1), format(2), rows(1), committed(), begins(0, 6), rows(2), committed()],
            // A transaction that continues in the next log; another domain is ahead.
            vec![format(3), begins(0, 7), rows(3)],
            vec![format(4), list, rows(4), statement(b"COMMIT"), begins(5, 90), committed()],
            vec![format(5), alone.clone(), statement(b"CREATE"), begins(5, 91), rows(5)],
            // The truncated transaction is received again.
            vec![format(6), begins(5, 91), with_checksum.clone(), begins(0, 9), rows(6)],
        ];
        let missing = [
            vec![format(3), begins(0, 7), rows(3), rows(4), statement(b"COMMIT")],
            vec![format(5), alone, statement(b"CREATE")],
            vec![format(6), begins(5, 91), with_checksum],
        ];
        let applied = [(0, 6), (5, 90)];
        let (chunk, bytes) = copied(&logs, &applied, MUCH).unwrap();
        assert_eq!(chunk, Chunk { last: [(0, 8), (5, 91)].into(), done: 5 });
        assert_eq!(bytes, log(&missing.concat()));

        // The same in chunks.
        let (chunk, bytes) = copied(&logs, &applied, 100).unwrap();
        assert_eq!(chunk, Chunk { last: [(0, 7), (5, 90)].into(), done: 3 });
        assert_eq!(bytes, log(&missing[0]));
        let (chunk, bytes) = copied(&logs[3..], &[(0, 7), (5, 90)], MUCH).unwrap();
        assert_eq!(chunk, Chunk { last: [(0, 8), (5, 91)].into(), done: 2 });
        assert_eq!(bytes, log(&missing[1..].concat()));
    }

    #[test]
    fn gaps_encryption_and_incidents_are_errors() {
        let whole = |number| vec![begins(0, number), committed()];
        let found = |logs: &[Vec<Vec<u8>>]| copied(logs, &[(0, 6)], MUCH).map(|(chunk, _)| chunk);
        assert!(found(&[whole(5), whole(6), whole(7)]).is_ok());
        assert!(
            found(&[[whole(6), whole(8), whole(20)].concat()]).is_ok(),
            "the primary skipped 7"
        );
        assert!(found(&[[whole(5), whole(8)].concat()]).is_err());
        let gap = found(&[whole(6), whole(8)]).unwrap_err();
        assert!(gap.to_string().contains("up to 6, but the relay logs continue with 8"), "{gap}");
        let encrypted = found(&[whole(7), vec![event(START_ENCRYPTION, &[0; 17])]]).unwrap_err();
        assert!(encrypted.to_string().contains("encrypted"), "{encrypted}");
        assert!(found(&[whole(7), vec![event(26, &[0; 2])]]).is_err());
    }

    proptest! {
        #[test]
        fn copy_of_any_log_contains_the_reported_transactions(
            events in vec(prop_oneof![
                (0..2_u32, 0..5_u64).prop_map(|(domain, number)| begins(domain, number)),
                Just(committed()),
                (any::<u8>(), vec(any::<u8>(), 0..30)).prop_map(|(kind, body)| event(kind, &body)),
                vec(any::<u8>(), 0..60),
            ], 0..20),
        ) {
            if let Ok((chunk, bytes)) = copied(&[events], &[], MUCH) {
                let copy = vec![bytes[MAGIC.len()..].to_vec()];
                prop_assert_eq!(copied(&[copy], &[], MUCH).unwrap().0, chunk);
            }
        }
    }
}
