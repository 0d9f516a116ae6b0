//! Reads from statements what they lock, and what their writes depend on (ADR 101).
//!
//! A write has the same effect in a replay if it depends only on constants and on the rows that it
//! locks, and if it changes as many rows. Any other table may have changed in the meantime.

use super::{
    references::{is_in, qualified_name, word_at},
    tokens::{
        Token::{self, Sign},
        exact_tokens,
    },
};

/// The keywords and the functions that read the clock.
const CLOCK_WORDS: &str = "current_timestamp localtimestamp current_date current_time localtime";
const CLOCK_CALLS: &str =
    "now transaction_timestamp statement_timestamp clock_timestamp timeofday age uuidv7";
/// The input strings of dates and times that read the clock.
const CLOCK_STRINGS: &str = "now today tomorrow yesterday";
/// The functions whose arguments can have the word FROM.
const CALLS_WITH_FROM: &str = "extract substring trim overlay";
/// The words that end a FROM clause.
const AFTER_FROM: &str = "where group having window order limit offset fetch for union intersect \
    except on returning into loop";

/// What the text of some statements shows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Footprint {
    /// A statement changes rows or sends a notification.
    pub writes: bool,
    /// A statement locks rows or tables explicitly.
    pub locks: bool,
    /// A statement reads rows that it may not lock.
    pub reads_tables: bool,
    /// The effect of a statement depends on such rows, or on a condition that varies.
    pub is_dependent: bool,
    /// A statement may read the clock, other than through the default of an INSERT.
    pub reads_clock: bool,
}

impl Footprint {
    /// Reads a client's texts.
    pub fn of(texts: &[&[u8]]) -> Self {
        let mut footprint = Self::default();
        texts.iter().for_each(|text| footprint.add(&String::from_utf8_lossy(text), false));
        footprint
    }

    /// Adds the body of an SQL or PL/pgSQL function.
    pub fn add_body(&mut self, body: &str) {
        self.add(body, true);
    }

    fn add(&mut self, text: &str, is_body: bool) {
        for statement in exact_tokens(text).split(|token| *token == Sign(';')) {
            let found = Self::of_statement(statement, is_body);
            self.writes |= found.writes;
            self.locks |= found.locks;
            self.reads_tables |= found.reads_tables;
            self.is_dependent |= found.is_dependent;
            self.reads_clock |= found.reads_clock;
        }
    }

