//! Rewrites the output of `SHOW CREATE TABLE` for a copy. The module is pure.

use crate::undo::sql::{self, Edit, Kind, Token, edited, tokens};
use sempre_mysql::identifier;

/// Which foreign keys a copy keeps. A key to a live table would restrict changes of that table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ForeignKeys {
    All,
    WithinDatabase,
    None,
}

/// The differences between a copy and its original.
pub(super) struct Changes<'a> {
    /// The name of the copy.
    pub name: &'a str,
    pub foreign_keys: ForeignKeys,
    /// Lets the server name the check constraints. MySQL's names are unique within a database.
    pub renames_checks: bool,
}

/// The statement that creates the copy, and the names of the foreign keys that it lacks.
pub(super) fn rewrite(definition: &[u8], changes: &Changes) -> (Vec<u8>, Vec<String>) {
    let tokens = tokens(definition, "");
    let (mut edits, mut omitted) = (Vec::<Edit>::new(), Vec::new());
    edits.extend(tokens.get(2).map(|name| (name.span.clone(), identifier(changes.name).into())));
    for item in items(&tokens) {
        let [separator, constraint, name, kind, rest @ ..] = item else { continue };
        if !constraint.is("CONSTRAINT") {
            continue;
        }
        let is_external = rest.windows(3).any(|next| next[0].is("REFERENCES") && next[2].is("."));
        let is_kept = match changes.foreign_keys {
            ForeignKeys::All => true,
            ForeignKeys::WithinDatabase => !is_external,
            ForeignKeys::None => false,
        };
        if kind.is("FOREIGN") && !is_kept {
            edits.push((separator.span.start..rest.last().unwrap_or(kind).span.end, Vec::new()));
            omitted.extend(name.name());
        } else if kind.is("CHECK") && changes.renames_checks {
            edits.push((constraint.span.start..kind.span.start, Vec::new()));
        }
    }
    // MariaDB shows a binary default as it is, which a UTF-8 client cannot send.
    let is_binary =
        |token: &&Token| token.kind == Kind::Text && str::from_utf8(token.text).is_err();
    for token in tokens.iter().filter(is_binary) {
        let mut literal = b" ".to_vec();
        sql::push_hex(&mut literal, &token.value);
        edits.push((token.span.clone(), literal));
    }
    (edited(definition, edits), omitted)
}

/// The column of [`with_primary_key`].
pub(super) const ADDED_KEY: &str = "sempre_row";

/// Adds an invisible primary key to a statement of [`rewrite`].
pub(super) fn with_primary_key(statement: &[u8]) -> Vec<u8> {
    let column = format!("({ADDED_KEY} BIGINT UNSIGNED AUTO_INCREMENT INVISIBLE PRIMARY KEY,");
    let open = tokens(statement, "").into_iter().find(|token| token.is("("));
    edited(statement, Vec::from_iter(open.map(|open| (open.span, column.into()))))
}

/// Changes the storage engine of a statement of [`rewrite`] and of its partitions.
pub(super) fn with_engine(statement: &[u8], engine: &str) -> Vec<u8> {
    let tokens = tokens(statement, "");
    let options = tokens.windows(3).filter(|next| next[0].is("ENGINE") && next[1].is("="));
    edited(
        statement,
        options.map(|next| (next[2].span.clone(), identifier(engine).into())).collect(),
    )
}

/// A literal in which the server may show a character outside the Basic Multilingual Plane as `?`.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Doubtful {
    pub column: String,
    /// The value that selects the literal when it is inserted into the column.
    pub value: String,
    pub span: std::ops::Range<usize>,
}

/// The doubtful defaults, and the doubtful members of ENUM and SET types.
pub(super) fn doubtful_literals(definition: &[u8]) -> Vec<Doubtful> {
    let (tokens, mut found) = (tokens(definition, ""), Vec::new());
    for item in items(&tokens) {
        let [_, name, kind, rest @ ..] = item else { continue };
        let Some(column) = name.name().filter(|_| name.kind == Kind::Quoted) else { continue };
        let mut add = |token: &Token, value: String| {
            if token.kind == Kind::Text && token.text.contains(&b'?') {
                found.push(Doubtful { column: column.clone(), value, span: token.span.clone() });
            }
        };
        let members = rest.iter().take_while(|token| !token.is(")"));
        for (index, member) in members.filter(|token| token.kind == Kind::Text).enumerate() {
            match kind.is("SET") {
                true => add(member, (1u64 << index).to_string()),
                false => add(member, (index + 1).to_string()),
            }
        }
        if let Some(pair) = rest.windows(2).find(|pair| pair[0].is("DEFAULT")) {
            add(&pair[1], "DEFAULT".into());
        }
    }
    found
}

/// The columns, indexes and constraints, each after the parenthesis or comma that precedes it.
fn items<'a>(tokens: &'a [Token<'a>]) -> Vec<&'a [Token<'a>]> {
    let (mut items, mut start, mut depth) = (Vec::new(), 0, 0);
    for (at, token) in tokens.iter().enumerate() {
        match (token.text, depth) {
            (b"(", 0) => (start, depth) = (at, 1),
            (b"(", _) => depth += 1,
            (b",", 1) => items.push(&tokens[std::mem::replace(&mut start, at)..at]),
            (b")", 1) => {
                items.push(&tokens[start..at]);
                break;
            }
            (b")", _) => depth -= 1,
            _ => {}
        }
    }
    items
}

#[cfg(test)]
mod tests {
    use super::*;

    const TABLE: &[u8] =
        b"CREATE TABLE `t` (`a` enum('x','?') DEFAULT '?', `b` binary(2) DEFAULT '\xff\\0', \
        CONSTRAINT `in` FOREIGN KEY (`a`, `b`) REFERENCES `p` (`a`, `b`) ON DELETE CASCADE, \
        CONSTRAINT `c` CHECK (`a` <> ', CONSTRAINT `x` FOREIGN'), \
        CONSTRAINT `out` FOREIGN KEY (`a`) REFERENCES `e`.`p` (`a`)) PARTITION BY KEY (`a`)";

    #[test]
    fn copy_loses_foreign_keys_and_check_names() {
        let changes = Changes { name: "n`", foreign_keys: ForeignKeys::None, renames_checks: true };
        let (statement, omitted) = rewrite(TABLE, &changes);
        assert_eq!(
            String::from_utf8(statement).unwrap(),
            "CREATE TABLE `n``` (`a` enum('x','?') DEFAULT '?', `b` binary(2) DEFAULT  x'ff00', \
             CHECK (`a` <> ', CONSTRAINT `x` FOREIGN')) PARTITION BY KEY (`a`)"
        );
        assert_eq!(omitted, ["in", "out"]);
        let changes = Changes { foreign_keys: ForeignKeys::WithinDatabase, ..changes };
        assert_eq!(rewrite(TABLE, &changes).1, ["out"]);
    }

    #[test]
    fn question_marks_in_members_and_defaults_are_doubtful() {
        let found = doubtful_literals(TABLE);
        let found: Vec<_> = found.iter().map(|it| (&it.column[..], &it.value[..])).collect();
        assert_eq!(found, [("a", "2"), ("a", "DEFAULT")]);
    }
}
