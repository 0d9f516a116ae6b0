//! Reads an INSERT or an UPDATE, and writes it again with constants in the place of its generated
//! values (ADR 93).

use super::{
    key_source::{Relation, is_alias},
    references::{qualified_name, word_at},
    tokens::Token::{self, Sign},
};
use std::{collections::BTreeMap, ops::Range};

/// The parts of an INSERT or an UPDATE. Positions are byte offsets in its text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Write {
    /// The table.
    pub table: Relation,
    /// The names that follow ON CONFLICT, if the statement has that clause.
    pub conflict: Option<Vec<String>>,
    form: Form,
    /// The column list or the targets of SET, if there are any.
    listed: Option<Vec<String>>,
    /// The end of the column list, or else the start of the source.
    list_end: usize,
    /// It has OVERRIDING SYSTEM VALUE.
    overrides: bool,
    source: Range<usize>,
    rows: Vec<Row>,
    returning: Vec<Output>,
}

/// The items of a row, and the position of its closing parenthesis.
type Row = (Vec<(Origin, Range<usize>)>, usize);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Form {
    Values,
    DefaultValues,
    Query,
    Update,
}

/// Where the value of a column comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// The column's default.
    Default,
    /// `now()`, or a keyword with that value.
    Now,
    /// Any other expression, or the old row.
    Given,
    /// The rows differ.
    Mixed,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Output {
    All,
    Column(String),
    Expression,
}

/// The constants for one column.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Constants {
    /// The name of a built-in type.
    pub kind: String,
    /// A value for each row, or one for all. None has a quote or a backslash.
    pub values: Vec<String>,
}

impl Constants {
    fn of_row(&self, row: usize) -> String {
        let value = self.values.get(row).or(self.values.first()).map_or("", String::as_str);
        format!(" '{value}'::pg_catalog.{} ", self.kind)
    }

    fn of_query(&self) -> String {
        if self.values.len() == 1 {
            return self.of_row(0);
        }
        let (values, kind) = (self.values.join("\",\""), &self.kind);
        format!("('{{\"{values}\"}}'::pg_catalog.{kind}[])[pg_catalog.row_number() over ()]")
    }
}

