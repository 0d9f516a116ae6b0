//! Finds the destructive operations in the events of one transaction. The events are a stream, so
//! the memory does not depend on their size. The module is pure.

use super::{
    definition::{Definition, definition},
    input::{Input, invalid},
    rows::{Images, TableMap},
    statement::{effects, linked_names},
};
use crate::undo::sql::tokens_in;
use flate2::bufread::ZlibDecoder;
use sempre_backup_jobs::undo::Operation;
use sempre_wire::my::{
    binlog::{self, Begin, CHECKSUM_BYTES, Charset, HEADER_BYTES, Header, Query, kind},
    text::Dialect,
};
use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    io::{self, BufRead, BufReader, Read},
};

/// Only this much of a statement is parsed.
pub(crate) const STATEMENT_MAX: u64 = 256 << 10;

/// A format event has about 250 bytes.
const FORMAT_MAX: u64 = 4 << 10;

const UNCOUNTED: &str = "has rows in a format that cannot be counted";

/// The operation, the database and the table.
pub(super) type Target = (Operation, String, Option<String>);

/// What one transaction did to one target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Change {
    /// `None` if the log has no rows, or they cannot be counted.
    pub rows: Option<u64>,
    pub remark: Option<&'static str>,
}

/// The destructive operations of a transaction.
#[derive(Default)]
pub(super) struct Transaction {
    pub changes: BTreeMap<Target, Change>,
    /// See [`linked_names`].
    pub linked: BTreeSet<String>,
    /// It is present if the transaction is one definition statement.
    pub definition: Option<Definition>,
    /// The verb and the identifier of its last `XA` statement.
    pub xa: Option<(String, String)>,
    /// The collation ID of a statement that destroys an object whose name cannot be decoded.
    pub undecoded: Option<u16>,
    is_mariadb: bool,
    is_standalone: bool,
    statements: usize,
    tables: HashMap<u64, TableMap>,
}

/// The definition statement of which a transaction consists. No rows are parsed.
pub(crate) fn definition_in(mut body: &[u8]) -> Option<Definition> {
    let mut rest = body;
    while let Some(header) = Header::first(rest) {
        if matches!(header.kind, kind::TABLE_MAP | kind::PAYLOAD) {
            return None;
        }
        rest = rest.get(header.length.max(HEADER_BYTES)..)?;
    }
    let mut transaction = Transaction::default();
    transaction.read(&mut body).ok().and(transaction.definition)
}

impl Transaction {
    /// Reads the events of a transaction. After an error, the changes are incomplete.
    pub fn read(&mut self, body: &mut dyn BufRead) -> io::Result<()> {
        self.events(body, false)
    }

    /// The tables of its row events, as `database.table`.
    pub fn tables(&self) -> impl Iterator<Item = String> {
        self.tables.values().map(|map| format!("{}.{}", map.database, map.table))
    }

    fn events(&mut self, mut input: &mut dyn BufRead, is_nested: bool) -> io::Result<()> {
        // Nested events have no format description, and no checksums.
        let mut trailer = 0;
        while !input.fill_buf()?.is_empty() {
            let mut head = [0; HEADER_BYTES];
            input.read_exact(&mut head)?;
            let header = Header::parse(&head);
            header.check_kind()?;
            if header.kind == kind::FORMAT {
                let format = Input::bytes_up_to(&mut input, body_length(header, 0)?, FORMAT_MAX)?;
                trailer = if binlog::has_checksums(&format) { CHECKSUM_BYTES } else { 0 };
                continue;
            }
            let mut event = (&mut input).take(body_length(header, trailer)?);
            match header.kind {
                kind::MARIADB_GTID => {
                    let begin = Begin::parse(&beginning(&head, &mut event)?);
                    self.is_mariadb = true;
                    self.is_standalone = begin.is_some_and(|begin| begin.is_standalone);
                }
                kind::QUERY | kind::COMPRESSED_QUERY => {
                    let start = beginning(&head, &mut event)?;
                    let query = Query::parse(&start).map_err(io::Error::other)?;
                    self.query(query, header.kind != kind::QUERY)?;
                }
                kind::TABLE_MAP => {
                    let id = table_id(&mut event)?;
                    self.tables.insert(id, TableMap::read(&mut event)?);
                }
                kind::XA_PREPARE if event.number(1)? != 0 => self.xa = None,
                kind::PAYLOAD if !is_nested => self.payload(&mut event)?,
                kind::ROW_FRAGMENT => return Err(invalid("it has fragmented row events")),
                other => self.rows(&mut event, other)?,
            }
            let rest = event.limit() + trailer as u64;
            Input::pass(&mut input, rest)?;
        }
        Ok(())
    }

