//! Recognizes the statements whose generated values a replay can keep.

use super::{
    references::{is_in, qualified_name, word_at},
    tokens::{
        Token::{self, Sign},
        exact_tokens, located_tokens,
    },
    write::Write,
};
use std::ops::Range;

/// A statement that may generate or show values that a second execution would not repeat.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeySource {
    /// An INSERT or an UPDATE.
    Write(Write),
    /// A SELECT of `nextval`, `currval` or `lastval`, and nothing else.
    Sequence(SequenceCall),
}

/// The name of a table or a sequence.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Relation {
    /// The schema, or an empty string.
    pub schema: String,
    /// The name.
    pub name: String,
}

/// A call of a function on a sequence.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SequenceCall {
    /// It is `nextval`.
    pub draws: bool,
    /// The sequence. `None` for `lastval`.
    pub sequence: Option<Relation>,
    call: Range<usize>,
    argument: Option<Range<usize>>,
    /// The name of the result column, if no alias gives it.
    label: Option<String>,
}

impl Relation {
    /// Reads the name at the start of `tokens`. Returns it with its number of tokens.
    pub(super) fn of(tokens: &[Token<'_>]) -> Option<(Self, usize)> {
        let (parts, rest) = qualified_name(tokens);
        let (schema, name) = match parts[..] {
            [name] => ("", name),
            [schema, name] => (schema, name),
            _ => return None,
        };
        Some((Self { schema: schema.into(), name: name.into() }, tokens.len() - rest.len()))
    }
}

impl KeySource {
    /// Reads a text. `parameter` is the value of `$1`, if there is one. `None`: the text has another
    /// form, or several statements.
    pub fn of(text: &str, parameter: Option<&str>) -> Option<Self> {
        let (tokens, spans) = located_tokens(text);
        let tokens = tokens.strip_suffix(&[Sign(';')]).unwrap_or(&tokens);
        match word_at(tokens, 0) {
            _ if tokens.contains(&Sign(';')) => None,
            "select" => SequenceCall::of(tokens, &spans, parameter).map(Self::Sequence),
            _ => Write::of(tokens, &spans).map(Self::Write),
        }
    }
}

impl SequenceCall {
    fn of(tokens: &[Token<'_>], spans: &[Range<usize>], parameter: Option<&str>) -> Option<Self> {
        let (function, length) = Relation::of(&tokens[1..])?;
        let (open, close) = (1 + length, tokens.iter().position(|token| *token == Sign(')'))?);
        let is_known = matches!(&function.schema[..], "" | "pg_catalog")
            && is_in("nextval currval lastval", &function.name);
        if !is_known || tokens.get(open) != Some(&Sign('(')) || !is_alias(&tokens[close + 1..]) {
            return None;
        }
        let name = match &tokens[open + 1..close] {
            [] => None,
            [name] | [name, Sign(':'), Sign(':'), _] => Some(match name {
                Token::String(name) => &name[..],
                Token::Parameter(1) => parameter?,
                _ => return None,
            }),
            _ => return None,
        };
        let sequence = match name {
            Some(name) => Some(Relation::of(&exact_tokens(name))?.0),
            None => None,
        };
        Some(Self {
            draws: function.name == "nextval",
            sequence,
            call: spans[1].start..spans[close].end,
            argument: name.map(|_| spans[open].start..spans[close].end),
            label: (close + 1 == tokens.len()).then_some(function.name),
        })
    }

    /// The statement with `value` in the place of the call. It has the same parameter and column.
    pub fn rewrite(&self, text: &str, value: i64) -> String {
        let mut call = format!("'{value}'::pg_catalog.int8");
        if let Some(argument) = self.argument.clone() {
            let argument = &text[argument];
            call = format!("case when {argument}::pg_catalog.regclass is not null then {call} end");
        }
        let label = self.label.as_ref().map(|name| format!(" as {name}")).unwrap_or_default();
        format!("{} {call}{label} {}", &text[..self.call.start], &text[self.call.end..])
    }
}

/// Whether the tokens are `AS name`, or none.
pub(super) fn is_alias(tokens: &[Token<'_>]) -> bool {
    tokens.is_empty() || tokens.len() == 2 && word_at(tokens, 0) == "as"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn call_on_a_sequence_is_replaced_by_its_value() {
        let guarded = |argument: &str| {
            format!("case when ({argument})::pg_catalog.regclass is not null then VALUE end")
        };
        for (text, sequence, expected) in [
            ("SELECT LASTVAL()", None, "SELECT VALUE as lastval".to_owned()),
            ("select currval($1) as id;", Some("q"), format!("select {} as id;", guarded("$1"))),
            (
                r#"select pg_catalog.nextval ('s."Q"')"#,
                Some("Q"),
                format!("select {} as nextval", guarded(r#"'s."Q"'"#)),
            ),
        ] {
            let Some(KeySource::Sequence(call)) = KeySource::of(text, Some("q")) else {
                panic!("{text}")
            };
            assert_eq!(call.sequence.as_ref().map(|it| &it.name[..]), sequence);
            let rewritten = call.rewrite(text, 7).replace("'7'::pg_catalog.int8", "VALUE");
            assert!(rewritten.split_whitespace().eq(expected.split(' ')), "{rewritten}");
        }
    }

    #[test]
    fn other_forms_are_not_recognized() {
        for text in [
            "insert into t (a) values (1) returning id; select 1",
            "insert into t select 1 returning id",
            "with a as (select 1) insert into t (a) values (1) returning id",
            "update t set (a, b) = (now(), 1) returning a",
            "select nextval('q') from t",
            "select other.nextval('q')",
            "select currval($1)",
            "select",
            "",
        ] {
            assert_eq!(KeySource::of(text, None), None, "{text}");
        }
    }
}
