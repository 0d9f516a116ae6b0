//! Reads a statement to decide whether it may run a second time.
//!
//! There is no parser. Every identifier counts as a possible table, and every unknown word before a
//! parenthesis as a stored function, so a misreading leads to a refusal.

use super::{
    functions::is_harmless,
    token::{Token, Tokens},
};
use std::collections::BTreeSet;

const OPEN: Token<'_> = Token::Symbol(b'(');
const CLOSE: Token<'_> = Token::Symbol(b')');
const COMMA: Token<'_> = Token::Symbol(b',');
const DOT: Token<'_> = Token::Symbol(b'.');
const END: Token<'_> = Token::Symbol(b';');

/// The session variables that a replayed transaction may set. None changes how a text is read.
const SETTINGS: [&str; 8] = [
    "foreign_key_checks",
    "group_concat_max_len",
    "innodb_lock_wait_timeout",
    "lock_wait_timeout",
    "max_execution_time",
    "max_statement_time",
    "sql_select_limit",
    "time_zone",
];
/// Words that may precede a parenthesis, in addition to the harmless functions.
const KEYWORDS: [&str; 5] = ["against", "datetime", "match", "returning", "rlike"];

/// The functions with which a condition can select other rows each time.
const VARYING: [&str; 16] = [
    "curdate",
    "current_date",
    "current_time",
    "current_timestamp",
    "curtime",
    "localtime",
    "localtimestamp",
    "now",
    "rand",
    "sysdate",
    "unix_timestamp",
    "utc_date",
    "utc_time",
    "utc_timestamp",
    "uuid",
    "uuid_short",
];

/// An identifier and the one before its dot.
pub type Name = (Option<Vec<u8>>, Vec<u8>);

/// The parts of the SQL mode that decide how a text is read.
#[derive(Clone, Copy, Debug)]
pub struct Syntax {
    /// A backslash in a string is an escape character.
    pub backslashes: bool,
    /// Double quotes may enclose an identifier.
    pub ansi_quotes: bool,
}

/// What a text shows of its effects.
#[derive(Debug, Default)]
pub struct Survey {
    /// It has a statement or a function whose effects may outlast a rollback.
    pub is_excluded: bool,
    /// It has a BEGIN as its first statement. Any later one excludes the text.
    pub begins: bool,
    /// It may change rows.
    pub writes: bool,
    /// It may add rows.
    pub inserts: bool,
    /// It locks rows that it reads.
    pub locks: bool,
    /// A write or a user variable may depend on rows that it does not lock, or on a condition that
    /// varies. A replay could then have another effect with the same response.
    pub is_dependent: bool,
    /// All identifiers that may be tables.
    pub names: BTreeSet<Name>,
    /// The quoted names after FROM and JOIN. In a stored view definition, these are all its tables.
    pub sources: BTreeSet<Name>,
}

/// The tokens of a text, each with the identifier that it may be.
struct Words<'a>(Vec<(Token<'a>, Option<Vec<u8>>)>);

impl<'a> Words<'a> {
    fn of(text: &'a [u8], syntax: Syntax) -> Self {
        let (mut tokens, mut all) = (Tokens::new(text, syntax.backslashes), Vec::new());
        while let Some(token) = tokens.next() {
            let is_name = syntax.ansi_quotes && text.get(tokens.position() - 1) == Some(&b'"');
            let name = match token {
                Token::Word(word) if !word.iter().all(u8::is_ascii_digit) => Some(word.to_vec()),
                Token::Name(raw) => Some(tokens.unquoted(raw)),
                Token::Text(raw) if is_name => Some(tokens.unquoted(raw)),
                _ => None,
            };
            all.push((token, name));
        }
        Self(all)
    }

