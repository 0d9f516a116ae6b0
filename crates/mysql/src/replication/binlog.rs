//! Locates a transaction in MariaDB's binary logs.
//!
//! `mariadb-binlog` can start after a GTID, but it then needs the last GTID of every other domain
//! too, and those are not recorded. A file offset works instead, because the files order all
//! domains in one sequence.

use crate::{
    Error, Result,
    gtid::{DOMAIN, STANDBY_IDS},
    replication::events::{Events, Kind},
};
use std::{
    fs::File,
    io::{self, Read, Seek},
    path::PathBuf,
};

/// The result of scanning one log.
#[derive(Default)]
struct Found {
    /// The log has a transaction at or before the given one, or a later primary's transaction.
    is_before: bool,
    /// The offset of the first transaction after that one.
    begins: Option<u64>,
}

/// The logs that hold everything written, in any domain, after the transaction `last` (server id
/// and sequence number) of [`DOMAIN`], and the start offset in the first log. `logs` must be in
/// order.
///
/// Returns `None` if nothing follows `last`, or if a later primary's transaction came last. A
/// server receives those only if it has not diverged from that primary.
pub(crate) fn logs_after(
    logs: Vec<PathBuf>,
    last: (u32, u64),
) -> Result<Option<(Vec<PathBuf>, u64)>> {
    logs_after_known(logs, up_to(last))
}

/// Selects the transactions of [`DOMAIN`] up to `last`, and those of later primaries.
fn up_to(last: (u32, u64)) -> impl Fn(u32, u32, u64) -> bool {
    let later_primaries = last.0.saturating_add(1)..STANDBY_IDS;
    move |domain, id, sequence| {
        domain == DOMAIN && sequence <= last.1 || later_primaries.contains(&id)
    }
}

/// Like [`logs_after`], for the last transaction whose domain, server id and sequence number
/// satisfy `is_known`.
pub(crate) fn logs_after_known(
    mut logs: Vec<PathBuf>,
    is_known: impl Fn(u32, u32, u64) -> bool,
) -> Result<Option<(Vec<PathBuf>, u64)>> {
    let mut begins = None;
    for (index, log) in logs.iter().enumerate().rev() {
        let file = File::open(log).map_err(Error::io("open", log))?;
        let found = scan(file, &is_known).map_err(Error::io("read", log))?;
        begins = found.begins.map(|at| (index, at)).or(begins);
        if found.is_before {
            break;
        }
    }
    Ok(begins.map(|(index, at)| (logs.split_off(index), at)))
}

fn scan(log: impl Read + Seek, is_known: impl Fn(u32, u32, u64) -> bool) -> io::Result<Found> {
    let mut found = Found::default();
    let mut events = Events::new(log)?;
    while let Some(event) = events.read()? {
        let Kind::Begins(begun) = event.kind else { continue };
        if is_known(begun.domain, event.server, begun.number) {
            found = Found { is_before: true, begins: None };
        } else {
            found.begins = found.begins.or(Some(event.at));
        }
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replication::events::samples::{log, numbered};
    use proptest::{collection::vec, prelude::*};
    use sempre_wire::my::binlog::{
        MAGIC,
        kind::{MARIADB_GTID, START_ENCRYPTION},
    };
    use std::fs;

    fn event(kind: u8, domain: u32, number: u64) -> Vec<u8> {
        numbered(kind, domain, number, false)
    }

    #[test]
    fn search_orders_all_domains_by_file_offset() {
        let folder = tempfile::tempdir().unwrap();
        let write = |name: &str, events: &[Vec<u8>]| {
            let path = folder.path().join(name);
            fs::write(&path, log(events)).unwrap();
            path
        };
        let (ours, other) = (|n| event(MARIADB_GTID, DOMAIN, n), |n| event(MARIADB_GTID, 5, n));
        let truncated = ours(9)[..30].to_vec();
        let logs = vec![
            write("1", &[event(15, 0, 0), ours(6), other(90), ours(7), other(91)]),
            write("2", &[event(15, 0, 0), ours(8), event(2, 0, 0), other(92)]),
            write("3", &[event(15, 0, 0), truncated]),
        ];
        let at = |events: usize| (MAGIC.len() + events * ours(0).len()) as u64;
        let found = |last| logs_after(logs.clone(), (3, last)).unwrap();
        assert_eq!(found(5), Some((logs.clone(), at(1))));
        assert_eq!(found(6), Some((logs.clone(), at(2))));
        assert_eq!(found(7), Some((logs.clone(), at(4))));
        assert_eq!(found(8), Some((logs[1..].to_vec(), at(3))));
        assert_eq!(logs_after(vec![write("4", &[other(1), ours(3)])], (3, 3)).unwrap(), None);
        assert!(logs_after(vec![write("5", &[event(START_ENCRYPTION, 0, 0)])], (3, 3)).is_err());
        // The server has since replicated from the primary of generation 3.
        assert_eq!(logs_after(logs.clone(), (2, 6)).unwrap(), None);
    }

    proptest! {
        #[test]
        fn scan_of_any_log_stays_in_bounds(
            events in vec(prop_oneof![
                (prop_oneof![Just(MARIADB_GTID), any::<u8>()], 0..3_u32, 0..9_u64)
                    .prop_map(|(kind, domain, number)| event(kind, domain, number)),
                vec(any::<u8>(), 0..60),
            ], 0..9),
            last: (u32, u64),
        ) {
            let log = log(&events);
            let end = log.len() as u64;
            if let Ok(found) = scan(io::Cursor::new(log), up_to(last)) {
                prop_assert!(found.begins.is_none_or(|at| at < end));
            }
        }
    }
}
