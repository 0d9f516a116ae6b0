//! Finds session state that the server does not report in the text of a statement or function.

use super::{
    dynamic,
    tokens::{Token, tokens},
};
use std::collections::BTreeSet;

/// The names of settings, and those of functions, that are kept.
const NAMES_MAX: usize = 1_000;
/// The longest name that is kept, bytes.
const NAME_MAX: usize = 255;
/// How deep SQL inside strings is read.
const DEPTH_MAX: usize = 3;

const COMPUTED: &str = "a setting whose name was computed";
const EMPTIED: &str = "the empty value of a local setting whose name was computed";
const DYNAMIC: &str = "the effects of an EXECUTE whose command was computed";
const TOO_MANY: &str = "more than 1000 custom settings";
const SEED: &str = "a seed for random()";
const LIBRARY: &str = "a library loaded with LOAD";

/// State that a function creates and no query shows: how its name begins, how the name of the
/// function that ends the state begins, and the state.
const UNREADABLE: [(&str, Option<&str>, &str); 5] = [
    ("setseed", None, SEED),
    ("dblink_connect", Some("dblink_disconnect"), "a dblink connection"),
    ("pg_backup_start", Some("pg_backup_stop"), "a running base backup"),
    ("pg_start_backup", Some("pg_stop_backup"), "a running base backup"),
    (
        "pg_replication_origin_session_setup",
        Some("pg_replication_origin_session_reset"),
        "a replication origin",
    ),
];

/// The effects of all texts that were read.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Effects {
    /// The custom settings that were set or reset. The server can be asked for each by name.
    pub settings: BTreeSet<String>,
    /// Those of `settings` that were changed for more than one transaction.
    pub session_settings: BTreeSet<String>,
    /// State that cannot be read from the server.
    pub unreadable: BTreeSet<&'static str>,
    /// State that cannot be read either, and that rarely matters. It prevents a migration, but not
    /// the sharing of a connection.
    pub possible: Option<&'static str>,
    /// The words that were followed by a parenthesis, which include all functions called.
    pub called: BTreeSet<String>,
    /// Whether state may have changed beyond the end of the transaction.
    pub lasting: bool,
}

/// A text with the values of its parameters.
struct Source<'a> {
    tokens: Vec<Token<'a>>,
    parameters: &'a [Option<&'a [u8]>],
    origin: Origin,
}

/// Where a text comes from.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Origin {
    Client,
    /// The body of a routine or of `DO`.
    Routine,
    /// A command that a routine executes, with `%` for its computed parts.
    Dynamic,
}

impl Effects {
    /// Reads a statement that runs with these parameters.
    pub fn read(&mut self, text: &[u8], parameters: &[Option<&[u8]>]) {
        self.scan(&String::from_utf8_lossy(text), parameters, 0, Origin::Client);
    }

    /// Reads the body of a routine.
    pub(super) fn read_routine(&mut self, source: &str) {
        self.scan(source, &[], 0, Origin::Routine);
    }

    /// The session ran DISCARD ALL.
    pub fn discard(&mut self) {
        self.unreadable.remove(COMPUTED);
    }

    /// Adds functions that were called earlier.
    pub fn add_called(&mut self, mut earlier: BTreeSet<String>) {
        let room = NAMES_MAX.saturating_sub(earlier.len());
        earlier.extend(std::mem::take(&mut self.called).into_iter().take(room));
        self.called = earlier;
    }

