//! Makes a replayed statement generate the values that its client has seen (ADR 93).
//!
//! The statement is written again with these values as constants. What cannot be kept is generated
//! anew, and the comparison of the results decides.

mod columns;
#[cfg(test)]
mod tests;

pub(crate) use columns::Column;

use crate::{
    admission::catalog::{self, Batch},
    exchange::{Exchange, ExchangeError},
};
use columns::Source;
use postgres_protocol::escape::escape_identifier;
use sempre_model::{
    Generation, MemberId,
    replay::{ReplayFailure, SequenceValue},
};
use sempre_route::Verifier;
use sempre_wire::pg::{
    Backend,
    state::{Constants, KeySource, Origin, SequenceCall, Write},
};
use std::collections::BTreeMap;

/// Has a row if the transaction has drawn from one of the sequences `$1`. `nextval` holds this lock
/// until the transaction ends, also in a trigger and after a rollback to a savepoint.
const DRAWN: &str = "select 1 from pg_catalog.pg_locks \
    where pid operator(pg_catalog.=) pg_catalog.pg_backend_pid() \
    and mode operator(pg_catalog.=) 'RowExclusiveLock' \
    and relation operator(pg_catalog.=) any ($1::pg_catalog.oid[])";
/// The epoch of binary timestamps, 2000-01-01, in microseconds of Unix time.
const EPOCH_US: i64 = 946_684_800_000_000;

/// What a client has seen of one statement.
pub(crate) struct Returned<'a> {
    pub text: &'a str,
    /// The value of `$1`.
    pub parameter: Option<&'a str>,
    /// The result formats of the Bind. Empty: text.
    pub formats: Vec<i16>,
    /// The bodies of the DataRow messages.
    pub rows: Vec<Vec<u8>>,
}

/// The change of primary that interrupted the transaction.
pub(crate) struct Succession<'a> {
    pub verifier: &'a dyn Verifier,
    /// The new primary.
    pub member: &'a MemberId,
    /// The generation of the server that gave the client its values.
    pub lost: Generation,
}

/// The reading of the clock that a replay has kept. It is earlier than any that the replay takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum KeptTime {
    /// A reading of the running clock, as in `uuidv7()`. No replayed statement may take a new one.
    Clock,
    /// `now()`. No statement of the transaction may take a new one.
    Now,
}

/// The values that one replay has kept so far.
#[derive(Default)]
pub(crate) struct Keeper {
    pub time: Option<KeptTime>,
    pub has_kept_key: bool,
    /// The value of each expression that depends only on `now()`; see [`Column::time_from`].
    times: BTreeMap<(String, String), String>,
    /// The kept key that the following `currval` or `lastval` has shown.
    last: Option<i64>,
}

/// A statement with constants. [`release`] must follow it.
pub(crate) struct Forced {
    pub text: String,
    /// The sequences of the kept values.
    sequences: Vec<u32>,
}

/// Whether a statement only asks for `currval` or `lastval`. Its result shows all that it does.
pub(crate) fn reads_last_value(text: &[u8]) -> bool {
    let source = str::from_utf8(text).ok().and_then(|text| KeySource::of(text, Some("any")));
    matches!(source, Some(KeySource::Sequence(call)) if !call.draws)
}

impl Succession<'_> {
    /// Whether no other client can get one of these values from the source of `column`.
    async fn allows(&self, column: &Column, values: &[String]) -> bool {
        let Some(Source::Sequence(sequence)) = column.source else { return true };
        let highest =
            values.iter().try_fold(i64::MIN, |max, value| Some(max.max(value.parse().ok()?)));
        let Some(value) = highest else { return false };
        let seen =
            SequenceValue { generation: self.lost, database: column.database, sequence, value };
        self.verifier.is_reserved(self.member, &seen).await
    }
}