    fn query(&mut self, mut query: Query, is_compressed: bool) -> io::Result<()> {
        let mut sql = Vec::new();
        match is_compressed {
            true => inflate(&mut query.statement)?.take(STATEMENT_MAX).read_to_end(&mut sql)?,
            false => query.statement.take(STATEMENT_MAX).read_to_end(&mut sql)?,
        };
        // Before the rows of a `CREATE ... SELECT`, MariaDB logs a definition that it has generated
        // in UTF-8. The event still names the client's character set.
        if !self.is_standalone && sql.starts_with(b"CREATE OR REPLACE TABLE ") {
            query.charset = Charset::Utf8;
        }
        let (text, database) =
            (query.charset.decode(&sql), String::from_utf8_lossy(query.database));
        let tokens = tokens_in(text.as_bytes(), Dialect::logged(self.is_mariadb));
        self.linked.extend(linked_names(&tokens));
        self.statements += 1;
        let is_alone = self.statements == 1 && (sql.len() as u64) < STATEMENT_MAX;
        self.definition = if is_alone { definition(&tokens, &database) } else { None };
        // The server generates these statements, with the identifier in hexadecimal.
        if let Some(rest) = text.strip_prefix("XA ") {
            self.xa = rest.split_once(' ').map(|(verb, id)| (verb.into(), id.into()));
        }
        let effects = effects(&tokens, &database);
        let is_cut = sql.len() as u64 == STATEMENT_MAX && effects.len() > 1;
        for effect in effects {
            if let Charset::Other(collation) = query.charset
                && effect
                    .table
                    .iter()
                    .chain([&effect.database])
                    .any(|name| name.contains(char::REPLACEMENT_CHARACTER))
            {
                self.undecoded = Some(collation);
            }
            let change = Change { rows: None, remark: effect.remark };
            self.changes.insert((effect.operation, effect.database, effect.table), change);
        }
        if is_cut { Err(invalid("its list of tables is too long")) } else { Ok(()) }
    }

    /// Reads the events that MySQL has compressed together.
    fn payload(&mut self, event: &mut impl BufRead) -> io::Result<()> {
        const END_OF_FIELDS: u64 = 0;
        const COMPRESSION: u64 = 2;
        const ZSTD: u64 = 0;
        const NONE: u64 = 255;
        let mut compression = ZSTD;
        loop {
            let field = event.packed()?;
            if field == END_OF_FIELDS {
                break;
            }
            let length = event.packed()?;
            match field {
                COMPRESSION => compression = event.packed()?,
                _ => event.pass(length)?,
            }
        }
        match compression {
            ZSTD => self.events(&mut BufReader::new(zstd::Decoder::with_buffer(event)?), true),
            NONE => self.events(event, true),
            _ => Err(invalid("its compression is unknown")),
        }
    }

