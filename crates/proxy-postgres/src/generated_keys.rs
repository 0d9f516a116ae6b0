//! Makes a replayed statement generate the values that its client has seen (ADR 93).
//!
//! The statement runs unchanged. A temporary view with the table's name stands in for the table, and
//! its column defaults yield the old values. A temporary sequence does the same for `nextval`.
//!
//! What cannot be forced is generated anew, and the comparison of the results decides.

#[cfg(test)]
mod tests;

use crate::{
    admission::{
        catalog::{self, Batch, Position},
        functions_may_use,
    },
    exchange::{Exchange, ExchangeError},
};
use postgres_protocol::escape::escape_identifier;
use sempre_model::{
    Generation, MemberId,
    replay::{ReplayFailure, SequenceValue},
};
use sempre_route::Verifier;
use sempre_wire::pg::{Backend, state::KeySource};
use std::collections::BTreeMap;

const COLUMNS: &str = include_str!("generated_keys/columns.sql");
/// Has a row if the transaction has drawn from one of the sequences `$1`. `nextval` holds this lock
/// until the transaction ends, also in a trigger and after a rollback to a savepoint.
const DRAWN: &str = "select 1 from pg_catalog.pg_locks \
    where pid operator(pg_catalog.=) pg_catalog.pg_backend_pid() \
    and mode operator(pg_catalog.=) 'RowExclusiveLock' \
    and relation operator(pg_catalog.=) any ($1::pg_catalog.oid[])";
/// The longest text that is searched for `nextval`, bytes.
const NEXTVAL_TEXT_MAX: usize = 200;
/// The epoch of binary timestamps, 2000-01-01, in microseconds of Unix time.
const EPOCH_US: i64 = 946_684_800_000_000;

/// What a client has seen of one statement.
pub(crate) struct Returned<'a> {
    pub text: &'a [u8],
    /// The result formats of the Bind. Empty: text.
    pub formats: &'a [i16],
    /// The bodies of the DataRow messages.
    pub rows: &'a [Vec<u8>],
}

/// The change of primary that interrupted the transaction.
pub(crate) struct Succession<'a> {
    pub verifier: &'a dyn Verifier,
    /// The new primary.
    pub member: &'a MemberId,
    /// The generation of the server that gave the client its values.
    pub lost: Generation,
}

/// The forcing of one statement, which [`release`] ends.
pub(crate) struct Forced {
    drop: String,
    /// The sequences of the kept values.
    sequences: Vec<u32>,
}

/// A row of `columns.sql`.
struct Column {
    name: String,
    /// The type, or nothing if the default cannot be forced.
    kind: String,
    sequence: Option<u32>,
    schema: String,
    database: u32,
    /// The source of some function has the table's name.
    is_mentioned: bool,
}

impl Column {
    fn of(row: Vec<String>) -> Option<Self> {
        let [name, kind, sequence, schema, database, mentioned] =
            <[String; 6]>::try_from(row).ok()?;
        let (sequence, database) = (sequence.parse().ok(), database.parse().ok()?);
        Some(Self { name, kind, sequence, schema, database, is_mentioned: mentioned == "t" })
    }

    /// Whether no other client can get one of these values.
    async fn may_keep(&self, values: &[String], succession: &Succession<'_>) -> bool {
        let Some(sequence) = self.sequence else { return !self.kind.is_empty() };
        let highest =
            values.iter().try_fold(i64::MIN, |max, value| Some(max.max(value.parse().ok()?)));
        let Some(value) = highest.filter(|_| !self.kind.is_empty()) else { return false };
        let seen =
            SequenceValue { generation: succession.lost, database: self.database, sequence, value };
        succession.verifier.is_reserved(succession.member, &seen).await
    }
}

/// Whether the recording must keep this statement's DataRow messages.
pub(crate) fn may_return_keys(text: &[u8]) -> bool {
    let has = |word: &[u8]| text.windows(word.len()).rev().any(|at| at.eq_ignore_ascii_case(word));
    let has_nextval = || text.len() <= NEXTVAL_TEXT_MAX && has(b"nextval");
    match text.trim_ascii_start().first() {
        Some(b'i' | b'I') => has(b"returning"),
        Some(b's' | b'S') => has_nextval(),
        // A comment comes first.
        Some(b'/' | b'-') => has(b"returning") || has_nextval(),
        _ => false,
    }
}