impl Keeper {
    /// The statement to run in the place of `seen`, if it has values to keep. `next` is the statement
    /// that followed it. The session is in a transaction block.
    pub async fn force(
        &mut self,
        server: &mut Exchange<'_>,
        (seen, next): (&Returned<'_>, Option<&Returned<'_>>),
        succession: &Succession<'_>,
    ) -> Result<Option<Forced>, ExchangeError> {
        let forced = match KeySource::of(seen.text, seen.parameter) {
            Some(KeySource::Sequence(call)) => self.call(server, &call, seen, succession).await?,
            Some(KeySource::Write(write)) if write.may_generate() => {
                self.write(server, &write, (seen, next), succession).await?
            }
            _ => None,
        };
        self.has_kept_key |= forced.as_ref().is_some_and(|it| !it.sequences.is_empty());
        Ok(forced)
    }

    async fn call(
        &mut self,
        server: &mut Exchange<'_>,
        call: &SequenceCall,
        seen: &Returned<'_>,
        succession: &Succession<'_>,
    ) -> Result<Option<Forced>, ExchangeError> {
        let forced = |value, sequences| Forced { text: call.rewrite(seen.text, value), sequences };
        let Some(name) = call.sequence.as_ref().filter(|_| call.draws) else {
            return Ok(self.last.take().map(|value| forced(value, Vec::new())));
        };
        let Some(value) = seen.integer() else { return Ok(None) };
        Ok(match &Column::all(server, name).await?[..] {
            [column @ Column { source: Some(Source::Sequence(oid)), .. }] => {
                let is_allowed = succession.allows(column, &[value.to_string()]).await;
                is_allowed.then(|| forced(value, vec![*oid]))
            }
            _ => None,
        })
    }

    async fn write(
        &mut self,
        server: &mut Exchange<'_>,
        write: &Write,
        (seen, next): (&Returned<'_>, Option<&Returned<'_>>),
        succession: &Succession<'_>,
    ) -> Result<Option<Forced>, ExchangeError> {
        let next = next.filter(|next| reads_last_value(next.text.as_bytes()));
        // An upsert that skipped a row does not show which one.
        let is_whole = write.conflict.is_none() || write.row_count() == Some(seen.rows.len());
        if !is_whole || seen.rows.is_empty() && next.is_none() && self.times.is_empty() {
            return Ok(None);
        }
        let columns = Column::all(server, &write.table).await?;
        let names: Vec<_> = columns.iter().map(|column| column.name.as_str()).collect();
        let mut shown = BTreeMap::new();
        for (position, at) in write.returned(&names).into_iter().enumerate() {
            if let Some(at) = at
                && let Some(values) = seen.values(position, &columns[at].kind)
            {
                shown.entry(at).or_insert(values);
            }
        }
        let last = match next {
            Some(next) => last_key(server, write, (seen, next), &columns).await?,
            None => None,
        };
        if let Some((at, value)) = last {
            shown.entry(at).or_insert_with(|| vec![value.to_string()]);
        }
        // The row of an upsert may be an old one, with an old time.
        for (at, values) in shown.iter().filter(|_| write.conflict.is_none()) {
            if let Some(time) = columns[*at].time_from(write.origin(&names, *at)) {
                self.times.entry(time).or_insert_with(|| values[0].clone());
            }
        }
        let (mut kept, mut sequences) = (BTreeMap::new(), Vec::new());
        for (at, column) in columns.iter().enumerate() {
            let origin = write.origin(&names, at);
            let time = column.time_from(origin);
            let source = match time {
                Some(_) => Some(Source::Now),
                // The rows of an UPDATE have no order in which their values could be given.
                None => column.source.filter(|_| origin == Origin::Default && write.inserts()),
            };
            let same = time.and_then(|time| self.times.get(&time));
            let values = shown.remove(&at).or_else(|| same.map(|time| vec![time.clone()]));
            // The row that an upsert proposes would have the values of the existing one.
            let is_used = write.conflict.as_ref().is_some_and(|it| it.contains(&column.name));
            let (Some(source), Some(values), false) = (source, values, is_used) else { continue };
            if !succession.allows(column, &values).await {
                continue;
            }
            match source {
                Source::Sequence(oid) => sequences.push(oid),
                Source::Now if !column.keeps_any_time => self.time = Some(KeptTime::Now),
                Source::Clock if !column.keeps_any_time => {
                    self.time = self.time.max(Some(KeptTime::Clock));
                }
                Source::Random | Source::Now | Source::Clock => {}
            }
            kept.insert(at, Constants { kind: column.kind.clone(), values });
        }
        self.last = last.and_then(|(at, _)| kept.get(&at)?.values[0].parse().ok());
        let text = write.rewrite(seen.text, (&names, escape_identifier), &kept);
        Ok((!kept.is_empty()).then_some(Forced { text, sequences }))
    }
}

