//! Classifies SQL text: what may be committed if the server is lost, and whether the session state
//! has to be read again.
//!
//! Text does not show what stored code does. Text in a character set in which a backslash can be
//! part of a character (`gbk`, `sjis`, `big5`) can be misread.

mod body;
mod conditions;
mod effects;
mod functions;
mod names;
mod statement;
mod stored;
mod survey;
mod token;

use std::ops::Range;

pub use conditions::{Condition, Conditions};
pub use effects::{Counts, Effects, Mark, Reads, Source, VARIABLES_MAX};
pub use names::{Access, NameFilter};
pub use stored::{Conduct, Definition, StoredCode};
pub use survey::{Name, PlainInsert, Survey, Syntax};
pub use token::{Dialect, Token, Tokens};

/// The transactional class of a text. With several statements, the most dangerous class applies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum StatementClass {
    /// Reads, or changes only the session.
    #[default]
    Reads,
    /// Writes, and commits only in autocommit mode.
    Writes,
    /// BEGIN or a similar statement, which first commits any open transaction.
    Begins,
    /// A single ROLLBACK.
    RollsBack,
    /// A single COMMIT.
    Commits,
    /// Anything else. An open transaction may be committed.
    Other,
}

/// The kind of a text's last statement, as far as transaction replay needs it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Verb {
    /// INSERT, UPDATE, DELETE or REPLACE.
    ChangesRows,
    /// One of those whose row count cannot exceed 1.
    ChangesOneRow,
    /// COMMIT, with any options.
    Commit,
    /// SAVEPOINT.
    Savepoint,
    /// Anything else.
    #[default]
    Other,
}

/// A KILL statement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Kill {
    /// The position of HARD or SOFT, or where it can be inserted.
    pub how: Range<usize>,
    /// The position of the connection ID, if the statement has one.
    pub connection: Option<Range<usize>>,
}

/// The analysis of an SQL text.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Analysis {
    /// See [`StatementClass`].
    pub sort: StatementClass,
    /// See [`Verb`].
    pub verb: Verb,
    /// It is BEGIN or START TRANSACTION without options, comments or anything else.
    pub only_begins: bool,
    /// It is `SHOW WARNINGS` and nothing else.
    pub only_shows_warnings: bool,
    /// It has more than one statement.
    pub is_batch: bool,
    /// Its possible effects on the session state.
    pub effects: Effects,
    /// Its KILLs, in order.
    pub kills: Vec<Kill>,
}

impl Analysis {
    /// Analyzes a text. `backslashes` is set if a backslash is an escape character.
    pub fn of(text: &[u8], backslashes: bool) -> Self {
        let mut analysis = Analysis::default();
        let mut tokens = Tokens::new(text, backslashes);
        let mut statements = 0;
        loop {
            let begins = tokens.clone();
            match tokens.next() {
                None => break,
                Some(Token::Symbol(b';' | b'(')) => continue,
                Some(_) => tokens = begins,
            }
            if statements > 0 {
                analysis.is_batch = true;
                analysis.effects.another_statement_follows();
            }
            let sort = statement::classify(&mut tokens, text, &mut analysis);
            statements += 1;
            analysis.sort = match (statements, sort.max(analysis.sort)) {
                (
                    2..,
                    StatementClass::Begins | StatementClass::RollsBack | StatementClass::Commits,
                ) => StatementClass::Other,
                (_, worst) => worst,
            };
        }
        let begins: [&[&str]; 3] = [&["begin"], &["begin", "work"], &["start", "transaction"]];
        analysis.only_begins = analysis.sort == StatementClass::Begins
            && begins.iter().any(|words| consists_of(text, words));
        analysis.only_shows_warnings =
            analysis.effects.reads.warnings && consists_of(text, &["show", "warnings"]);
        analysis
    }

    /// Analyzes the start of a text that is too long to read whole. Such texts are mostly data.
    pub fn of_beginning(text: &[u8], backslashes: bool) -> Self {
        let mut analysis = Analysis::of(text, backslashes);
        analysis.effects.text_continues();
        Analysis { sort: analysis.sort.max(StatementClass::Writes), only_begins: false, ..analysis }
    }
}

