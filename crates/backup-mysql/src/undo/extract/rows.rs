//! Copies the rows of a table as INSERT statements of a limited size.

use super::{catalog::Table, output::Output};
use crate::undo::sql;
use sempre_backup::Progress;
use sempre_backup_jobs::{Error, Result};
use sempre_mysql::{RowStream, Session, identifier};
use std::hash::{DefaultHasher, Hasher};

/// Each statement is a transaction, and a group can limit the rows of one.
const ROWS_MAX: usize = 1000;
/// A value of this size is always written in its place.
const SMALL_BYTES: u64 = 128;

/// How the values of a column are selected and written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Encoding {
    Number,
    /// The server shows a FLOAT with six digits, so it is selected as a DOUBLE.
    Float,
    /// UTF-8 text, dates and times.
    Text,
    /// MySQL's JSON, which the server parses again.
    Json,
    /// Bytes, or text in the column's own character set.
    Bytes,
}

/// A column that takes values.
pub(super) struct Column {
    pub name: String,
    pub encoding: Encoding,
}

impl Encoding {
    /// The encoding for a `DATA_TYPE` and a `CHARACTER_SET_NAME`.
    pub fn of(kind: &str, character_set: &str) -> Self {
        match kind {
            "tinyint" | "smallint" | "mediumint" | "int" | "bigint" => Self::Number,
            "decimal" | "year" => Self::Number,
            "float" | "double" => Self::Float,
            "date" | "time" | "datetime" | "timestamp" | "inet4" | "inet6" | "uuid" => Self::Text,
            "json" => Self::Json,
            _ if character_set.starts_with("utf8") => Self::Text,
            _ => Self::Bytes,
        }
    }

    fn push(self, sql: &mut Vec<u8>, value: &[u8]) {
        match self {
            Self::Number => sql.extend(value),
            Self::Float => {
                sql.extend(value);
                // Without an exponent, the literal is a DECIMAL.
                sql.extend(if value.contains(&b'e') { &b""[..] } else { b"e0" });
            }
            Self::Text | Self::Json if str::from_utf8(value).is_ok() => sql::push_text(sql, value),
            _ => sql::push_hex(sql, value),
        }
    }
}

/// A summary of rows that does not depend on their order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Digest {
    pub rows: u64,
    /// The sum of the rows' hashes, without JSON values.
    pub values: u64,
    /// The same for the JSON values.
    pub json: u64,
}

/// Reads a table, and writes its rows to a table of the output's current database if there is one.
pub(super) async fn copy_rows(
    session: &mut Session,
    from: &str,
    table: &Table,
    to: Option<(&mut Output, &str)>,
    progress: &Progress,
) -> Result<Digest> {
    let selected = table.columns.iter().map(|column| match column.encoding {
        Encoding::Float => format!("CAST({} AS DOUBLE)", identifier(&column.name)),
        _ => identifier(&column.name),
    });
    // The constant stands in for the columns of a table that has only generated ones.
    let selected = selected.chain(["0".to_owned()]).collect::<Vec<_>>().join(", ");
    let history = if table.has_history { " FOR SYSTEM_TIME ALL" } else { "" };
    let query = format!("SELECT {selected} FROM {from}{history}");
    session.run(["SET character_set_results = NULL"]).await.map_err(Error::engine)?;
    let mut rows = session.stream(&query).await.map_err(Error::engine)?;
    let mut inserts = to.map(|(output, name)| Inserts::new(output, name, &table.columns));
    let (mut digest, mut buffer) = (Digest::default(), Vec::new());
    while rows.next_row().await.map_err(Error::engine)? {
        let mut hashes = [DefaultHasher::new(), DefaultHasher::new()];
        for column in &table.columns {
            let hash = &mut hashes[usize::from(column.encoding == Encoding::Json)];
            let length = rows.next_value().await.map_err(Error::engine)?;
            hash.write_u64(length.unwrap_or(u64::MAX));
            let left = length.unwrap_or_default();
            let mut value = Value { rows: &mut rows, buffer: &mut buffer, hash, left };
            match &mut inserts {
                Some(inserts) if length.is_none() => inserts.row.extend(b"NULL,"),
                Some(inserts) => inserts.add_value(column.encoding, value).await?,
                None => while !value.next(64 << 10).await?.is_empty() {},
            }
        }
        digest.rows += 1;
        digest.values = digest.values.wrapping_add(hashes[0].finish());
        digest.json = digest.json.wrapping_add(hashes[1].finish());
        if let Some(inserts) = &mut inserts {
            progress.advance(inserts.row.len() as u64);
            inserts.end_row().await?;
        }
    }
    if let Some(inserts) = &mut inserts {
        inserts.flush().await?;
    }
    session.run(["SET character_set_results = utf8mb4"]).await.map_err(Error::engine)?;
    Ok(digest)
}

