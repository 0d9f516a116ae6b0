//! Finds the variables and function calls anywhere in a statement.

use super::{
    Effects, Mark,
    functions::is_harmless,
    names::NameScan,
    token::{Token, Tokens},
};

/// What the words after the first add to the classification.
#[derive(Default)]
pub(super) struct Body {
    /// It may call a function that is not known to be harmless.
    pub has_function: bool,
    /// It writes although its first word only reads.
    pub writes: bool,
    /// It is a write whose row count cannot exceed 1.
    pub changes_one_row: bool,
}

/// Reads up to the next `;`.
pub(super) fn scan<'a>(verb: Token<'a>, tokens: &mut Tokens<'a>, effects: &mut Effects) -> Body {
    let mut body = Body::default();
    // The two tokens before the current one.
    let (mut earlier, mut before) = (Token::Symbol(b';'), Token::Symbol(b';'));
    // Every variable from here on may be assigned to.
    let mut outputs = verb.is_any(&["call", "execute", "get", "load"]);
    let (mut inserts_one_row, mut depth) = (verb.is("insert"), 0);
    let mut names = NameScan::new(verb);
    while let Some(token) = tokens.next() {
        names.take(token, &mut effects.names);
        if inserts_one_row {
            depth += i32::from(token == Token::Symbol(b'('));
            depth -= i32::from(token == Token::Symbol(b')'));
            let is_next_row = depth == 0 && token == Token::Symbol(b',');
            inserts_one_row = !(is_next_row && before == Token::Symbol(b')')
                || token.is_any(&["select", "table", "row", "duplicate"]));
        }
        match token {
            Token::Symbol(b';') => break,
            Token::Variable(name) => {
                outputs |= before.is("into");
                let is_assigned = match tokens.peek() {
                    Token::Symbol(b':') => true,
                    Token::Symbol(b'=') if verb.is("set") => true,
                    _ => outputs,
                };
                effects.variable(tokens.variable_name(name), is_assigned);
            }
            Token::Symbol(b'(') => match before {
                // `database.function(`
                Token::Word(_) if earlier == Token::Symbol(b'.') => body.has_function = true,
                Token::Word(_) if before.is("get_lock") => effects.mark(lock(tokens.clone())),
                Token::Word(_) if before.is_any(&["release_lock", "release_all_locks"]) => {
                    effects.changes = true;
                }
                Token::Word(name) => body.has_function |= !is_harmless(name),
                Token::Name(_) | Token::Text(_) => body.has_function = true,
                _ => {}
            },
            Token::Word(word) | Token::Setting(word) => {
                body.writes |= keyword(word, verb, before, tokens, effects);
            }
            _ => {}
        }
        (earlier, before) = (before, token);
    }
    body.changes_one_row = inserts_one_row
        || earlier.is("limit") && before.is("1") && verb.is_any(&["update", "delete"]);
    body
}

/// Notes the effect of one word. Returns whether the word makes the statement write.
fn keyword(
    word: &[u8],
    verb: Token<'_>,
    before: Token<'_>,
    rest: &Tokens<'_>,
    effects: &mut Effects,
) -> bool {
    let mut buffer = [0; 32];
    let Some(lower) = buffer.get_mut(..word.len()) else { return false };
    lower.copy_from_slice(word);
    lower.make_ascii_lowercase();
    let is_call = || rest.peek() == Token::Symbol(b'(');
    let next_value = |effects: &mut Effects| {
        // In a definition it is a column default.
        if !verb.is_any(&["create", "alter"]) {
            effects.mark(Mark::SEQUENCE);
        }
        true
    };
    match &*lower {
        // `FOR UPDATE` changes nothing.
        b"update" | b"delete" => return verb.is("with") && !before.is("for"),
        b"outfile" | b"dumpfile" => return true,
        b"value" if before.is("next") => return next_value(effects),
        b"nextval" if is_call() => return next_value(effects),
        // A column, or `sequence.NEXTVAL` with `sql_mode=ORACLE`.
        b"nextval" => return before == Token::Symbol(b'.'),
        b"value" if before.is("previous") => effects.reads.last_value = true,
        b"lastval" => effects.reads.last_value |= is_call(),
        b"currval" => effects.reads.last_value |= before == Token::Symbol(b'.'),
        b"row_count" => effects.reads.row_count |= is_call() || verb.is("get"),
        b"in_transaction" => effects.reads.in_transaction = true,
        b"found_rows" => effects.reads.found_rows |= is_call(),
        b"warnings" | b"errors" => effects.reads.warnings |= verb.is("show"),
        b"diagnostics" => effects.reads.warnings |= verb.is("get"),
        b"warning_count" | b"error_count" => effects.reads.warnings = true,
        b"last_insert_id" if is_call() && rest.clone().nth(1) != Some(Token::Symbol(b')')) => {
            effects.runs_code = true;
        }
        b"last_insert_id" | b"identity" => {
            effects.reads.insert_id |= !(verb.is("set") && rest.peek() == Token::Symbol(b'='));
        }
        name if verb.is("set") && name.starts_with(b"session_track_") => {
            effects.changes = true;
            effects.tracks |= name.ends_with(b"state_change");
            effects.tracks_transactions |= name.ends_with(b"transaction_info");
        }
        _ => {}
    }
    false
}

/// `tokens` are after the parenthesis of `GET_LOCK`.
fn lock(mut tokens: Tokens<'_>) -> Mark {
    let is_plain = |byte: &u8| matches!(byte, b' '..=b'~') && !b"'\"\\".contains(byte);
    Mark::Lock(match (tokens.next(), tokens.next()) {
        (Some(Token::Text(name)), Some(Token::Symbol(b','))) if name.iter().all(is_plain) => {
            Some(name.to_vec())
        }
        _ => None,
    })
}
