//! Handles a separate WAL disk when a restore overwrites a data directory that belongs to no
//! member. The `pg_wal` link is kept.

use crate::{
    Error, Result,
    server::{
        external_dirs::{remove_wal, try_writing},
        in_use::user_of,
    },
};
use std::{fs, path::Path};

/// Fails if `pg_wal` is a link to an unusable directory. Call this before replacing anything.
pub fn check_wal_disk(data_dir: &Path) -> Result<()> {
    let link = data_dir.join("pg_wal");
    let Ok(to) = fs::read_link(&link) else { return Ok(()) };
    let why = match fs::metadata(&link) {
        Err(error) => Some(error.to_string()),
        Ok(found) if !found.is_dir() => Some("it is not a directory".to_owned()),
        Ok(_) => match user_of(&link) {
            Some(server) => Some(format!("the server running in {} uses it", server.display())),
            None => try_writing(&link).err().map(|error| error.to_string()),
        },
    };
    why.map_or(Ok(()), |why| Err(Error::WalDisk { link, to, why }))
}

/// Removes the old WAL behind a `pg_wal` link, because it does not match the restored files. Other
/// files are kept.
pub fn clear_wal_disk(data_dir: &Path) -> Result<()> {
    let link = data_dir.join("pg_wal");
    if link.is_symlink() { remove_wal(&link) } else { Ok(()) }
}