/// The unread part of a value.
struct Value<'a, 'b> {
    rows: &'a mut RowStream<'b>,
    buffer: &'a mut Vec<u8>,
    hash: &'a mut DefaultHasher,
    left: u64,
}

impl Value<'_, '_> {
    async fn next(&mut self, limit: u64) -> Result<&[u8]> {
        self.buffer.resize(self.left.min(limit) as usize, 0);
        self.rows.read(self.buffer).await.map_err(Error::engine)?;
        self.left -= self.buffer.len() as u64;
        self.hash.write(self.buffer);
        Ok(self.buffer)
    }
}

/// Builds the statements for one table.
struct Inserts<'a> {
    output: &'a mut Output,
    /// The start of each statement.
    head: String,
    statement: Vec<u8>,
    rows: usize,
    /// The values of the current row, each followed by a comma.
    row: Vec<u8>,
    /// The number of variables that hold parts of the current row.
    variables: usize,
}

impl<'a> Inserts<'a> {
    fn new(output: &'a mut Output, table: &str, columns: &[Column]) -> Self {
        let columns: Vec<_> = columns.iter().map(|column| identifier(&column.name)).collect();
        let head = format!("INSERT INTO {} ({}) VALUES", identifier(table), columns.join(", "));
        let (statement, rows, row, variables) = Default::default();
        Self { output, head, statement, rows, row, variables }
    }

    /// A large value is sent in parts, as variables that the INSERT joins.
    async fn add_value(&mut self, encoding: Encoding, mut value: Value<'_, '_>) -> Result<()> {
        let (length, part_max) = (value.left, self.output.statement_max as u64 / 3);
        if length <= SMALL_BYTES || self.row.len() as u64 / 2 + length <= part_max {
            encoding.push(&mut self.row, value.next(length).await?);
            self.row.push(b',');
            return Ok(());
        }
        // CONCAT returns NULL beyond the limit. This statement fails instead, with the reason.
        let check = format!(
            "SET sql_big_selects = IF(@@max_allowed_packet >= {length}, 'ON', 'max_allowed_packet must be at least {length}')"
        );
        self.output.run(check).await?;
        let mut parts = Vec::new();
        while value.left > 0 {
            let variable = format!("@sempre_{}", self.variables);
            let mut statement = format!("SET {variable} = ").into_bytes();
            sql::push_hex(&mut statement, value.next(part_max).await?);
            self.output.run(statement).await?;
            parts.push(variable);
            self.variables += 1;
        }
        let joined = format!("CONCAT({})", parts.join(","));
        self.row.extend(match encoding {
            Encoding::Json => format!("CONVERT({joined} USING utf8mb4),").into_bytes(),
            _ => format!("{joined},").into_bytes(),
        });
        Ok(())
    }

    async fn end_row(&mut self) -> Result<()> {
        if self.statement.len() + self.row.len() > self.output.statement_max {
            self.flush().await?;
        }
        self.statement.extend(if self.rows == 0 { self.head.as_bytes() } else { b"," });
        self.row.pop();
        self.statement.extend(b"\n(");
        self.statement.append(&mut self.row);
        self.statement.push(b')');
        self.rows += 1;
        if std::mem::take(&mut self.variables) > 0 || self.rows == ROWS_MAX {
            self.flush().await?;
        }
        Ok(())
    }

    async fn flush(&mut self) -> Result<()> {
        if std::mem::take(&mut self.rows) > 0 {
            self.output.run(&self.statement).await?;
            self.statement.clear();
        }
        Ok(())
    }
}