impl Write {
    pub(super) fn of(tokens: &[Token<'_>], spans: &[Range<usize>]) -> Option<Self> {
        let word = |at| word_at(tokens, at);
        let mut at = match (word(0), word(1)) {
            ("insert", "into") => 2,
            ("update", _) => 1,
            _ => return None,
        };
        let (table, length) = Relation::of(&tokens[at..])?;
        at += length;
        let clauses = split(tokens, at..tokens.len(), |at| word(at) == "returning");
        let outputs = clauses.get(1).map(|clause| items(tokens, clause.clone()));
        let returning = outputs.into_iter().flatten().map(|item| output(&tokens[item]));
        let mut write = Self {
            table,
            conflict: None,
            form: Form::Update,
            listed: None,
            list_end: 0,
            overrides: false,
            source: 0..0,
            rows: Vec::new(),
            returning: returning.collect::<Option<_>>()?,
        };
        match word(0) {
            "insert" => write.read_insert(tokens, spans, clauses[0].clone())?,
            _ => write.read_update(tokens, spans, clauses[0].clone())?,
        }
        Some(write)
    }

    fn read_update(
        &mut self,
        tokens: &[Token<'_>],
        spans: &[Range<usize>],
        head: Range<usize>,
    ) -> Option<()> {
        let is_clause = |at| matches!(word_at(tokens, at), "set" | "from" | "where");
        let (mut names, mut row) = (Vec::new(), Vec::new());
        for item in items(tokens, split(tokens, head, is_clause).get(1)?.clone()) {
            let [name, Sign('='), _, ..] = &tokens[item.clone()] else { return None };
            names.push(name.name()?.to_owned());
            row.push(cell(tokens, spans, item.start + 2..item.end)?);
        }
        (self.listed, self.rows) = (Some(names), vec![(row, 0)]);
        Some(())
    }

    fn read_insert(
        &mut self,
        tokens: &[Token<'_>],
        spans: &[Range<usize>],
        head: Range<usize>,
    ) -> Option<()> {
        let word = |at| word_at(tokens, at);
        let parts = split(tokens, head, |at| (word(at), word(at + 1)) == ("on", "conflict"));
        let names = |part: &Range<usize>| -> Vec<String> {
            tokens[part.clone()].iter().filter_map(Token::name).map(str::to_owned).collect()
        };
        self.conflict = parts.get(1).map(names);
        let (mut at, end) = (parts[0].start, parts[0].end);
        at += if word(at) == "as" { 2 } else { 0 };
        self.list_end = spans.get(at)?.start;
        if tokens.get(at) == Some(&Sign('(')) {
            let close = closing(tokens, at)?;
            let name = |item: Range<usize>| match &tokens[item] {
                [name] => name.name().map(str::to_owned),
                _ => None,
            };
            let listed = items(tokens, at + 1..close).into_iter().map(name);
            self.listed = Some(listed.collect::<Option<_>>()?);
            (self.list_end, at) = (spans[close].start, close + 1);
            self.overrides = (word(at), word(at + 1)) == ("overriding", "system");
            at += if self.overrides { 3 } else { 0 };
        }
        if at >= end {
            return None;
        }
        self.source = spans[at].start..spans[end - 1].end;
        self.form = match word(at) {
            "default" => Form::DefaultValues,
            "values" => Form::Values,
            // Only the server knows how many columns a query has.
            "select" if self.listed.is_some() => Form::Query,
            _ => return None,
        };
        if self.form == Form::Values {
            for row in items(tokens, at + 1..end) {
                let close = closing(tokens, row.start).filter(|close| close + 1 == row.end)?;
                let cells = items(tokens, row.start + 1..close);
                let cells = cells.into_iter().map(|item| cell(tokens, spans, item));
                self.rows.push((cells.collect::<Option<_>>()?, spans[close].start));
            }
        }
        Some(())
    }

    /// Whether it is an INSERT.
    pub fn inserts(&self) -> bool {
        self.form != Form::Update
    }

    /// Whether it names the columns that it has values for.
    pub fn lists_columns(&self) -> bool {
        self.listed.is_some()
    }

    /// Whether a column may get a default or the time.
    pub fn may_generate(&self) -> bool {
        let mut cells = self.rows.iter().flat_map(|(cells, _)| cells);
        self.inserts() || cells.any(|(origin, _)| *origin != Origin::Given)
    }

    /// The number of rows of an INSERT, if its text shows it.
    pub fn row_count(&self) -> Option<usize> {
        match self.form {
            Form::Values => Some(self.rows.len()),
            Form::DefaultValues => Some(1),
            Form::Query | Form::Update => None,
        }
    }

    /// The position of a column in the rows. `columns` are all columns of the table, in their order.
    fn position(&self, columns: &[&str], column: usize) -> Option<usize> {
        match &self.listed {
            Some(listed) => listed.iter().position(|name| name == columns[column]),
            None => self.rows.first().filter(|(cells, _)| column < cells.len()).map(|_| column),
        }
    }

    /// Where the value of the column with this index comes from.
    pub fn origin(&self, columns: &[&str], column: usize) -> Origin {
        let Some(position) = self.position(columns, column) else {
            return if self.inserts() { Origin::Default } else { Origin::Given };
        };
        let cells = self.rows.iter().map(|(cells, _)| cells.get(position));
        let origins = cells.map(|cell| cell.map_or(Origin::Mixed, |(origin, _)| *origin));
        origins.reduce(|a, b| if a == b { a } else { Origin::Mixed }).unwrap_or(Origin::Given)
    }

    /// For each column of the result, the index of the table's column that it shows.
    pub fn returned(&self, columns: &[&str]) -> Vec<Option<usize>> {
        let mut shown = Vec::new();
        for output in &self.returning {
            match output {
                Output::All => shown.extend((0..columns.len()).map(Some)),
                Output::Column(name) => shown.push(columns.iter().position(|known| known == name)),
                Output::Expression => shown.push(None),
            }
        }
        shown
    }

    /// The statement with constants for the columns with these indexes. The origin of each must be
    /// its default or the time. `quote` makes an identifier of a column's name.
    pub fn rewrite(
        &self,
        text: &str,
        (columns, quote): (&[&str], fn(&str) -> String),
        kept: &BTreeMap<usize, Constants>,
    ) -> String {
        let (mut edits, mut names, mut added) = (Vec::new(), Vec::new(), Vec::new());
        for (column, constants) in kept {
            let Some(position) = self.position(columns, *column) else {
                names.push(quote(columns[*column]));
                added.push(constants);
                continue;
            };
            for (row, (cells, _)) in self.rows.iter().enumerate() {
                edits.extend(cells.get(position).map(|it| (it.1.clone(), constants.of_row(row))));
            }
        }
        let of_row = |row| -> Vec<String> { added.iter().map(|it| it.of_row(row)).collect() };
        let more = |items: Vec<String>| {
            items.iter().flat_map(|it| [", ", it.as_str()]).collect::<String>()
        };
        let (start, end) = (self.source.start, self.source.end);
        let mut before = String::new();
        if self.listed.is_some() {
            edits.push((self.list_end..self.list_end, more(names)));
        } else {
            let given = self.rows.first().map_or(0, |(cells, _)| cells.len());
            let given = columns.iter().take(given).map(|name| quote(name));
            before = format!("({})", given.chain(names).collect::<Vec<_>>().join(", "));
        }
        before.push_str(if self.overrides { "" } else { " overriding system value " });
        match self.form {
            Form::Update => {}
            Form::DefaultValues => {
                edits.push((start..end, format!("{before}values ({})", of_row(0).join(","))));
            }
            Form::Values => {
                edits.push((start..start, before));
                for (row, (_, close)) in self.rows.iter().enumerate() {
                    edits.push((*close..*close, more(of_row(row))));
                }
            }
            Form::Query => {
                let values = more(added.iter().map(|it| it.of_query()).collect());
                edits.push((start..start, format!("{before}select *{values} from (")));
                edits.push((end..end, ") sempre_rows ".into()));
            }
        }
        edits.sort_by_key(|(span, _)| std::cmp::Reverse(span.start));
        let mut text = text.to_owned();
        edits.into_iter().for_each(|(span, with)| text.replace_range(span, &with));
        text
    }
}

/// Reads an item of VALUES, or the right side of an assignment.
fn cell(
    tokens: &[Token<'_>],
    spans: &[Range<usize>],
    item: Range<usize>,
) -> Option<(Origin, Range<usize>)> {
    let (first, rest) = tokens[item.clone()].split_first()?;
    let origin = match (first.word().unwrap_or_default(), rest) {
        ("default", []) => Origin::Default,
        ("now" | "transaction_timestamp", [Sign('('), Sign(')')]) | ("current_timestamp", []) => {
            Origin::Now
        }
        _ => Origin::Given,
    };
    Some((origin, spans[item.start].start..spans[item.end - 1].end))
}

/// Reads an item of RETURNING. `None`: its number of columns is unknown, or it may show an old row.
fn output(item: &[Token<'_>]) -> Option<Output> {
    let (name, rest) = qualified_name(item);
    match (&name[..], rest) {
        (["old" | "with", ..], _) => None,
        (_, [Sign('*')]) => Some(Output::All),
        ([.., column], _) if is_alias(rest) => Some(Output::Column((*column).to_owned())),
        _ if item.ends_with(&[Sign('*')]) => None,
        _ => Some(Output::Expression),
    }
}

/// The position of the parenthesis that closes the one at `open`.
fn closing(tokens: &[Token<'_>], open: usize) -> Option<usize> {
    let mut depth = 0;
    let length = tokens.get(open..)?.iter().position(|token| {
        depth += i32::from(*token == Sign('(')) - i32::from(*token == Sign(')'));
        depth <= 0
    });
    length.filter(|length| *length > 0).map(|length| open + length)
}

fn items(tokens: &[Token<'_>], range: Range<usize>) -> Vec<Range<usize>> {
    split(tokens, range, |at| tokens[at] == Sign(','))
}

/// Splits at the separators that are outside parentheses and brackets.
fn split(
    tokens: &[Token<'_>],
    range: Range<usize>,
    is_separator: impl Fn(usize) -> bool,
) -> Vec<Range<usize>> {
    let (mut parts, mut start, mut depth) = (Vec::new(), range.start, 0);
    for (at, token) in tokens.iter().enumerate().take(range.end).skip(range.start) {
        depth += i32::from(matches!(token, Sign('(' | '[')));
        depth -= i32::from(matches!(token, Sign(')' | ']')));
        if depth == 0 && is_separator(at) {
            parts.push(start..at);
            start = at + 1;
        }
    }
    parts.push(start..range.end);
    parts
}

#[cfg(test)]
mod tests {
    use super::{super::KeySource, *};

    const COLUMNS: [&str; 3] = ["id", "a", "at"];

    fn read(text: &str) -> Write {
        let Some(KeySource::Write(write)) = KeySource::of(text, None) else { panic!("{text}") };
        write
    }

    #[test]
    fn origins_of_the_returned_columns_are_found() {
        use Origin::{Default, Given, Mixed, Now};
        let cases: [(&str, &[Option<Origin>]); 5] = [
            (
                r#"INSERT INTO s."t" ("a") VALUES ($1), (f(1, 2)) RETURNING s."t"."id";"#,
                &[Some(Default)],
            ),
            (
                "insert into t as x (a) select 1 returning a, id + 1, x.id as b",
                &[Some(Given), None, Some(Default)],
            ),
            (
                "insert into t (id, a) values (default, 1), (default, default) returning *",
                &[Some(Default), Some(Mixed), Some(Default)],
            ),
            (
                "insert into t values (1, default, now()) returning t.*",
                &[Some(Given), Some(Default), Some(Now)],
            ),
            (
                "update t x set a = 1, at = CURRENT_TIMESTAMP where id = 1 returning at, id",
                &[Some(Now), Some(Given)],
            ),
        ];
        for (text, expected) in cases {
            let write = read(text);
            let origin = |at: Option<usize>| at.map(|at| write.origin(&COLUMNS, at));
            let found: Vec<_> = write.returned(&COLUMNS).into_iter().map(origin).collect();
            assert_eq!((&write.table.name[..], &found[..]), ("t", expected), "{text}");
        }
    }

    #[test]
    fn generated_values_become_constants() {
        for (text, column, expected) in [
            (
                "insert into t (a) values ('é'), ($1) on conflict (a) do nothing returning id",
                0,
                r#"insert into t (a, "id") ! values ('é', <5>), ($1, <6>) on conflict (a) do nothing returning id"#,
            ),
            (
                "insert into t values (default), (default)",
                0,
                r#"insert into t ("id") ! values (<5>), (<6>)"#,
            ),
            ("insert into t values (1)", 2, r#"insert into t ("id", "at") ! values (1, <5>)"#),
            ("insert into t default values;", 0, r#"insert into t ("id") ! values (<5>);"#),
            (
                "insert into t (a) select 1 -- one\nreturning id",
                0,
                r#"insert into t (a, "id") ! select *, ('{"5","6"}>[])[pg_catalog.row_number() over ()]
                   from (select 1) sempre_rows -- one returning id"#,
            ),
            (
                "update t set at=now(), a = 1 returning at",
                2,
                "update t set at=<5>, a = 1 returning at",
            ),
        ] {
            let constants = Constants { kind: "int8".into(), values: vec!["5".into(), "6".into()] };
            let quote = |name: &str| format!("{name:?}");
            let found = read(text).rewrite(text, (&COLUMNS, quote), &[(column, constants)].into());
            let found = found.replace("overriding system value", "!");
            let found = found.replace("'::pg_catalog.int8", ">");
            let found = found.replace("'5", "<5").replace("'6", "<6");
            let squeeze = |text: &str| text.split_whitespace().collect::<String>();
            assert_eq!(squeeze(&found), squeeze(expected), "{text}");
        }
    }
}
