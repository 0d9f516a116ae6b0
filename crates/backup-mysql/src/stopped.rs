//! Reads the transactions of a stopped server from its binary logs.

use crate::state::State;
use sempre_backup_jobs::{Error, Result};
use sempre_mysql::{Flavour, History, Instance};
use sempre_wire::my::binlog::{self, Begin, Gtid, HEADER_BYTES, Header, MAGIC, kind};
use std::{
    fs::File,
    io::{self, BufReader, ErrorKind, Read, Seek, SeekFrom},
    path::PathBuf,
};

/// No GTID event is longer.
const GTID_BYTES_MAX: usize = 4 << 10;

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
        match File::open(log).and_then(|file| read_log(file, &mut visit)) {
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => {}
            read => read.map_err(Error::io("read", log))?,
        }
    }
    Ok(())
}

/// Reads up to the end of the file, or up to the bytes that a crash has left unwritten.
fn read_log(file: impl Read + Seek, visit: &mut impl FnMut(Option<Gtid>)) -> io::Result<()> {
    let encrypted = || Err(io::Error::other("it is encrypted"));
    let mut log = BufReader::with_capacity(256 << 10, file);
    let (mut magic, mut head) = ([0; MAGIC.len()], [0; HEADER_BYTES]);
    log.read_exact(&mut magic)?;
    if magic != MAGIC {
        return encrypted();
    }
    loop {
        log.read_exact(&mut head)?;
        let header = Header::parse(&head);
        let Some(rest) = header.length.checked_sub(HEADER_BYTES) else { return Ok(()) };
        if let Err(unknown) = header.check_kind() {
            // A crash can leave arbitrary bytes, whose length hardly ever fits the file.
            let end = log.stream_position()? + rest as u64;
            return if end > log.seek(SeekFrom::End(0))? { Ok(()) } else { Err(unknown) };
        }
        match header.kind {
            kind::START_ENCRYPTION => return encrypted(),
            kind::MARIADB_GTID | kind::MYSQL_GTID | kind::ANONYMOUS_GTID | kind::TAGGED_GTID
                if rest < GTID_BYTES_MAX =>
            {
                let mut event = head.to_vec();
                event.resize(header.length, 0);
                log.read_exact(&mut event[HEADER_BYTES..])?;
                let begin = Begin::parse(&event);
                let is_intact = || binlog::crc32(0, &event) == binlog::CRC_OF_INTACT_EVENT;
                if begin.is_none() && header.kind != kind::ANONYMOUS_GTID && is_intact() {
                    return Err(io::Error::other("a GTID event has an unknown format"));
                }
                visit(begin.map(|begin| begin.gtid));
            }
            _ => log.seek_relative(rest as i64)?,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_event_is_refused_but_a_torn_end_is_not() {
        let read = |end: &[u8]| read_log(io::Cursor::new([&MAGIC[..], end].concat()), &mut |_| {});
        let mut event = [0; 30];
        (event[4], event[9]) = (99, 30);
        assert_eq!(read(&event).unwrap_err().kind(), ErrorKind::InvalidData);
        for torn in [&event[..29], &[0; 60][..], &[99; 60][..]] {
            read(torn).unwrap();
        }
    }
}