    fn at(&self, at: usize) -> Token<'a> {
        self.0.get(at).map_or(END, |(token, _)| *token)
    }

    fn identifier(&self, at: usize) -> Option<Vec<u8>> {
        self.0.get(at)?.1.clone()
    }

    /// The name that begins here, and the position after it.
    fn name(&self, at: usize) -> Option<(Name, usize)> {
        let first = self.identifier(at)?;
        Some(match self.identifier(at + 2).filter(|_| self.at(at + 1) == DOT) {
            Some(second) => ((Some(first), second), at + 3),
            None => ((None, first), at + 1),
        })
    }

    /// The table of the INSERT or REPLACE that begins here, and the position after it.
    fn target(&self, verb: usize) -> Option<(Name, usize)> {
        let options = ["low_priority", "high_priority", "ignore", "into"];
        let at = (verb + 1..self.0.len()).find(|at| !self.at(*at).is_any(&options))?;
        self.name(at).filter(|_| self.at(verb).is_any(&["insert", "replace"]))
    }

    /// The first position of each item of a list, and the position of the list's end.
    fn list(&self, first: usize) -> (Vec<usize>, usize) {
        let (mut items, mut depth, mut at) = (vec![first], 0, first);
        while self.at(at) != END && (self.at(at) != CLOSE || depth > 0) {
            depth += i32::from(self.at(at) == OPEN) - i32::from(self.at(at) == CLOSE);
            if self.at(at) == COMMA && depth == 0 {
                items.push(at + 1);
            }
            at += 1;
        }
        (items, at)
    }

    /// Whether the assignment of a SET statement that begins here may be repeated.
    fn is_plain_assignment(&self, at: usize) -> bool {
        let word = |at| match self.at(at) {
            Token::Setting(name) => Token::Word(name),
            token => token,
        };
        let scope = if word(at).is("session") { 1 + usize::from(word(at + 1) == DOT) } else { 0 };
        matches!(word(at), Token::Variable(_)) || word(at + scope).is_any(&SETTINGS)
    }

    /// Whether the statement that begins here has an effect that depends on rows which it may not lock.
    fn is_dependent(&self, start: usize) -> bool {
        let verb = self.at(start);
        let end = (start..self.0.len()).find(|at| self.at(*at) == END).unwrap_or(self.0.len());
        let find = |words: &[&str]| (start + 1..end).find(|at| self.at(*at).is_any(words));
        let has = |from: usize, words: &[&str]| (from..end).any(|at| self.at(at).is_any(words));
        let sources = ["from", "join", "straight_join", "table"];
        if verb.is_any(&["insert", "replace"]) {
            return has(start, &sources);
        }
        if verb.is_any(&["update", "delete"]) {
            // A statement with several tables lists them before this word.
            let list = find(if verb.is("update") { &["set"] } else { &["where"] }).unwrap_or(end);
            let own = usize::from(verb.is("delete") && self.at(start + 1).is("from"));
            return (start..list).any(|at| self.at(at) == COMMA || self.at(at).is("using"))
                || has(start + 1 + own, &sources)
                || has(start, &["limit"])
                || find(&["where"]).is_some_and(|at| has(at, &VARYING));
        }
        let assigns = |at: usize| {
            self.at(at).is("into")
                || matches!(self.at(at), Token::Variable(_))
                    && matches!(self.at(at + 1), Token::Symbol(b':'))
        };
        let changes =
            |at: usize| self.at(at).is_any(&["update", "delete"]) && !self.at(at - 1).is("for");
        (verb.is("set") || (start + 1..end).any(assigns)) && has(start, &sources)
            || verb.is("with") && (start + 1..end).any(changes)
    }

    /// Whether the word at this position has an effect that no rollback undoes, or may have one.
    fn has_lasting_effect(&self, at: usize, columns: Option<usize>) -> bool {
        let (token, next) = (self.at(at), self.at(at + 1));
        if next == OPEN && columns != Some(at + 1) && self.0[at].1.is_some() {
            let is_known = matches!(token, Token::Word(word) if is_harmless(word));
            return !(is_known || token.is_any(&KEYWORDS))
                || token.is_any(&["get_lock", "release_lock", "release_all_locks"])
                || at > 0 && self.at(at - 1) == DOT;
        }
        token.is_any(&["outfile", "dumpfile", "delayed"])
            || token.is("skip") && next.is("locked")
            || token.is_any(&["next", "previous"]) && next.is("value")
    }
}