/// Prepares the server for the statement. Call it in the transaction block, after a ReadyForQuery
/// and before the statement's Parse or Bind. `None`: nothing is forced.
///
/// The statement's RowDescription then has another table OID, and may have other column numbers.
pub(crate) async fn force(
    server: &mut Exchange<'_>,
    returned: &Returned<'_>,
    succession: &Succession<'_>,
) -> Result<Result<Option<Forced>, ReplayFailure>, ExchangeError> {
    let Some(source) = KeySource::of(returned.text).filter(|_| !returned.rows.is_empty()) else {
        return Ok(Ok(None));
    };
    let name = match &source {
        KeySource::Insert(insert) => insert.table.as_str(),
        KeySource::Sequence(name) => name.as_str(),
    };
    let Some(answer) = catalog::query(server, Position::InBlock, COLUMNS, &[name]).await? else {
        return Ok(Err(ReplayFailure::GeneratedKey));
    };
    let columns: Option<Vec<_>> = answer.rows.into_iter().map(Column::of).collect();
    let columns = columns.unwrap_or_default();
    let Some(first) = columns.first() else { return Ok(Ok(None)) };
    let shown = match &source {
        KeySource::Insert(insert) => {
            let names: Vec<_> = columns.iter().map(|column| column.name.as_str()).collect();
            insert.returned_defaults(&names)
        }
        KeySource::Sequence(_) => vec![Some(0)],
    };
    let mut kept = BTreeMap::new();
    for (position, at) in shown.into_iter().enumerate() {
        if let Some(at) = at
            && let Some(values) = returned.values(position, &columns[at].kind)
            && !kept.contains_key(&at)
            && columns[at].may_keep(&values, succession).await
        {
            kept.insert(at, values);
        }
    }
    // A function would use the view too, with other privileges and the forced defaults.
    if kept.is_empty()
        || (first.is_mentioned && functions_may_use(server, returned.text, name).await?)
    {
        return Ok(Ok(None));
    }
    let sequences: Vec<u32> = kept.keys().filter_map(|at| columns[*at].sequence).collect();
    let (name, mut batch) = (escape_identifier(name), Batch::default());
    let drop = if matches!(source, KeySource::Sequence(_)) {
        batch.add(&format!("create temporary sequence {name} minvalue {}", kept[&0][0]), &[]);
        format!("drop sequence pg_temp.{name}")
    } else {
        let schema = escape_identifier(&first.schema);
        batch.add(&format!("create temporary view {name} as select * from {schema}.{name}"), &[]);
        for (at, values) in kept {
            let (column, kind) = (escape_identifier(&columns[at].name), &columns[at].kind);
            let (values, row) = (catalog::array(values.into_iter()), format!("'sempre.row_{at}'"));
            batch.add(&format!("select pg_catalog.set_config({row}, '0', true)"), &[]);
            let default = format!(
                "alter view pg_temp.{name} alter {column} set default ('{values}'::pg_catalog.{kind}[])\
                 [pg_catalog.set_config({row}, (pg_catalog.current_setting({row})::int + 1)::pg_catalog.text, true)::int]"
            );
            batch.add(&default, &[]);
        }
        format!("drop view pg_temp.{name}")
    };
    // A statement that is already prepared would keep using the permanent relation.
    batch.add("discard plans", &[]);
    let forced = Forced { drop, sequences };
    Ok(batch.run(server).await?.map(|_| Some(forced)).ok_or(ReplayFailure::GeneratedKey))
}

/// Removes what [`force`] created. Call it after the statement's ReadyForQuery, when its portal has
/// run to completion.
///
/// Fails if the replay has drawn a new value from the sequence of a kept one, before or during the
/// statement. The new value is the higher one, although it may have been the lower one at first.
pub(crate) async fn release(
    server: &mut Exchange<'_>,
    forced: Forced,
) -> Result<Result<(), ReplayFailure>, ExchangeError> {
    let mut batch = Batch::default();
    if !forced.sequences.is_empty() {
        let sequences = catalog::array(forced.sequences.iter().map(u32::to_string));
        batch.add(DRAWN, &[sequences.as_str()]);
    }
    batch.add(&forced.drop, &[]);
    // `currval` and `lastval` do not know the forced values. They must fail, not give older ones.
    batch.add("discard sequences", &[]);
    let is_in_order = batch.run(server).await?.is_some_and(|drawn| drawn.is_empty());
    Ok(if is_in_order { Ok(()) } else { Err(ReplayFailure::GeneratedKey) })
}

impl Returned<'_> {
    /// The values of a result column, as text that is safe in a string constant.
    fn values(&self, position: usize, kind: &str) -> Option<Vec<String>> {
        let is_binary = match self.formats {
            [all] => *all == 1,
            each => each.get(position) == Some(&1),
        };
        let value = |row: &Vec<u8>| {
            let Ok(Backend::DataRow(mut values)) = Backend::decode(b'D', row) else { return None };
            let bytes = values.nth(position)??;
            let text = as_text(bytes, if is_binary { kind } else { "text" })?;
            text.chars().all(|c| c.is_ascii_alphanumeric() || " +-:./".contains(c)).then_some(text)
        };
        self.rows.iter().map(value).collect()
    }
}

/// Converts a value from the binary format of its type.
fn as_text(bytes: &[u8], kind: &str) -> Option<String> {
    Some(match kind {
        "int2" => i16::from_be_bytes(bytes.try_into().ok()?).to_string(),
        "int4" => i32::from_be_bytes(bytes.try_into().ok()?).to_string(),
        "int8" => i64::from_be_bytes(bytes.try_into().ok()?).to_string(),
        "uuid" => format!("{:032x}", u128::from_be_bytes(bytes.try_into().ok()?)),
        "timestamp" | "timestamptz" => {
            let since_1970 = i64::from_be_bytes(bytes.try_into().ok()?).checked_add(EPOCH_US)?;
            jiff::Timestamp::from_microsecond(since_1970).ok()?.to_string()
        }
        _ => std::str::from_utf8(bytes).ok()?.to_owned(),
    })
}