    /// The names of `settings` as an array constant.
    pub fn array<'a>(names: impl Iterator<Item = &'a String>) -> String {
        format!("{{{}}}", names.map(String::as_str).collect::<Vec<_>>().join(","))
    }

    fn scan(&mut self, text: &str, parameters: &[Option<&[u8]>], depth: usize, origin: Origin) {
        let source = Source { tokens: tokens(text), parameters, origin };
        let all = &source.tokens;
        // The first word of the current statement.
        let mut verb = None;
        for (at, token) in all.iter().enumerate() {
            let rest = &all[at + 1..];
            match token {
                Token::Sign(';') => verb = None,
                Token::String(body) if depth < DEPTH_MAX && verb == Some("do") => {
                    self.scan(body, &[], depth + 1, Origin::Routine);
                }
                Token::Word(word) => {
                    let before = all[..at].last().and_then(Token::word);
                    if word == "execute"
                        && origin == Origin::Routine
                        && (verb.is_none() || matches!(before, Some("query" | "in" | "for")))
                    {
                        self.execute(rest, all, depth);
                    }
                    if rest.first() == Some(&Token::Sign('(')) {
                        self.call(word, &rest[1..], &source);
                    }
                    self.lasting |= word == "pg_temp" || creates_lasting_object(word, rest);
                    // The name may follow ONLY and a schema.
                    self.lasting |= word == "update"
                        && rest.iter().take(4).any(|next| next.word() == Some("pg_settings"));
                    match word.as_str() {
                        "begin" | "then" | "else" | "loop" | "atomic" => verb = None,
                        word if verb.is_none() => {
                            verb = Some(word);
                            self.statement(word, rest, &source);
                        }
                        _ => {}
                    }
                }
                _ => {}
            }
        }
    }

    /// Reads the commands of PL/pgSQL's `EXECUTE`.
    fn execute(&mut self, expression: &[Token<'_>], routine: &[Token<'_>], depth: usize) {
        let Some(commands) = dynamic::commands(expression, routine).filter(|_| depth < DEPTH_MAX)
        else {
            self.possible = Some(DYNAMIC);
            return;
        };
        for command in &commands {
            self.scan(command, &[], depth + 1, Origin::Dynamic);
        }
    }

    fn statement(&mut self, verb: &str, rest: &[Token<'_>], source: &Source<'_>) {
        match (verb, rest) {
            ("set" | "reset", _) => self.set(rest, source),
            ("load", [Token::String(_), ..]) => self.cannot_read(LIBRARY),
            ("listen" | "unlisten" | "prepare" | "deallocate" | "discard", _) => {
                self.lasting = true
            }
            _ => {}
        }
    }

    /// Reads what follows SET or RESET.
    fn set(&mut self, mut rest: &[Token<'_>], source: &Source<'_>) {
        let mut is_local = false;
        if let [Token::Word(scope), after @ ..] = rest
            && matches!(scope.as_str(), "local" | "session")
            && after.first() != Some(&Token::Sign('.'))
        {
            (is_local, rest) = (scope == "local", after);
        }
        let mut name = String::new();
        while let [Token::Word(part), after @ ..] = rest {
            name += part;
            rest = after;
            let [Token::Sign('.'), after @ ..] = rest else { break };
            name.push('.');
            rest = after;
        }
        if matches!(name.as_str(), "transaction" | "constraints") {
            return;
        }
        let is_cut = name.is_empty()
            || name.ends_with('.')
            || name.contains('.') && { matches!(rest.first(), None | Some(Token::Sign('%'))) };
        // `&` continues the prefix of a Unicode identifier.
        let is_unknown =
            source.origin == Origin::Dynamic && is_cut || rest.first() == Some(&Token::Sign('&'));
        self.setting((!is_unknown).then_some(&name), is_local);
    }

    fn call(&mut self, function: &str, rest: &[Token<'_>], source: &Source<'_>) {
        if self.called.len() < NAMES_MAX && !self.called.contains(function) {
            self.called.insert(function.chars().take(NAME_MAX).collect());
        }
        self.lasting |= function.contains("advisory_lock") || function.contains("advisory_unlock");
        for (begins, ends, state) in UNREADABLE {
            if function.starts_with(begins) {
                self.cannot_read(state);
            } else if ends.is_some_and(|ends| function.starts_with(ends)) {
                self.unreadable.remove(state);
            }
        }
        if function != "set_config" {
            return;
        }
        let arguments = arguments(rest);
        let value = |index: usize| source.constant(arguments.get(index)?);
        let is_local =
            value(2).is_some_and(|v| matches!(&v[..], "t" | "true" | "on" | "1" | "\u{1}"));
        // A name from pg_settings is one that the server lists.
        let is_listed = || source.tokens.iter().any(|token| token.word() == Some("pg_settings"));
        let name = value(0).or_else(|| is_listed().then(String::new));
        self.setting(name.as_ref(), is_local);
    }

    /// A setting is changed. `name`: none if the text does not show it.
    fn setting(&mut self, name: Option<&String>, is_local: bool) {
        self.lasting |= !is_local;
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"_.$".contains(&byte);
        match name.filter(|name| name.len() <= NAME_MAX && name.bytes().all(is_plain)) {
            Some(name) if name == "seed" => self.cannot_read(SEED),
            Some(name) if !name.contains('.') || self.settings.contains(name) => {}
            Some(name) if self.settings.len() < NAMES_MAX => {
                self.settings.insert(name.clone());
            }
            _ if is_local => self.possible = Some(EMPTIED),
            Some(_) => self.cannot_read(TOO_MANY),
            None => self.cannot_read(COMPUTED),
        }
        if let Some(name) = name.filter(|name| !is_local && self.settings.contains(*name)) {
            self.session_settings.insert(name.clone());
        }
    }

    fn cannot_read(&mut self, state: &'static str) {
        self.lasting = true;
        self.unreadable.insert(state);
    }
}

impl Source<'_> {
    /// The value, in lower case, of constants and parameters that are cast or concatenated.
    fn constant(&self, expression: &[Token<'_>]) -> Option<String> {
        let mut value = String::new();
        let mut rest = expression;
        loop {
            rest = match rest {
                [] => return Some(value.to_ascii_lowercase()),
                [Token::Sign('(' | ')'), rest @ ..]
                | [Token::Sign('|'), Token::Sign('|'), rest @ ..]
                | [Token::Sign(':'), Token::Sign(':'), Token::Word(_), rest @ ..] => rest,
                [Token::Word(word), rest @ ..] if word == "true" => {
                    value += word;
                    rest
                }
                [Token::String(text), rest @ ..] => {
                    value += text;
                    rest
                }
                [Token::Parameter(number), rest @ ..] => {
                    let bytes = (*self.parameters.get(number.checked_sub(1)?)?)?;
                    value += &String::from_utf8_lossy(bytes);
                    rest
                }
                _ => return None,
            };
        }
    }
}

/// The arguments of a call, given the tokens after its opening parenthesis.
fn arguments<'a, 'b>(tokens: &'a [Token<'b>]) -> Vec<&'a [Token<'b>]> {
    let (mut found, mut from, mut depth) = (Vec::new(), 0, 0);
    for (at, token) in tokens.iter().enumerate() {
        match token {
            Token::Sign('(') => depth += 1,
            Token::Sign(')') if depth > 0 => depth -= 1,
            Token::Sign(sign @ (',' | ')' | ';')) if depth == 0 || *sign == ';' => {
                found.push(&tokens[from..at]);
                from = at + 1;
                if *sign != ',' {
                    break;
                }
            }
            _ => {}
        }
    }
    found
}