impl Survey {
    /// Reads a text.
    pub fn of(text: &[u8], syntax: Syntax) -> Self {
        let (words, mut survey) = (Words::of(text, syntax), Self::default());
        let (mut is_first, mut columns) = (true, None);
        for at in 0..words.0.len() {
            let (token, next) = (words.at(at), words.at(at + 1));
            if is_first && token != OPEN && token != END {
                columns = words.target(at).map(|(_, after)| after);
                survey.statement(&words, at);
            }
            is_first = token == END || is_first && token == OPEN;
            let before = at.checked_sub(1).map_or(END, |at| words.at(at));
            survey.is_excluded |= words.has_lasting_effect(at, columns);
            // INSERT and REPLACE are also functions.
            survey.inserts |= token.is_any(&["insert", "replace"]) && next != OPEN;
            survey.writes |=
                survey.inserts || token.is_any(&["update", "delete"]) && !before.is("for");
            survey.locks |= before.is("for") && token.is_any(&["update", "share"])
                || token.is("lock") && next.is("in");
            if before != DOT || at < 2 || words.0[at - 2].1.is_none() {
                survey.names.extend(words.name(at).map(|(name, _)| name));
            } else if words.at(at - 2).is_any(&["from", "join", "into", "update"]) {
                // `FROM .table` is a table of the current database.
                survey.names.extend(words.identifier(at).map(|name| (None, name)));
            }
            if token.is_any(&["from", "join", "straight_join"])
                && let Some(at) = (at + 1..words.0.len()).find(|at| words.at(*at) != OPEN)
                && !matches!(words.at(at), Token::Word(_))
            {
                survey.sources.extend(words.name(at).map(|(name, _)| name));
            }
        }
        survey
    }

    fn statement(&mut self, words: &Words<'_>, at: usize) {
        let (verb, second) = (words.at(at), words.at(at + 1));
        let begins = verb.is("begin") && (second == END || second.is("work"))
            || verb.is("start") && second.is("transaction");
        self.begins |= begins;
        self.is_dependent |= words.is_dependent(at);
        let is_admitted = begins && at == 0
            || verb.is_any(&["select", "with", "values", "table", "show", "describe", "desc"])
            || verb.is_any(&["insert", "update", "delete", "replace", "savepoint", "release"])
            || verb.is("rollback") && (second.is("to") || words.at(at + 2).is("to"))
            || verb.is("set")
                && words.list(at + 1).0.into_iter().all(|at| words.is_plain_assignment(at));
        self.is_excluded |= !is_admitted;
    }
}

/// A single `INSERT ... VALUES` that fails if a key exists.
#[derive(Debug)]
pub struct PlainInsert {
    /// Its table.
    pub table: Name,
    /// It has more than one row.
    pub has_more_rows: bool,
    /// The column that its RETURNING clause names first.
    pub returned: Option<Vec<u8>>,
    columns: Option<Vec<Vec<u8>>>,
    /// Whether each value of the first row is NULL or DEFAULT.
    defaults: Vec<bool>,
}

impl PlainInsert {
    /// Reads a text. Returns `None` for any other statement.
    pub fn of(text: &[u8], syntax: Syntax) -> Option<Self> {
        let words = Words::of(text, syntax);
        let (table, mut at) = words.target(0).filter(|_| words.at(0).is("insert"))?;
        let is_other = |at: usize| {
            words.at(at).is_any(&["ignore", "duplicate"])
                || words.at(at) == END && at + 1 < words.0.len()
        };
        if (0..words.0.len()).any(is_other) {
            return None;
        }
        let mut columns = None;
        if words.at(at) == OPEN {
            let (items, end) = words.list(at + 1);
            let names = items.into_iter().filter_map(|at| words.name(at));
            (columns, at) = (Some(names.map(|((_, name), _)| name).collect()), end + 1);
        }
        if !words.at(at).is_any(&["values", "value"]) || words.at(at + 1) != OPEN {
            return None;
        }
        let (items, end) = words.list(at + 2);
        let is_default = |at: usize| {
            words.at(at) == CLOSE
                || words.at(at).is_any(&["null", "default"])
                    && [COMMA, CLOSE].contains(&words.at(at + 1))
        };
        let returning = (end..words.0.len()).find(|at| words.at(*at).is("returning"));
        let returned = returning.and_then(|at| words.name(at + 1)).and_then(|((_, name), at)| {
            ([COMMA, END].contains(&words.at(at)) || words.at(at).is("as")).then_some(name)
        });
        let defaults = items.into_iter().map(is_default).collect();
        Some(Self { table, has_more_rows: words.at(end + 1) == COMMA, returned, columns, defaults })
    }