    fn of_statement(tokens: &[Token<'_>], is_body: bool) -> Self {
        let verb = word_at(tokens, 0);
        // Only the client's outermost statement reports how many rows it has changed.
        let is_counted = !is_body && is_in("insert update delete", verb);
        let mut found = Self { writes: verb == "notify", locks: verb == "lock", ..Self::default() };
        let (mut updates, mut stores, mut in_condition, mut varies) = (false, false, false, false);
        for (at, token) in tokens.iter().enumerate() {
            let before = at.checked_sub(1).map_or("", |at| word_at(tokens, at));
            match (before, word_at(tokens, at)) {
                ("for" | "key", "update" | "share") | ("lock", "table") => found.locks = true,
                ("insert", "into") => found.writes = true,
                ("merge", "into") | ("current", "of") => {
                    (found.writes, found.reads_tables) = (true, true);
                }
                ("delete", "from") | ("on", "conflict") | (_, "update") => {
                    (found.writes, updates) = (true, true);
                    found.reads_tables |= !is_counted;
                }
                ("distinct", "from") => {}
                (_, "from") => found.reads_tables |= names_table(tokens, at),
                // A handler can catch a violation that depends on other rows.
                (_, "join" | "table") | ("exception", "when") => found.reads_tables = true,
                (_, "using") => found.reads_tables |= verb == "delete",
                (_, "where") => in_condition = true,
                (_, "returning") => in_condition = false,
                (_, "default") => found.reads_clock |= updates,
                _ => {}
            }
            let call = token.name().filter(|_| tokens.get(at + 1) == Some(&Sign('(')));
            let call = call.unwrap_or_default();
            let is_clock = is_in(CLOCK_WORDS, word_at(tokens, at))
                || is_in(CLOCK_CALLS, call)
                || matches!(token, Token::String(text) if names_clock(text.as_bytes()));
            found.reads_clock |= is_clock;
            varies |= in_condition && (is_clock || call.starts_with("random"));
            found.writes |= call == "pg_notify";
            stores |= call == "set_config";
        }
        found.is_dependent = (found.writes || stores) && (found.reads_tables || varies);
        found
    }
}

/// Whether a string may be a date, a time or a range that reads the clock, such as `[now,)`.
pub fn names_clock(text: &[u8]) -> bool {
    let mut words = text.split(|byte| !byte.is_ascii_alphabetic()).filter(|word| !word.is_empty());
    let is_clock = |word: &[u8]| {
        CLOCK_STRINGS.split(' ').any(|known| known.as_bytes().eq_ignore_ascii_case(word))
    };
    words.next().is_some_and(is_clock) && words.count() <= 1
}

/// Whether the FROM at this position has an item other than a subquery or a function call.
fn names_table(tokens: &[Token<'_>], from: usize) -> bool {
    let mut depth = 0;
    let opening = tokens[..from].iter().rposition(|token| {
        depth += i32::from(*token == Sign(')')) - i32::from(*token == Sign('('));
        depth < 0
    });
    if opening.is_some_and(|at| at > 0 && is_in(CALLS_WITH_FROM, word_at(tokens, at - 1))) {
        return false;
    }
    let (mut depth, mut begins_item) = (0, true);
    for (at, token) in tokens.iter().enumerate().skip(from + 1) {
        if std::mem::take(&mut begins_item) {
            let (name, rest) = qualified_name(&tokens[at..]);
            if rest.first() != Some(&Sign('(')) || name == ["only"] {
                return true;
            }
        }
        depth += i32::from(*token == Sign('(')) - i32::from(*token == Sign(')'));
        if depth < 0 || depth == 0 && is_in(AFTER_FROM, word_at(tokens, at)) {
            break;
        }
        begins_item = depth == 0 && *token == Sign(',');
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(text: &str) -> Footprint {
        Footprint::of(&[text.as_bytes()])
    }

    #[test]
    fn write_that_uses_only_constants_and_its_own_rows_is_independent() {
        for text in [
            "update t set n = n + 1, at = now() where id = $1 and a is distinct from b returning *",
            "delete from s.t where extract(year from at) = 2020",
            "insert into t (a) values (1) on conflict (a) do update set n = t.n + excluded.n",
            "insert into t (a) select p0::int from (values (1, 0), (2, 1)) v(p0, i) order by i, p0",
            "insert into t (a, b) select * from unnest($1::int[], $2::text[]) returning id, a",
            "select * from t join u using (a); insert into t default values",
        ] {
            assert!(of(text).writes && !of(text).is_dependent, "{text}");
        }
    }

    #[test]
    fn write_that_reads_other_rows_is_dependent() {
        for text in [
            "insert into t (prev) values ((select max(id) from t))",
            "insert into t select * from unnest($1), u",
            "insert into t select * from only (u)",
            "insert into t table u",
            "insert into t values (1) returning (select count(*) from u)",
            "update t set a = u.a from u where t.id = u.id",
            "update t set a = 1 where current of c",
            "update t set a = 1 where random() < 0.5",
            "delete from t using u",
            "delete from t where at between 'yesterday' and 'today'",
            "merge into t using (values (1)) v on true when matched then delete",
            "with gone as (delete from t) select 1",
            "select pg_notify('c', a) from t",
            "select set_config('app.a', a, true) is null from t",
        ] {
            assert!(of(text).is_dependent, "{text}");
        }
    }

    #[test]
    fn locks_and_readings_of_the_clock_are_found() {
        for text in ["lock t", "select from t for no key update", "select from t for key share"] {
            assert!(of(text).locks && !of(text).writes, "{text}");
        }
        for text in ["select pg_catalog.now ()", "select '[now,)'", "update t set a = default"] {
            assert!(of(text).reads_clock, "{text}");
        }
        assert!(!of("insert into t (age, now) values (default, 'buy now')").reads_clock);
    }

    #[test]
    fn body_reads_tables_unless_it_only_inserts() {
        for (body, expected) in [
            ("begin insert into log values (tg_op, new.id); return new; end", false),
            ("begin if new.a < 0 then raise exception 'no'; end if; return new; end", false),
            ("begin update totals set n = n + 1 where id = new.id; return new; end", true),
            ("begin select max(id) into new.prev from t; return new; end", true),
            ("begin insert into t values (1); exception when others then null; end", true),
        ] {
            let mut footprint = Footprint::default();
            footprint.add_body(body);
            assert_eq!(footprint.reads_tables, expected, "{body}");
        }
    }
}
