//! Classifies one statement by its first words.

use super::{
    Analysis, Effects, Kill, Mark, NameFilter, Source, StatementClass, Verb,
    body::{self, Body},
    token::{Token, Tokens},
};

const END: Token<'_> = Token::Symbol(b';');
const READ_LOCK: &str = "a read lock";
const BACKUP_LOCK: &str = "a backup lock";
const BACKUP_STAGE: &str = "a backup stage";

/// Reads a statement up to its `;`.
pub(super) fn classify(
    tokens: &mut Tokens<'_>,
    text: &[u8],
    analysis: &mut Analysis,
) -> StatementClass {
    let Some(verb) = tokens.next() else { return StatementClass::Reads };
    let second = tokens.peek();
    let effects = &mut analysis.effects;
    if verb.is("create") && defines_routine(tokens.clone()) {
        // The end of its body is not known, and other statements may follow.
        tokens.by_ref().for_each(drop);
        effects.runs_code = true;
        return StatementClass::Other;
    }
    if is_compound(verb, second) {
        effects.call();
        while !tokens.is_at_end() {
            body::scan(verb, tokens, effects);
        }
        return StatementClass::Other;
    }
    if verb.is("set") && second.is("statement") && !effects.sets_temporarily {
        effects.sets_temporarily = true;
        tokens.find(|token| token.is("for"));
        classify(tokens, text, analysis);
        analysis.verb = Verb::Other;
        return StatementClass::Other;
    }
    if verb.is("kill") {
        analysis.kills.push(kill(tokens.clone()));
    }
    let sort = sort(verb, tokens.clone());
    objects(verb, tokens.clone(), text, effects);
    let Body { has_function, writes, changes_one_row } = body::scan(verb, tokens, effects);
    analysis.verb = match verb.is_any(&["insert", "update", "delete", "replace"]) {
        true if changes_one_row => Verb::ChangesOneRow,
        true => Verb::ChangesRows,
        false if verb.is("commit") => Verb::Commit,
        false if verb.is("savepoint") => Verb::Savepoint,
        false => Verb::Other,
    };
    if has_function && verb.is_any(&["select", "with", "values", "do", "set"]) {
        effects.call();
    }
    effects.runs_code |= has_function || writes || sort == StatementClass::Writes;
    match sort {
        StatementClass::Reads if has_function || writes => StatementClass::Writes,
        sort => sort,
    }
}

/// Whether this is CREATE PROCEDURE or similar. Skips clauses such as `OR REPLACE` and `DEFINER`.
fn defines_routine(mut tokens: Tokens<'_>) -> bool {
    let routines = ["procedure", "function", "trigger", "event", "package"];
    let others = ["table", "temporary", "index", "view", "database", "user"];
    let kind = tokens.find(|token| token.is_any(&routines) || token.is_any(&others));
    kind.is_some_and(|kind| kind.is_any(&routines))
}

/// Whether these words begin one of MariaDB's compound statements.
fn is_compound(verb: Token<'_>, second: Token<'_>) -> bool {
    verb.is_any(&["if", "case", "loop", "while", "repeat", "for", "declare"])
        || verb.is("begin") && second != END && !second.is("work")
}

fn sort(verb: Token<'_>, tokens: Tokens<'_>) -> StatementClass {
    let Token::Word(word) = verb else { return StatementClass::Other };
    let second = tokens.peek();
    let mut rest = tokens.take_while(|token| *token != END);
    let is_autocommit = |token: Token<'_>| match token {
        Token::Word(name) | Token::Setting(name) => name.eq_ignore_ascii_case(b"autocommit"),
        _ => false,
    };
    match word.to_ascii_lowercase().as_slice() {
        b"select" | b"with" | b"values" | b"table" | b"show" | b"explain" | b"describe"
        | b"desc" | b"help" | b"use" | b"do" | b"prepare" | b"deallocate" | b"handler"
        | b"kill" => StatementClass::Reads,
        b"insert" | b"update" | b"delete" | b"replace" | b"load" | b"savepoint" | b"release" => {
            StatementClass::Writes
        }
        b"begin" | b"start" if !second.is_any(&["slave", "replica"]) => StatementClass::Begins,
        b"commit" if !rest.any(|token| token.is_any(&["chain", "release"])) => {
            StatementClass::Commits
        }
        b"rollback" if rest.any(|token| token.is("to")) => StatementClass::Writes,
        b"rollback" => StatementClass::RollsBack,
        b"set" if second.is_any(&["password", "global", "persist", "default", "statement"]) => {
            StatementClass::Other
        }
        // It commits the open transaction.
        b"set" if rest.any(is_autocommit) => StatementClass::Begins,
        b"set" => StatementClass::Reads,
        // It does not commit.
        b"create" if rest.by_ref().take(3).any(|token| token.is("temporary")) => {
            StatementClass::Writes
        }
        b"drop" if second.is("prepare") => StatementClass::Reads,
        _ => StatementClass::Other,
    }
}