/// Whether this word begins a temporary object or a cursor that outlives its transaction.
fn creates_lasting_object(word: &str, rest: &[Token<'_>]) -> bool {
    let next = rest.first().and_then(Token::word);
    match (word, next) {
        ("with", Some("hold")) => true,
        ("create" | "local" | "global" | "replace" | "into", Some("temp" | "temporary")) => {
            let statement = rest.split(|token| *token == Token::Sign(';')).next().unwrap_or(rest);
            let drops = |pair: &[Token<'_>]| {
                (pair[0].word(), pair[1].word()) == (Some("commit"), Some("drop"))
            };
            !statement.windows(2).any(drops)
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str, parameters: &[&str]) -> Effects {
        let mut effects = Effects::default();
        let parameters: Vec<_> = parameters.iter().map(|value| Some(value.as_bytes())).collect();
        effects.read(text.as_bytes(), &parameters);
        effects
    }

    #[test]
    fn names_are_found_in_every_spelling() {
        for (text, parameters, want) in [
            ("select set_config('app.user', $1, true)", &["jane.doe"][..], "app.user"),
            ("select set_config($2::text, $1, false)", &["jane.doe", "App.user"], "app.user"),
            ("select SET_CONFIG ( 'role', 'd.e', false), set_config(('f.g'), '', 'f')", &[], "f.g"),
            ("set local App.user = 'jane.doe@example.com'; set APP.USER to 'x.y'", &[], "app.user"),
            ("begin; SET SESSION \"a.b\" = '--'; set \"c\" . /* ; */ \"D\" = 1", &[], "a.b,c.d"),
            ("set local.x = 1; reset a.b", &[], "a.b,local.x"),
            ("select set_config($x$a.$x$ || E'b' || $1, 'c.d', false)", &["c"], "a.bc"),
            ("do $$ begin if true then set a.b = 1; end if; end $$", &[], "a.b"),
            ("do 'begin execute ''set a.b = '' || 1; end'", &[], "a.b"),
            ("update t set a.b = 'set c.d = 1'", &[], ""),
            ("select set_config(name, 'x', false) from pg_settings where name = 'a'", &[], ""),
            ("select set_config(k, 'x', true) from t", &[], ""),
            ("do $$ begin execute format('set role %I', r); end $$", &[], ""),
        ] {
            let effects = read(text, parameters);
            assert_eq!(Effects::array(effects.settings.iter()), format!("{{{want}}}"), "{text}");
            assert_eq!(effects.unreadable, BTreeSet::new(), "{text}");
        }
    }

    #[test]
    fn state_that_cannot_be_read_is_named() {
        for (text, want) in [
            ("select set_config(lower('A.B'), '1', false)", COMPUTED),
            ("select set_config($1, '1', false)", COMPUTED),
            (r"select set_config(E'a\x2eb', '1', false)", COMPUTED),
            (r#"set U&"a.\0062" = 1"#, COMPUTED),
            ("set a.\u{e9} = 1", COMPUTED),
            ("do $$ begin execute 'set app.' || k || ' = 1'; end $$", COMPUTED),
            ("do $$ begin execute format('set %I = 1', k); end $$", COMPUTED),
            ("select setseed(0.5)", SEED),
            ("set seed = 0.5", SEED),
            ("load 'auto_explain'", LIBRARY),
        ] {
            assert_eq!(read(text, &[]).unreadable, [want].into(), "{text}");
        }
        let closed = read("select dblink_connect('x'); select dblink_disconnect()", &[]);
        assert!(closed.unreadable.is_empty());
    }

    #[test]
    fn commands_of_execute_are_followed_through_variables() {
        for (source, unreadable, possible) in [
            ("declare c text := format('SET app.%I = %L', k, v); begin execute c; end", true, None),
            ("begin c := 'set '; c := c || k || ' = 1'; execute c; end", true, None),
            ("begin select 'set app.' || k || ' = 1' into c; execute c; end", true, None),
            ("begin execute 'update ' || t || ' set ' || k || ' = 1'; end", false, None),
            ("declare q text; begin q = 'select 1'; return query execute q; end", false, None),
            ("begin grant execute on function f to public; end", false, None),
            ("begin execute command; end", false, Some(DYNAMIC)),
            ("begin execute format('%s 1', verb); end", false, Some(DYNAMIC)),
            ("begin c := 'select 1'; select v into c from t; execute c; end", false, Some(DYNAMIC)),
            (
                "begin for r in select c from t loop execute r.c; end loop; end",
                false,
                Some(DYNAMIC),
            ),
            ("begin perform set_config(k, 'x', true); end", false, Some(EMPTIED)),
        ] {
            let mut effects = Effects::default();
            effects.read_routine(source);
            assert_eq!(effects.unreadable.contains(COMPUTED), unreadable, "{source}");
            assert_eq!(effects.possible, possible, "{source}");
        }
        assert_eq!(read("execute prepared(1)", &[]).possible, None);
    }

    #[test]
    fn only_effects_beyond_the_transaction_are_lasting() {
        for (text, lasting) in [
            ("perform pg_advisory_lock(1)", true),
            ("perform pg_advisory_xact_lock(1)", false),
            ("create temp table t (a int)", true),
            ("create temp table t (a int) on commit drop", false),
            ("declare temp int", false),
            ("perform set_config('a.b', '1', true)", false),
            ("set local work_mem = 64", false),
            ("begin set work_mem = 64", true),
            ("update t set a = 1", false),
            ("do $$ begin execute 'listen x'; end $$", true),
        ] {
            assert_eq!(read(text, &[]).lasting, lasting, "{text}");
        }
    }

    #[test]
    fn the_number_of_names_is_limited() {
        let text: String = (0..=NAMES_MAX).map(|n| format!("set n.x{n} = 1;")).collect();
        let effects = read(&text, &[]);
        assert_eq!((effects.settings.len(), effects.unreadable), (NAMES_MAX, [TOO_MANY].into()));
    }
}
