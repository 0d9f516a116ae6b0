//! Lists the objects that statements may use, for the admission of a replay.
//!
//! The text is not parsed. Every identifier counts as a possible relation, type or schema, so the
//! list may be too long, but never too short. The server's catalog says what the names are.

use super::tokens::{
    Token::{self, Quoted, Sign, Word},
    exact_tokens,
};
use std::collections::BTreeSet;

/// The statements that may run again.
const ADMITTED: &str = "select values table with insert update delete merge show set reset lock \
    notify declare fetch move close deallocate begin start savepoint release commit end rollback abort";
/// The other commands. PL/pgSQL needs this list, because its assignments begin with any word.
const EXCLUDED: &str = "abort alter analyse analyze checkpoint cluster comment commit copy \
    deallocate discard do drop explain grant import listen load prepare reassign refresh reindex \
    repack revoke rollback security start truncate unlisten vacuum";

/// Why statements must not run again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exclusion {
    /// They turn `sempre.replay` off.
    Disabled,
    /// They may have an effect that a rollback does not undo, or were not understood.
    Unsafe,
}

/// The language of a text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Language {
    /// A client's statements, or the body of an SQL function.
    Sql,
    /// The body of a PL/pgSQL function.
    PlPgSql,
}

/// What all texts that were read may use.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct References {
    /// Each name with its use: `r` any, `f` a call, `i` INSERT, `u` UPDATE, `d` DELETE. `t` is
    /// for the OID of a type.
    pub names: BTreeSet<(char, String)>,
    /// The characters that may be part of an operator.
    pub signs: BTreeSet<char>,
    /// The search path may change, so that a name may belong to any schema.
    pub any_schema: bool,
    /// A statement changes rows or sends a notification.
    pub writes: bool,
    /// A text has a backslash or a character outside ASCII. It was read correctly only if the
    /// encoding is UTF-8 and `standard_conforming_strings` is on.
    pub needs_standard_syntax: bool,
}

pub(super) fn is_in(list: &str, word: &str) -> bool {
    list.split(' ').any(|known| known == word)
}

