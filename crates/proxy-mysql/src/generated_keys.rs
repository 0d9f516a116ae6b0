//! Generated keys: finds the `AUTO_INCREMENT` value that a replayed INSERT must generate again.
//!
//! `SET insert_id` forces it. That is safe only for a plain INSERT into a column with a unique index
//! of its own, which fails if another client has taken the value. Admission has refused triggers,
//! which could consume it. MySQL cannot withdraw an unused value, so only a statement that leaves
//! the column to the server gets one.
//!
//! The server may also have given the value to a statement that has not stored its row yet. The
//! forced INSERT raises the counter above the value and locks its row, so such a statement began
//! earlier, and cannot end before the replayed transaction does. If the table is in use by no
//! statement at any moment after the INSERT, there is none.

use crate::{
    admission::of_table,
    digest::Digest,
    internal_query::{QueryError, ascii, number, query, string},
    server_connection::Server,
};
use sempre_wire::my::{quote::raw_identifier, text::PlainInsert};
use std::{collections::BTreeMap, time::Duration};
use tokio::time::{Instant, sleep};

/// The longest wait for a moment at which no statement uses a table. A statement that has the same
/// value waits as long, and its lock timeout can be as short as 1 s.
const UNUSED_WAIT_MAX: Duration = Duration::from_millis(800);
/// The pause between two checks. Most statements take less.
const UNUSED_INTERVAL: Duration = Duration::from_millis(5);

/// The first value that an INSERT must generate.
pub(crate) struct Forced {
    pub value: u64,
    /// The command that counts the statements that use the table.
    users: Vec<u8>,
}

impl Forced {
    /// Whether the INSERT, which has just run, used the value, and no other statement has it.
    pub async fn is_confirmed(&self, server: &mut Server) -> Result<bool, QueryError> {
        // An unused value would reach a later INSERT.
        let unused = server.ask("SELECT @@insert_id LIMIT 1").await?.values().next();
        if number(unused.as_deref()) != 0 {
            return Ok(false);
        }
        let deadline = Instant::now() + UNUSED_WAIT_MAX;
        loop {
            // The table is not listed to an account without the SELECT privilege.
            let tables = server.command(self.users.clone()).await?.rows;
            if tables.iter().all(|row| matches!(&row[..], [_, _, Some(n), ..] if ascii(n) == "0")) {
                return Ok(!tables.is_empty());
            }
            if Instant::now() >= deadline {
                return Ok(false);
            }
            sleep(UNUSED_INTERVAL).await;
        }
    }
}

/// An `AUTO_INCREMENT` column with a unique index of its own.
struct Key {
    name: Vec<u8>,
    position: usize,
    /// The size of a value in the binary protocol, bytes.
    size: usize,
}

/// The keys of the tables that one replay has looked up, by the condition that selects the table.
#[derive(Default)]
pub(crate) struct Keys(BTreeMap<String, Option<Key>>);

impl Keys {
    /// The first value that `insert` generated, if the client has seen it and it can be forced.
    pub async fn seen(
        &mut self,
        server: &mut Server,
        (insert, database): (&PlainInsert, Option<&[u8]>),
        (seen, is_binary): (&Digest, bool),
    ) -> Result<Option<Forced>, QueryError> {
        let Some(database) = insert.table.0.as_deref().or(database) else { return Ok(None) };
        if seen.error.is_some() || seen.insert_id == 0 && seen.first_row.is_none() {
            return Ok(None);
        }
        let which = of_table(database, &insert.table.1);
        if !self.0.contains_key(&which) {
            let key = find(server, &which).await?;
            self.0.insert(which.clone(), key);
        }
        let key = self.0[&which].as_ref().filter(|key| insert.omits(&key.name, key.position));
        let value = key.and_then(|key| match (&seen.first_row, &insert.returned) {
            (None, _) => Some(seen.insert_id),
            (Some(row), Some(name)) if name.eq_ignore_ascii_case(&key.name) => {
                first_value(row, is_binary.then_some((seen.columns, key.size)))
            }
            (Some(_), _) => None,
        });
        let filter = format!(" WHERE `Table`={}", string("utf8mb4", &insert.table.1));
        let show =
            [&b"SHOW OPEN TABLES FROM "[..], &raw_identifier(database)[..], filter.as_bytes()];
        let users = query(show.concat());
        Ok(value.filter(|value| *value != 0).map(|value| Forced { value, users }))
    }
}

/// The integer at the start of a row. `binary` has the number of columns and the integer's size.
fn first_value(row: &[u8], binary: Option<(u64, usize)>) -> Option<u64> {
    let Some((columns, size)) = binary else {
        return Some(number(row.get(1..=usize::from(*row.first()?))));
    };
    // A header and the NULL bitmap come first.
    let start = 1 + (usize::try_from(columns).ok()? + 2).div_ceil(8);
    let bytes = row.get(start..start + size)?;
    Some(bytes.iter().rev().fold(0, |value, byte| value << 8 | u64::from(*byte)))
}

async fn find(server: &mut Server, which: &str) -> Result<Option<Key>, QueryError> {
    let column = server.select(format!(
        "CAST(COLUMN_NAME AS BINARY),ORDINAL_POSITION,CAST(DATA_TYPE AS BINARY) \
         FROM information_schema.COLUMNS {which} AND EXTRA LIKE '%auto_increment%'"
    ));
    let unique = server.select(format!(
        "CAST(MAX(COLUMN_NAME) AS BINARY) FROM information_schema.STATISTICS {which} \
         AND NON_UNIQUE=0 GROUP BY INDEX_NAME HAVING COUNT(*)=1"
    ));
    // A statement returns the values that it did not use to the counter of a partitioned table.
    let partitioned = server.select(format!(
        "1 FROM information_schema.TABLES {which} AND CREATE_OPTIONS LIKE '%partitioned%'"
    ));
    let mut replies = server.commands(&[column, unique, partitioned]).await?;
    let Ok([Some(name), position, Some(kind)]) = replies.take()?.row::<3>() else {
        return Ok(None);
    };
    let size = match kind.as_slice() {
        b"tinyint" => 1,
        b"smallint" => 2,
        b"mediumint" | b"int" => 4,
        b"bigint" => 8,
        _ => return Ok(None),
    };
    let is_unique = replies.take()?.values().any(|column| column == name);
    let is_partitioned = !replies.take()?.rows.is_empty();
    let position = number(position.as_deref()).saturating_sub(1) as usize;
    Ok((is_unique && !is_partitioned).then_some(Key { name, position, size }))
}