/// Whether `text` is exactly these words, without comments.
fn consists_of(text: &[u8], expected: &[&str]) -> bool {
    let text = text.trim_ascii();
    let text = text.strip_suffix(b";").unwrap_or(text);
    let mut words = text.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty());
    let is_next =
        |word: &&str| words.next().is_some_and(|w| w.eq_ignore_ascii_case(word.as_bytes()));
    expected.iter().all(is_next) && words.next().is_none()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sort(text: &str) -> StatementClass {
        Analysis::of(text.as_bytes(), true).sort
    }

    fn effects(text: &str) -> Effects {
        Analysis::of(text.as_bytes(), true).effects
    }

    #[test]
    fn texts_are_classified_by_what_they_may_commit() {
        for text in [
            "select count(*) from t where a in (1, 2)",
            "(select 1) union (select 2)",
            "/* hello */ SHOW TABLES;",
            "set names utf8mb4",
            "with c as (select 1) select * from t for update",
            "",
        ] {
            assert_eq!(sort(text), StatementClass::Reads, "{text}");
        }
        for text in [
            "insert into t values (1)",
            "select my_function(1)",
            "select `my_function`(1)",
            "select db.count(1)",
            "select 1; update t set a = 1",
            "select next value for s",
            "with c as (select 1 as id) update t join c using (id) set n = n + 1",
            "with c as (select 1) delete from t where id in (select * from c)",
        ] {
            assert_eq!(sort(text), StatementClass::Writes, "{text}");
        }
        assert_eq!(sort("start transaction"), StatementClass::Begins);
        assert_eq!(sort("BEGIN"), StatementClass::Begins);
        assert_eq!(sort("set autocommit = 1"), StatementClass::Begins);
        assert_eq!(sort("SET @@AUTOCOMMIT=1"), StatementClass::Begins);
        assert_eq!(sort("rollback"), StatementClass::RollsBack);
        assert_eq!(sort("rollback to savepoint a"), StatementClass::Writes);
        assert_eq!(sort("commit;"), StatementClass::Commits);
        for text in [
            "create table t (a int)",
            "call p()",
            "insert into t values (1); commit",
            "commit and chain",
        ] {
            assert_eq!(sort(text), StatementClass::Other, "{text}");
        }
    }

    #[test]
    fn row_count_is_bounded_only_by_the_text() {
        let one = "insert ignore into t (a, b) values (now(), 1) | delete from t limit 1;";
        let more = "insert into t values (1), (2) | insert into t (values row(1), row(2)) \
            | insert into t select 1 | insert into t values (1) on duplicate key update a = 2 \
            | replace into t values (1) | update t set a = (select 1 limit 1) | delete from t limit 10";
        for (texts, verb) in [(one, Verb::ChangesOneRow), (more, Verb::ChangesRows)] {
            for text in texts.split(" | ") {
                assert_eq!(Analysis::of(text.as_bytes(), true).verb, verb, "{text}");
            }
        }
    }

    #[test]
    fn only_begins_requires_a_plain_begin() {
        let only_begins = |text: &str| Analysis::of(text.as_bytes(), true).only_begins;
        for text in ["begin", "BEGIN;", " Begin\tWork ; ", "START  TRANSACTION\n"] {
            assert!(only_begins(text), "{text}");
        }
        for text in [
            "start transaction read only",
            "start transaction with consistent snapshot",
            "begin; select 1",
            "begin;;",
            "/* app */ begin",
            "begin -- now",
            "begin not atomic select 1; end",
            "start slave",
            "set autocommit = 1",
            "commit",
            "",
        ] {
            assert!(!only_begins(text), "{text}");
        }
        assert!(!Analysis::of_beginning(b"begin", true).only_begins);
    }

    #[test]
    fn names_of_session_objects_are_found() {
        let table = |database: Option<&str>, name: &str| {
            vec![Mark::TemporaryTable(database.map(Into::into), name.into())]
        };
        let lock = |name: Option<&str>| vec![Mark::Lock(name.map(Into::into))];
        let prepare = |source| vec![Mark::Prepare(b"s".into(), source)];
        let literal = Source::Literal {
            statement: b"prepare s from 'do ''a'''".into(),
            text: b"do 'a'".into(),
        };
        for (text, expected) in [
            ("create temporary table if not exists `A` (i int)", table(None, "A")),
            ("create or replace temporary table d.t select 1", table(Some("d"), "t")),
            ("execute immediate 'create temporary table t select ''x'''", table(None, "t")),
            ("select get_lock('x', 10)", lock(Some("x"))),
            ("select get_lock(concat('x', 1), 10)", lock(None)),
            ("select 1; prepare s from 'do ''a''' ; select 2", prepare(literal)),
            ("prepare s from @T", prepare(Source::Variable(b"t".into()))),
            ("prepare s from @t; set @t = 1", prepare(Source::Unknown)),
            ("prepare s from 'select ' '1'", prepare(Source::Unknown)),
            ("FLUSH /*!40101 LOCAL */ TABLES WITH READ LOCK", vec![Mark::Takes("a read lock")]),
            ("flush tables; select * from t lock in share mode", vec![]),
            ("create procedure p() begin select get_lock('x', 1); end", vec![]),
        ] {
            assert_eq!(effects(text).marks, expected, "{text}");
        }
    }

    #[test]
    fn only_unreported_changes_require_a_read() {
        for text in ["set @a = 1", "select @a := 2", "select 1 into @a", "call p(@a)", "set role r"]
        {
            assert!(effects(text).changes, "{text}");
        }
        for text in ["select @a", "set autocommit = 1", "use d", "insert into t values (@a)"] {
            assert!(!effects(text).changes, "{text}");
        }
        let variables = effects("set @A = 1, @`b``c` = @d").variables;
        assert_eq!(variables, [(b"a".into(), true), (b"b`c".into(), true), (b"d".into(), false)]);
        assert!(effects("select last_insert_id()").reads.insert_id);
        assert!(!effects("select last_insert_id(7)").reads.insert_id);
    }

    #[test]
    fn kills_are_found() {
        let kills = |text: &str| {
            let kills = Analysis::of(text.as_bytes(), true).kills;
            let words = |kill: Kill| {
                let number = kill.connection.map(|number| text[number].to_owned());
                (kill.how.start, text[kill.how].to_owned(), number)
            };
            kills.into_iter().map(words).collect::<Vec<_>>()
        };
        let connection =
            |at: usize, how: &str, number: &str| (at, how.to_owned(), Some(number.to_owned()));
        let two = [connection(4, "", "123"), connection(27, "Hard", "4")];
        assert_eq!(kills("KILL QUERY 123; do 1; kill Hard 4"), two);
        for text in ["kill user x", "kill query id 5", "kill @a", "kill"] {
            assert_eq!(kills(text), [(4, String::new(), None)], "{text}");
        }
    }
}
