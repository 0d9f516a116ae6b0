//! The guard's persistent state, `guard.state`: a header line and a JSON line.
//!
//! ```text
//! sempre-guard-state 1 <crc32c of the second line, 8 hex digits>
//! {"fenced_below":7,"database":"/var/lib/postgresql/15/main"}
//! ```
//! The file is replaced by a rename after an fsync, so an update is atomic.

use crate::{data_stamp::DataStamp, error::ServeError, orphans::kill_orphans_once};
use sempre_fs_util::if_found;
use sempre_model::Generation;
use serde::{Deserialize, Serialize};
use std::{
    fs, io,
    path::{Path, PathBuf},
};

/// The file's name in the guard's directory.
pub(crate) const STATE_NAME: &str = "guard.state";
const MAGIC: &str = "sempre-guard-state";
const VERSION: &str = "1";
/// Far more than the two lines need. A larger file is not a state file.
const STATE_MAX: u64 = 64 * 1024;

/// The persistent state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct State {
    /// Lower generations may not serve on this member.
    pub fenced_below: Generation,
    /// The data directory of a database that the guard started and has not seen exit. A new guard
    /// kills the server processes that still run there.
    pub database: Option<PathBuf>,
    /// The data on which the guard last started a database.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stamp: Option<DataStamp>,
}

impl State {
    /// Makes one kill pass, unless the directory holds other data than at the last start. Only the
    /// agent can tell whose data those are. Returns the processes that it found.
    pub fn kill_servers(&self, data_dir: &Path) -> Vec<i32> {
        match self.stamp.as_ref().is_some_and(|stamp| stamp.is_replaced(data_dir)) {
            true => Vec::new(),
            false => kill_orphans_once(data_dir),
        }
    }

    /// Reads the state. A missing file is an empty state.
    pub fn load(dir: &Path) -> Result<State, ServeError> {
        let path = dir.join(STATE_NAME);
        let file_error = |source| ServeError::File { what: "read", path: path.clone(), source };
        let found = if_found(fs::metadata(&path)).map_err(file_error)?;
        let Some(size) = found.map(|found| found.len()) else { return Ok(State::default()) };
        let damaged = |reason: &str| ServeError::DamagedState {
            path: path.clone(),
            reason: reason.to_owned(),
        };
        if size > STATE_MAX {
            return Err(damaged("it is too long"));
        }
        let text = fs::read(&path).map_err(file_error)?;
        parse(&text).map_err(damaged)
    }

    /// Writes the state durably. After an error, the file holds the old or the new state.
    pub fn save(&self, dir: &Path) -> io::Result<()> {
        let json = serde_json::to_string(self)?;
        let crc = crc32c::crc32c(json.as_bytes());
        let text = format!("{MAGIC} {VERSION} {crc:08x}\n{json}\n");
        sempre_fs_util::write_durably(&dir.join(STATE_NAME), text.as_bytes(), 0o600)
    }
}

fn parse(bytes: &[u8]) -> Result<State, &'static str> {
    let text = std::str::from_utf8(bytes).map_err(|_| "it is not text")?;
    let (header, rest) = text.split_once('\n').ok_or("it has no second line")?;
    let mut words = header.split(' ');
    if words.next() != Some(MAGIC) {
        return Err("the header is invalid");
    }
    if words.next() != Some(VERSION) {
        return Err("it was written by a newer version");
    }
    let crc = words.next().and_then(|w| u32::from_str_radix(w, 16).ok()).ok_or("no checksum")?;
    let json = rest.strip_suffix('\n').ok_or("it is truncated")?;
    if crc32c::crc32c(json.as_bytes()) != crc {
        return Err("checksum mismatch");
    }
    serde_json::from_str(json).map_err(|_| "the JSON is invalid")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn state_round_trips_and_damage_is_detected() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(State::load(dir.path()).unwrap(), State::default());
        let state =
            State { fenced_below: Generation(7), database: Some("/data".into()), stamp: None };
        state.save(dir.path()).unwrap();
        assert_eq!(State::load(dir.path()).unwrap(), state);

        let path = dir.path().join(STATE_NAME);
        let good = fs::read(&path).unwrap();
        for cut in 0..good.len() {
            assert!(parse(&good[..cut]).is_err(), "cut at {cut}");
        }
        for at in 0..good.len() {
            let mut bad = good.clone();
            bad[at] ^= 0x10;
            // Only the checksum's own letter case may change without a change of meaning.
            let same = bad.eq_ignore_ascii_case(&good);
            assert!(same || parse(&bad).is_err(), "changed at {at}");
        }
        fs::write(&path, b"garbage").unwrap();
        let error = State::load(dir.path()).unwrap_err().to_string();
        assert!(error.contains("guard.state is damaged"), "{error}");
    }
}