    /// Counts the rows if the event deletes or updates some.
    fn rows(&mut self, event: &mut impl BufRead, kind: u8) -> io::Result<()> {
        let (operation, images) = match kind {
            25 | 32 | 168 | 171 => (Operation::Delete, Images::Before),
            24 | 31 | 167 | 170 => (Operation::Update, Images::Both),
            39 => (Operation::Update, Images::Partial),
            _ => return Ok(()),
        };
        let (has_extra_data, is_compressed) = (matches!(kind, 31..=39 | 170..), kind > 165);
        let map = self.tables.get(&table_id(event)?);
        let map = map.ok_or_else(|| invalid("a row event has no table map"))?;
        if has_extra_data {
            let length = event.number(2)?;
            event.pass(length.saturating_sub(2))?;
        }
        let count = map.layout(event, images).and_then(|layout| match is_compressed {
            true => layout.count(&mut BufReader::new(inflate(event)?)),
            false => layout.count(event),
        });
        let target = (operation, map.database.clone(), Some(map.table.clone()));
        let change = self.changes.entry(target).or_insert(Change { rows: Some(0), remark: None });
        match count {
            Ok(count) => change.rows = change.rows.map(|rows| rows + count),
            Err(_) => *change = Change { rows: None, remark: Some(UNCOUNTED) },
        }
        Ok(())
    }
}

/// An event with its header, up to the part of a statement that is parsed.
fn beginning(head: &[u8], body: impl Read) -> io::Result<Vec<u8>> {
    let mut event = head.to_vec();
    body.take(Query::PREFIX_MAX as u64 + STATEMENT_MAX).read_to_end(&mut event)?;
    Ok(event)
}

/// The length of an event without its header and its checksum.
fn body_length(header: Header, trailer: usize) -> io::Result<u64> {
    let length = header.length.checked_sub(HEADER_BYTES + trailer);
    length.map(|length| length as u64).ok_or_else(|| invalid("an event is too short"))
}

fn table_id(event: &mut impl BufRead) -> io::Result<u64> {
    let id = event.number(6)?;
    // The flags.
    event.pass(2)?;
    Ok(id)
}

/// The data that MariaDB has compressed. Its first byte gives the width of the original length.
fn inflate<R: BufRead>(event: &mut R) -> io::Result<ZlibDecoder<&mut R>> {
    let width = event.number(1)? & 7;
    event.pass(width)?;
    Ok(ZlibDecoder::new(event))
}

#[cfg(test)]
mod tests {
    use super::*;
    use binlog::encode as event;

    /// Deletes the rows (1, 'ab') and (2, NULL) from a table whose first column has this type.
    fn delete(first_type: u8) -> Vec<u8> {
        let map = [b"\x07\0\0\0\0\0\0\0\x01d\0\x01t\0\x02", &[first_type][..], b"\x0f\x02\x09\0"];
        let rows = b"\x07\0\0\0\0\0\0\0\x02\x03\0\x01\x02ab\x02\x02";
        [event(162, &[0; 19]), event(kind::TABLE_MAP, &map.concat()), event(25, rows)].concat()
    }

    fn changes(mut body: &[u8]) -> io::Result<Vec<Change>> {
        let mut transaction = Transaction::default();
        transaction.read(&mut body)?;
        Ok(transaction.changes.into_values().collect())
    }

    #[test]
    fn rows_are_counted_unless_a_type_is_unknown() {
        assert_eq!(changes(&delete(1)).unwrap(), [Change { rows: Some(2), remark: None }]);
        assert_eq!(changes(&delete(99)).unwrap(), [Change { rows: None, remark: Some(UNCOUNTED) }]);
    }

    #[test]
    fn unknown_event_type_is_an_error() {
        assert!(changes(&event(99, &[0; 8])).is_err());
    }

    #[test]
    fn malformed_events_never_panic() {
        let body = delete(1);
        assert!(changes(&body[..body.len() - 1]).is_err());
        for at in 0..body.len() {
            for byte in 0..=u8::MAX {
                let mut changed = body.clone();
                changed[at] = byte;
                let _ = changes(&changed);
            }
        }
    }
}
