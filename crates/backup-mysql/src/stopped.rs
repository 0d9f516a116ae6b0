//! Reads the transactions of a stopped server from its binary logs.

use crate::{
    event::{self, Begin, HEADER_BYTES, Header, MAGIC},
    state::State,
};
use sempre_backup_jobs::{Error, Result};
use sempre_mysql::{Flavour, History, Instance};
use std::{
    fs::File,
    io::{self, BufReader, ErrorKind, Read},
};

/// MariaDB encrypts the events after this one.
const START_ENCRYPTION: u8 = 164;
/// No GTID event is longer.
const GTID_BYTES_MAX: usize = 4 << 10;

/// The history of a stopped server, including a last transaction that is incomplete. It blocks.
pub fn stopped_history(instance: &Instance) -> Result<History> {
    if let Some(history) = instance.clean_end().filter(|_| instance.flavour() == Flavour::Mariadb) {
        return Ok(history);
    }
    let unknown = || Error::Refused("the state of the binary log is not recorded yet".into());
    let (recorded, logs) = instance.recorded_history().ok_or_else(unknown)?;
    let mut state = State::parse(&recorded)?;
    for log in logs {
        match File::open(&log).and_then(|file| add_transactions(file, &mut state)) {
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => {}
            read => read.map_err(Error::io("read", log))?,
        }
    }
    state.to_string().parse().map_err(Error::engine)
}

/// Reads up to the end of the file, or up to the bytes that a crash has left unwritten.
fn add_transactions(file: File, state: &mut State) -> io::Result<()> {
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
        match header.kind {
            START_ENCRYPTION => return encrypted(),
            event::MARIADB_GTID | event::MYSQL_GTID | event::TAGGED_GTID
                if rest < GTID_BYTES_MAX =>
            {
                let mut event = head.to_vec();
                event.resize(header.length, 0);
                log.read_exact(&mut event[HEADER_BYTES..])?;
                if let Some(begin) = Begin::parse(&event).filter(|begin| !state.has(&begin.gtid)) {
                    state.insert(&begin.gtid);
                }
            }
            _ => log.seek_relative(rest as i64)?,
        }
    }
}