/// The column and the value of the key that `next`, a `currval` or `lastval`, has shown of `write`.
async fn last_key(
    server: &mut Exchange<'_>,
    write: &Write,
    (seen, next): (&Returned<'_>, &Returned<'_>),
    columns: &[Column],
) -> Result<Option<(usize, i64)>, ExchangeError> {
    let Some(KeySource::Sequence(call)) = KeySource::of(next.text, next.parameter) else {
        return Ok(None);
    };
    let names: Vec<_> = columns.iter().map(|column| column.name.as_str()).collect();
    // Any default that is not understood may draw too.
    let mut drawing = columns.iter().enumerate().filter(|(at, column)| {
        let is_sequence = matches!(column.source, Some(Source::Sequence(_)));
        write.origin(&names, *at) != Origin::Given && (is_sequence || column.may_draw())
    });
    let (Some((at, column)), None) = (drawing.next(), drawing.next()) else { return Ok(None) };
    let is_only_draw = write.row_count() == Some(1)
        && write.conflict.is_none()
        && !column.table_has_trigger
        && !seen.text.to_ascii_lowercase().contains("nextval");
    let is_its_sequence = match &call.sequence {
        Some(name) => Column::all(server, name).await?.iter().any(|it| it.source == column.source),
        None => true,
    };
    Ok(next.integer().filter(|_| is_only_draw && is_its_sequence).map(|value| (at, value)))
}

/// Completes a forced statement. Call it when the statement's portal has run to completion.
///
/// Fails if the replay has drawn a new value from the sequence of a kept one, before or during the
/// statement. The new value is the higher one, although it may have been the lower one at first.
pub(crate) async fn release(
    server: &mut Exchange<'_>,
    forced: &Forced,
) -> Result<Result<(), ReplayFailure>, ExchangeError> {
    if forced.sequences.is_empty() {
        return Ok(Ok(()));
    }
    let mut batch = Batch::default();
    batch.add(DRAWN, &[&catalog::array(forced.sequences.iter().map(u32::to_string))]);
    // `currval` and `lastval` do not know the kept values. They must fail, not give older ones.
    batch.add("discard sequences", &[]);
    let is_in_order = batch.run(server).await?.is_some_and(|drawn| drawn.is_empty());
    Ok(if is_in_order { Ok(()) } else { Err(ReplayFailure::GeneratedKey) })
}

impl Returned<'_> {
    /// Whether the result may have a generated value.
    pub fn may_show_keys(&self) -> bool {
        !self.rows.is_empty()
            && match KeySource::of(self.text, self.parameter) {
                Some(KeySource::Write(write)) => write.may_generate(),
                Some(KeySource::Sequence(_)) => true,
                None => false,
            }
    }

    /// The `bigint` in the only row.
    fn integer(&self) -> Option<i64> {
        let [value] = &self.values(0, "int8")?[..] else { return None };
        value.parse().ok()
    }

    /// The values of a result column, as text that is safe in a string constant. `None` if there is
    /// no row or no type.
    fn values(&self, position: usize, kind: &str) -> Option<Vec<String>> {
        if self.rows.is_empty() || kind.is_empty() {
            return None;
        }
        let is_binary = match &self.formats[..] {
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
