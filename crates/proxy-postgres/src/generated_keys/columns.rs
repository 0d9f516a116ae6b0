//! Reads the columns of a table, and the sources of their defaults.

use crate::{
    admission::catalog::{self, Position},
    exchange::{Exchange, ExchangeError},
};
use sempre_wire::pg::state::{Origin, Relation};

const COLUMNS: &str = include_str!("columns.sql");

/// Where the default of a column gets a value that a replay can keep.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Source {
    /// The ascending sequence with this OID.
    Sequence(u32),
    /// A random UUID.
    Random,
    /// The start time of the transaction.
    Now,
    /// The running clock.
    Clock,
}

/// A row of `columns.sql`.
pub(crate) struct Column {
    pub name: String,
    /// The type, or nothing if no constant can have it.
    pub(super) kind: String,
    pub(super) source: Option<Source>,
    default: String,
    /// The type with its precision.
    exact_kind: String,
    pub(super) database: u32,
    pub(super) table_has_trigger: bool,
    /// `sempre.replay_timestamps` is on.
    pub(super) keeps_any_time: bool,
}

impl Column {
    fn of(row: Vec<String>) -> Option<Self> {
        let [name, kind, source, sequence, default, exact_kind, database, trigger, any_time] =
            <[String; 9]>::try_from(row).ok()?;
        let source = match source.as_str() {
            "sequence" => Some(Source::Sequence(sequence.parse().ok()?)),
            "random" => Some(Source::Random),
            "now" => Some(Source::Now),
            "clock" => Some(Source::Clock),
            _ => None,
        };
        let (table_has_trigger, keeps_any_time) = (trigger == "t", any_time == "t");
        let database = database.parse().ok()?;
        Some(Self {
            name,
            kind,
            source,
            default,
            exact_kind,
            database,
            table_has_trigger,
            keeps_any_time,
        })
    }

    /// Whether the default calls a function that is not known, and so may draw from a sequence.
    pub(super) fn may_draw(&self) -> bool {
        self.source.is_none() && self.default.contains('(')
    }

    /// The expression and the type of the column's value, if it depends only on `now()`.
    pub(super) fn time_from(&self, origin: Origin) -> Option<(String, String)> {
        let expression = match origin {
            Origin::Default if self.source == Some(Source::Now) => &self.default[..],
            Origin::Now if self.kind.starts_with("timestamp") => "now()",
            _ => return None,
        };
        Some((expression.to_owned(), self.exact_kind.clone()))
    }

    /// The columns of a plain table, or the one of a sequence. Any other relation has none. The
    /// session is in a transaction block.
    pub async fn all(
        server: &mut Exchange<'_>,
        relation: &Relation,
    ) -> Result<Vec<Self>, ExchangeError> {
        let names = [relation.schema.as_str(), relation.name.as_str()];
        let answer = catalog::query(server, Position::InBlock, COLUMNS, &names).await?;
        let columns = answer.and_then(|answer| answer.rows.into_iter().map(Self::of).collect());
        Ok(columns.unwrap_or_default())
    }
}