/// Notes the session objects that the statement creates or removes.
fn objects(verb: Token<'_>, mut tokens: Tokens<'_>, text: &[u8], effects: &mut Effects) {
    let Token::Word(word) = verb else { return };
    if verb.is_any(&["select", "insert", "update", "delete"]) {
        return;
    }
    let (start, second) = (tokens.position() - word.len(), tokens.peek());
    let all = tokens.clone();
    let has = |words: &[&str]| all.clone().take_while(|t| *t != END).any(|t| t.is_any(words));
    let lower = |token: Option<Token<'_>>| {
        token.and_then(|token| token.name()).unwrap_or_default().to_ascii_lowercase()
    };
    let mark = match word.to_ascii_lowercase().as_slice() {
        b"set" if second.is("resource") => Mark::Takes("a resource group"),
        b"set" | b"use" => {
            effects.changes |= has(&["role", "collate", "authorization"]);
            effects.sets = true;
            return;
        }
        b"call" => return effects.call(),
        b"create" => return create(tokens, effects),
        b"alter" | b"rename" => {
            effects.renames |= verb.is("rename") || has(&["rename"]);
            return;
        }
        b"prepare" => {
            effects.counts.prepares += 1;
            Mark::Prepare(lower(tokens.next()), source(tokens, text, start))
        }
        b"deallocate" | b"drop" if second.is("prepare") => {
            effects.counts.deallocates += 1;
            Mark::Deallocate(lower(tokens.nth(1)))
        }
        b"execute" if second.is("immediate") => return execute_immediate(tokens, effects),
        b"execute" => Mark::Execute(lower(Some(second))),
        b"handler" if has(&["read"]) => return,
        b"handler" if has(&["close"]) => Mark::CloseHandler,
        b"handler" => {
            effects.counts.handlers += 1;
            Mark::OpenHandler
        }
        b"flush" if has(&["lock", "export"]) => Mark::Takes(READ_LOCK),
        b"flush" => {
            (effects.flushes, effects.changes) = (true, true);
            return;
        }
        b"lock" if second.is("instance") => Mark::Takes(BACKUP_LOCK),
        b"unlock" if second.is("instance") => Mark::Releases(BACKUP_LOCK),
        b"unlock" => Mark::Releases(READ_LOCK),
        b"backup" if second.is("lock") => Mark::Takes(BACKUP_LOCK),
        b"backup" if second.is("unlock") => Mark::Releases(BACKUP_LOCK),
        b"backup" if has(&["end"]) => Mark::Releases(BACKUP_STAGE),
        b"backup" => Mark::Takes(BACKUP_STAGE),
        _ => return,
    };
    effects.mark(mark);
}

fn create(tokens: Tokens<'_>, effects: &mut Effects) {
    let skipped = ["or", "replace", "if", "not", "exists"];
    let mut tokens = tokens.filter(|token| !token.is_any(&skipped)).peekable();
    let is_temporary = tokens.next_if(|token| token.is("temporary")).is_some();
    if tokens.next().is_some_and(|kind| kind.is("table")) {
        effects.counts.tables += 1;
        effects.changes = true;
    }
    if !is_temporary {
        return;
    }
    effects.counts.temporary_tables += 1;
    // A name with a quote inside is not unquoted here.
    let name = |token: Option<Token<'_>>| {
        token?.name().filter(|name| !name.iter().any(|b| b"`\"".contains(b))).map(<[u8]>::to_vec)
    };
    let first = name(tokens.next());
    let mark = match tokens.next() {
        Some(Token::Symbol(b'.')) => {
            first.zip(name(tokens.next())).map(|(db, name)| Mark::TemporaryTable(Some(db), name))
        }
        _ => first.map(|name| Mark::TemporaryTable(None, name)),
    };
    effects.mark(mark.unwrap_or(Mark::Takes("temporary tables")));
}

/// `tokens` are at `FROM`, and the statement begins at `start`.
fn source(mut tokens: Tokens<'_>, text: &[u8], start: usize) -> Source {
    match (tokens.nth(1), tokens.peek()) {
        (Some(Token::Text(raw)), END) => Source::Literal {
            statement: text[start..tokens.position()].to_vec(),
            text: tokens.unquoted(raw),
        },
        (Some(Token::Variable(name)), END) => Source::Variable(tokens.variable_name(name)),
        _ => Source::Unknown,
    }
}

fn execute_immediate(mut tokens: Tokens<'_>, effects: &mut Effects) {
    match (tokens.nth(1), tokens.peek()) {
        (Some(Token::Text(raw)), next) if next == END || next.is("using") => {
            let text = tokens.unquoted(raw);
            // Servers refuse nested dynamic SQL, and the recursion ends here.
            if !Tokens::new(&text, tokens.has_escapes()).any(|token| token.is("immediate")) {
                return effects.merge(&Analysis::of(&text, tokens.has_escapes()).effects);
            }
        }
        _ => {}
    }
    effects.call();
    effects.names = NameFilter::ALL;
}

fn kill(mut tokens: Tokens<'_>) -> Kill {
    let after = tokens.position();
    let mut kill = Kill { how: after..after, connection: None };
    while let Some(token @ Token::Word(word)) = tokens.next() {
        let here = tokens.position() - word.len()..tokens.position();
        if token.is_any(&["hard", "soft"]) {
            kill.how = here;
        } else if word.iter().all(u8::is_ascii_digit) {
            kill.connection = (tokens.peek() == END).then_some(here);
            break;
        } else if !token.is_any(&["connection", "query"]) {
            // `QUERY ID` is followed by a query ID, not a connection ID.
            break;
        }
    }
    kill
}