    /// Whether the first row leaves this column to the server. `position` is the column's index in
    /// the table.
    pub fn omits(&self, column: &[u8], position: usize) -> bool {
        let position = match &self.columns {
            Some(names) => names.iter().position(|name| name.eq_ignore_ascii_case(column)),
            None => Some(position),
        };
        position.and_then(|at| self.defaults.get(at)).is_none_or(|is_default| *is_default)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SYNTAX: Syntax = Syntax { backslashes: true, ansi_quotes: false };

    #[test]
    fn only_statements_without_lasting_effects_are_admitted() {
        let is_excluded = |text: &str| Survey::of(text.as_bytes(), SYNTAX).is_excluded;
        for text in [
            "begin; insert into `d`.`t` (a) values (now()) returning `t`.`id`",
            "(select count(*) from t where a in (1, 2) for update)",
            "insert t (a) values (1) on duplicate key update a = values(a)",
            "savepoint s; rollback to s; release savepoint s",
            "set @a = concat('x', 1), @@session.time_zone = '+01:00'",
        ] {
            assert!(!is_excluded(text), "{text}");
        }
        let excluded = "call p() | do 1 | select f(1) | select d.abs(1) | select get_lock('a', 1) \
            | insert into t values (`f`()) | select 1 from t for update skip locked | commit \
            | select next value for s | select 1 into outfile 'f' | select 1; begin | rollback \
            | load data infile 'f' into table t | xa start 'x' | kill 1 | use d | drop table t \
            | set @a = 1, sql_mode = '' | set global time_zone = 'UTC' | execute s";
        for text in excluded.split(" | ") {
            assert!(is_excluded(text), "{text}");
        }
    }

    #[test]
    fn write_that_may_read_rows_without_locking_them_is_dependent() {
        let survey = |text: &str| Survey::of(text.as_bytes(), SYNTAX);
        for text in [
            "update t set a = a + 1, at = now() where id in (1, 2)",
            "delete from d.t where id = ?",
            "insert into t (a) values (now()) on duplicate key update a = values(a)",
            "select a from t, u limit 1; set @a = 1; replace into t values (@a)",
        ] {
            assert!(survey(text).writes && !survey(text).is_dependent, "{text}");
        }
        let dependent = "insert into t select a from u | insert into t table u \
            | update t, u set t.a = u.a | update t join u using (id) set a = 1 \
            | update t set a = (select max(a) from u) | update t set a = 1 limit 1 \
            | delete t from t, u | delete from t using t, u | delete from t where rand() < 0.5 \
            | with w as (select 1) update t set a = 1 | set @a = (select a from t) \
            | select a into @a from t | select count(@a := a) from t";
        for text in dependent.split(" | ") {
            assert!(survey(text).is_dependent, "{text}");
        }
        for clause in ["for update", "for share", "lock in share mode"] {
            let found = survey(&format!("select a from t {clause}"));
            assert!(found.locks && !found.writes && !found.is_dependent, "{clause}");
        }
    }

    #[test]
    fn every_possible_table_is_listed() {
        let survey = Survey::of(b"select a.x, 1.5 from (`d`.`t` a join v), `w``w`", SYNTAX);
        let name = |database: Option<&str>, name: &str| (database.map(Vec::from), Vec::from(name));
        for table in [name(Some("d"), "t"), name(None, "v"), name(None, "w`w")] {
            assert!(survey.names.contains(&table), "{table:?}");
        }
        assert_eq!(survey.sources, BTreeSet::from([name(Some("d"), "t")]));
        assert!(!survey.writes);
    }

    #[test]
    fn only_a_plain_insert_that_omits_its_key_can_be_forced() {
        for (text, expected) in [
            ("insert into t (v) values (1), (2)", true),
            ("insert into t (v, ID) values (f(1, 2), default);", true),
            ("insert into t values (null, 1)", true),
            ("insert into t values (5, null)", false),
            ("insert into t (id, v) values (?, ?)", false),
            ("insert ignore into t (v) values (1)", false),
            ("insert into t (v) values (1) on duplicate key update v = 2", false),
            ("replace into t (v) values (1)", false),
            ("insert into t (v) select 1", false),
            ("insert into t (v) values (1); select 1", false),
        ] {
            let insert = PlainInsert::of(text.as_bytes(), SYNTAX);
            assert_eq!(insert.is_some_and(|insert| insert.omits(b"id", 0)), expected, "{text}");
        }
    }
}
