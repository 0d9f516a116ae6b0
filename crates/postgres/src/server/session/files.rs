//! Reads the data directory of a server through its SQL functions.

use super::{Session, text::unexpected};
use crate::{Error, Result};
use sha2::{Digest, Sha256};
use tokio_postgres::types::{ToSql, Type};

/// The unit in which a file is compared.
const BLOCK_BYTES: usize = 32 << 10;

/// One row for each block, with its content unless its hash is the given one. A range after the end
/// of the file has one empty block, and a missing file has none.
const READ: &str = "SELECT CASE WHEN sha256(substr(d, i * $4 + 1, $4)) = $5[i + 1] THEN NULL \
    ELSE substr(d, i * $4 + 1, $4) END, i \
    FROM pg_read_binary_file($1, $2, $3, true) d, generate_series(0, (length(d) - 1) / $4) i";

/// An entry of a server's directory. Links are followed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerEntry {
    /// Its name.
    pub name: String,
    /// The size of a file; `None` for a directory.
    pub bytes: Option<u64>,
}

impl Session {
    /// Lists a directory, relative to the data directory. One that has vanished is empty.
    pub async fn list_directory(&self, path: &str) -> Result<Vec<ServerEntry>> {
        let sql = "SELECT n, CASE WHEN NOT isdir THEN size END FROM pg_ls_dir($1, true, false) n, \
            pg_stat_file($1 || '/' || n, true) WHERE size IS NOT NULL";
        let rows = self.rows("list a directory", sql, &[&path]).await?;
        rows.iter().map(|row| Ok(ServerEntry { name: row.get(0)?, bytes: row.get(1)? })).collect()
    }

    /// Reads up to `length` bytes of a file, or returns `None` if it does not exist. The server does
    /// not send the blocks that equal those of `known`. Also returns how many bytes it did not send.
    pub async fn read_file(
        &self,
        path: &str,
        (offset, length): (u64, u64),
        known: &[u8],
    ) -> Result<Option<(Vec<u8>, u64)>> {
        let doing = "read a file";
        let failed = |error| Error::query(doing, &error);
        let hashes = sempre_fs_util::run_blocking(|| {
            Vec::from_iter(known.chunks(BLOCK_BYTES).map(|block| Sha256::digest(block).to_vec()))
        });
        let (offset, length, block) =
            (offset.cast_signed(), length.cast_signed(), BLOCK_BYTES as i32);
        let values: [(&(dyn ToSql + Sync), Type); 5] = [
            (&path, Type::TEXT),
            (&offset, Type::INT8),
            (&length, Type::INT8),
            (&block, Type::INT4),
            (&hashes, Type::BYTEA_ARRAY),
        ];
        let rows = self.client.query_typed(READ, &values).await.map_err(failed)?;
        let (mut content, mut reused, mut own) = (Vec::new(), 0, known.chunks(BLOCK_BYTES));
        for (row, number) in rows.iter().zip(0..) {
            let sent: Option<&[u8]> = row.try_get(0).map_err(failed)?;
            let is_next = row.try_get::<_, i32>(1).map_err(failed)? == number;
            let block = sent.or(own.next()).filter(|_| is_next);
            let block = block.ok_or_else(|| unexpected(doing, format!("no block {number}")))?;
            reused += if sent.is_none() { block.len() as u64 } else { 0 };
            content.extend_from_slice(block);
        }
        Ok((!rows.is_empty()).then_some((content, reused)))
    }
}