pub(super) fn word_at<'a>(tokens: &'a [Token<'_>], at: usize) -> &'a str {
    tokens.get(at).and_then(Token::word).unwrap_or_default()
}

fn require(is_safe: bool) -> Result<(), Exclusion> {
    if is_safe { Ok(()) } else { Err(Exclusion::Unsafe) }
}

impl References {
    /// Adds a text.
    pub fn read(&mut self, text: &[u8], language: Language) -> Result<(), Exclusion> {
        let text = std::str::from_utf8(text).map_err(|_| Exclusion::Unsafe)?;
        let has_backslash = text.contains('\\');
        self.needs_standard_syntax |= has_backslash || !text.is_ascii();
        let tokens = exact_tokens(text);
        // The lexer does not know that a continued string keeps its backslash escapes.
        let continues = |pair: &[Token<'_>]| matches!(pair, [Token::String(_), Token::String(_)]);
        require(!(has_backslash && tokens.windows(2).any(continues)))?;
        let mut has_ended = false;
        for statement in tokens.split(|token| *token == Sign(';')).filter(|part| !part.is_empty()) {
            if language == Language::Sql {
                // What precedes a COMMIT in the same text may have been committed.
                require(!has_ended)?;
                has_ended = self.command(statement)?;
                // The names of savepoints and of statements vary, and name no object.
                if is_in("savepoint release rollback deallocate", word_at(statement, 0)) {
                    continue;
                }
            }
            for at in 0..statement.len() {
                self.token(statement, at, language)?;
            }
        }
        Ok(())
    }

    /// Whether these references include all of `other`.
    pub fn includes(&self, other: &Self) -> bool {
        self.names.is_superset(&other.names) && self.signs.is_superset(&other.signs)
    }

    /// Checks the kind of an SQL statement. Returns whether it ends the transaction.
    fn command(&mut self, statement: &[Token<'_>]) -> Result<bool, Exclusion> {
        let verb = word_at(statement, 0);
        require(is_in(ADMITTED, verb) || statement[0] == Sign('('))?;
        self.command_effects(statement)?;
        let has = |word: &str| statement.iter().any(|token| token.word() == Some(word));
        let ends = is_in("commit end rollback abort", verb) && !has("to");
        require(!(ends && (has("prepared") || has("chain"))))?;
        Ok(ends)
    }

    fn command_effects(&mut self, statement: &[Token<'_>]) -> Result<(), Exclusion> {
        let verb = word_at(statement, 0);
        self.writes |= verb == "notify";
        if !is_in("set reset", verb) {
            return Ok(());
        }
        let mut rest = &statement[1..];
        if is_in("local session", word_at(rest, 0)) && rest.get(1) != Some(&Sign('.')) {
            rest = &rest[1..];
        }
        let (parts, rest) = qualified_name(rest);
        let value = match rest {
            [_, Token::String(value)] => &value[..],
            _ => word_at(rest, 1),
        };
        self.setting(&parts.join("."), value)
    }

    /// Notes that a setting changes. `value` is empty if it is unknown.
    pub fn setting(&mut self, name: &str, value: &str) -> Result<(), Exclusion> {
        match name.to_ascii_lowercase().as_str() {
            "sempre.replay" if !is_in("on true exact", value) => return Err(Exclusion::Disabled),
            // The search path can contain the name of the role.
            "search_path"
            | "schema"
            | "role"
            | "session"
            | "authorization"
            | "session_authorization" => self.any_schema = true,
            // These change how later statements are read, or are not undone by a rollback.
            "all" | "names" | "client_encoding" | "standard_conforming_strings" | "seed" => {
                return Err(Exclusion::Unsafe);
            }
            name => require(!name.contains('\\'))?,
        }
        Ok(())
    }

    fn token(&mut self, all: &[Token<'_>], at: usize, language: Language) -> Result<(), Exclusion> {
        let (previous, rest) = (all[..at].last(), &all[at + 1..]);
        if let Sign(sign) = all[at] {
            self.signs.insert(sign);
            return require(!sign.is_control());
        }
        let Some(name) = all[at].name() else { return Ok(()) };
        let word = word_at(all, at);
        if word.starts_with(|first: char| first.is_ascii_digit()) {
            // Version 14 reads `1from` as two tokens.
            return require(word.bytes().all(|byte| byte.is_ascii_digit() || byte == b'e'));
        }
        require(!name.starts_with("pg_temp"))?;
        self.names.insert(('r', name.to_owned()));
        // `row.name` calls the function `name` if there is no such column.
        let is_field = previous == Some(&Sign('.'));
        if is_field || rest.first() == Some(&Sign('(')) {
            self.names.insert(('f', name.to_owned()));
        }
        if name == "set_config" {
            match rest {
                [Sign('('), Token::String(name), Sign(','), ..]
                | [Sign('('), Token::String(name), Sign(':'), Sign(':'), Word(_), Sign(','), ..] => {
                    self.setting(name, "")?;
                }
                _ => return Err(Exclusion::Unsafe),
            }
        }
        let before = previous.and_then(Token::word).unwrap_or_default();
        if language == Language::PlPgSql {
            require(is_field || !is_in("execute call create", word))?;
            if at == 0 || is_in("begin then else loop", before) {
                // `THEN DO NOTHING` is part of MERGE.
                require(!is_in(EXCLUDED, word) || word_at(rest, 0) == "nothing")?;
                self.command_effects(&all[at..])?;
            }
        }
        match (before, word) {
            ("skip", "locked") | ("with", "hold") => return Err(Exclusion::Unsafe),
            (_, "u") => require(!matches!(rest, [Sign('&'), Quoted(_), ..]))?,
            ("insert", "into") => {
                // ON CONFLICT DO UPDATE.
                let updates = (0..rest.len())
                    .any(|at| (word_at(rest, at), word_at(rest, at + 1)) == ("do", "update"));
                self.target(if updates { "iu" } else { "i" }, rest);
            }
            ("merge", "into") => self.target("iud", rest),
            // SELECT INTO creates a table.
            (_, "into") => require(language == Language::PlPgSql)?,
            ("delete", "from") => self.target("d", rest),
            ("for" | "key", "update") => {}
            (_, "update") => self.target("u", rest),
            _ => {}
        }
        Ok(())
    }

    /// Notes the table that a statement changes.
    fn target(&mut self, uses: &str, tokens: &[Token<'_>]) {
        self.writes = true;
        let is_prefix = |token: &&Token<'_>| token.word() == Some("only") || **token == Sign('(');
        let (parts, _) = qualified_name(&tokens[tokens.iter().take_while(is_prefix).count()..]);
        if let Some(table) = parts.last() {
            self.names.extend(uses.chars().map(|kind| (kind, (*table).to_owned())));
        }
    }
}

/// Splits off the parts of a name such as `schema.table`.
pub(super) fn qualified_name<'a, 'b>(mut rest: &'a [Token<'b>]) -> (Vec<&'a str>, &'a [Token<'b>]) {
    let mut parts = Vec::new();
    while let Some(part) = rest.first().and_then(Token::name) {
        parts.push(part);
        rest = &rest[1..];
        let [Sign('.'), after @ ..] = rest else { break };
        rest = after;
    }
    (parts, rest)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str, language: Language) -> Result<References, Exclusion> {
        let mut references = References::default();
        references.read(text.as_bytes(), language).map(|()| references)
    }

    #[test]
    fn targets_and_calls_are_found() {
        for (text, want) in [
            ("select 'f(' from t for no key update -- g(\r, h ()", "fh"),
            (r#"UPDATE ONLY (s."T") SET a = 1"#, "fT fonly uT"),
            ("with d as(delete from a) insert into b select 1", "da fas ib"),
            ("insert into a values (1) on conflict do update set b = 1", "fvalues ia ua uset"),
            ("merge into a using b on true when matched then delete", "da ia ua"),
        ] {
            let names = read(text, Language::Sql).unwrap().names.into_iter();
            let names = names.filter(|(kind, _)| *kind != 'r');
            let names: Vec<_> = names.map(|(kind, name)| format!("{kind}{name}")).collect();
            assert_eq!(names.join(" "), want, "{text}");
        }
    }

    #[test]
    fn excluded_and_obscure_texts_are_refused() {
        for text in [
            "copy t from stdin",
            "select 1; call p()",
            "do $$ begin end $$",
            "execute p",
            "prepare transaction 'x'",
            "commit prepared 'x'",
            "commit and chain",
            "insert into t values (1); commit; select 1",
            "select * into u from t",
            "select * from t for update skip /**/ locked",
            "declare c cursor with hold for select 1",
            "select * from pg_temp.t",
            "select set_config($1, 'off', true)",
            "set standard_conforming_strings = off",
            r#"select U&"\0066"()"#,
            "select e'a'\n'\\'', f() --'",
            "select 1from t",
        ] {
            assert_eq!(read(text, Language::Sql), Err(Exclusion::Unsafe), "{text}");
        }
        for body in ["begin return query execute q; end", "begin if a then commit; end if; end"] {
            assert_eq!(read(body, Language::PlPgSql), Err(Exclusion::Unsafe), "{body}");
        }
    }

    #[test]
    fn replay_is_turned_off_in_every_spelling() {
        for text in [
            "SET LOCAL sempre.replay = off",
            r#"set session "Sempre.Replay" to 0"#,
            "select pg_catalog.set_config('sempre.replay', $1, true)",
        ] {
            assert_eq!(read(text, Language::Sql), Err(Exclusion::Disabled), "{text}");
        }
        assert!(read("set sempre.replay to 'on'", Language::Sql).is_ok());
    }
}
