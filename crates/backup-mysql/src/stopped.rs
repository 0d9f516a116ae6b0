//! Reads the transactions of a stopped server from its binary logs.

use crate::state::State;
use sempre_backup_jobs::{Error, Result};
use sempre_mysql::{Events, Flavour, History, Instance};
use sempre_wire::my::binlog::{self, Begin, Gtid, kind};
use std::{
    fs::File,
    io::{self, Read, Seek},
    path::PathBuf,
};

/// The history of a stopped server, including a last transaction that is incomplete. Transactions
/// that it wrote outside sempre are left out. It blocks.
pub fn stopped_history(instance: &Instance) -> Result<History> {
    let clean_end = || instance.clean_end().filter(|_| instance.flavour() == Flavour::Mariadb);
    let unknown = || Error::Refused("the state of the binary log is not recorded yet".into());
    let Some(logs) = instance.recorded_logs() else { return clean_end().ok_or_else(unknown) };
    if !logs.may_hide_start && !has_transactions(&logs.outside)? {
        if let Some(history) = clean_end() {
            return Ok(history);
        }
        if !logs.is_complete {
            return Err(unknown());
        }
    }
    let mut state = State::parse(&logs.history)?;
    read(&logs.own, |gtid| {
        gtid.filter(|gtid| !state.has(gtid)).iter().for_each(|new| state.insert(new))
    })?;
    state.to_string().parse().map_err(Error::engine)
}

/// Whether these binary logs have any transaction. It blocks.
pub fn has_transactions(logs: &[PathBuf]) -> Result<bool> {
    let mut has = false;
    read(logs, |_| has = true)?;
    Ok(has)
}

/// Visits each transaction, with its GTID if it has one.
fn read(logs: &[PathBuf], mut visit: impl FnMut(Option<Gtid>)) -> Result<()> {
    for log in logs {
        File::open(log)
            .and_then(|file| read_log(file, &mut visit))
            .map_err(Error::io("read", log))?;
    }
    Ok(())
}

/// Reads up to the end of the file, or up to the bytes that a crash has left unwritten.
fn read_log(file: impl Read + Seek, visit: &mut impl FnMut(Option<Gtid>)) -> io::Result<()> {
    let mut events = Events::new(file)?;
    if events.begins_with_zeros {
        return Err(io::Error::other("it is damaged at its beginning"));
    }
    while let Some(event) = events.read()? {
        match event.code {
            kind::ANONYMOUS_GTID => visit(None),
            kind::MARIADB_GTID | kind::MYSQL_GTID | kind::TAGGED_GTID => {
                let event = events.whole(&event)?;
                let begin = Begin::parse(&event);
                if begin.is_none() && binlog::crc32(0, &event) == binlog::CRC_OF_INTACT_EVENT {
                    return Err(io::Error::other("a GTID event has an unknown format"));
                }
                visit(begin.map(|begin| begin.gtid));
            }
            _ => {}
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_event_is_refused_but_a_torn_end_is_not() {
        let read =
            |end: &[u8]| read_log(io::Cursor::new([&binlog::MAGIC[..], end].concat()), &mut |_| {});
        let mut event = [0; 30];
        (event[4], event[9]) = (99, 30);
        assert_eq!(read(&event).unwrap_err().kind(), io::ErrorKind::InvalidData);
        for torn in [&event[..29], &[0; 60][..], &[99; 60][..]] {
            read(torn).unwrap();
        }
    }
}
