//! Reconstructs the commands that an `EXECUTE` of PL/pgSQL may run.
//!
//! A command is the concatenation of the string constants in its expression, with `%` for each
//! other value. A variable at its beginning is replaced by the values that the routine assigns.

use super::tokens::Token;

/// The number of variables through which a command is followed.
const DEPTH_MAX: usize = 2;
/// The number of values of one variable that are read.
const VALUES_MAX: usize = 32;

/// The commands that `expression` may give in the routine `source`. None: the source does not show
/// the first word of each.
pub(super) fn commands(expression: &[Token<'_>], source: &[Token<'_>]) -> Option<Vec<String>> {
    let all = values(expression, source, 0)?;
    let has_verb = |text: &String| text.trim_start().starts_with(|first: char| first != '%');
    (!all.is_empty() && all.iter().all(has_verb)).then_some(all)
}

fn values(expression: &[Token<'_>], source: &[Token<'_>], depth: usize) -> Option<Vec<String>> {
    let (variable, rest) = split(expression);
    let rest = concatenation(rest);
    let Some(variable) = variable else { return Some(vec![rest]) };
    if depth == DEPTH_MAX {
        return None;
    }
    let mut all: Vec<String> = Vec::new();
    for statement in source.split(ends_statement) {
        if !assigns(statement, variable) {
            continue;
        }
        let value = assigned_value(statement)?;
        match split(value) {
            (Some(first), more) if first == variable => {
                all.last_mut()?.push_str(&concatenation(more));
            }
            _ => all.extend(values(value, source, depth + 1)?),
        }
        if all.len() > VALUES_MAX {
            return None;
        }
    }
    // A parameter has no assignment, and an empty string is only the initial value of a variable.
    all.retain(|text| !text.is_empty());
    (!all.is_empty()).then(|| all.into_iter().map(|text| text + rest.as_str()).collect())
}

/// Separates the variable with which an expression begins, if there is one, from the rest.
fn split<'a, 'b>(mut expression: &'a [Token<'b>]) -> (Option<&'a str>, &'a [Token<'b>]) {
    let joins = |word: &str| matches!(word, "format" | "concat" | "string_agg" | "replace");
    loop {
        expression = match expression {
            [Token::Word(word), Token::Sign('('), rest @ ..] if joins(word.as_str()) => rest,
            [Token::Sign('('), rest @ ..] => rest,
            [Token::Word(variable), rest @ ..] => return (Some(variable.as_str()), rest),
            _ => return (None, expression),
        };
    }
}

fn concatenation(expression: &[Token<'_>]) -> String {
    let mut text = String::new();
    for token in expression {
        match token {
            Token::Sign(';') => break,
            Token::Word(word) if matches!(word.as_str(), "into" | "using" | "loop") => break,
            Token::Sign(_) => {}
            Token::String(part) => text.push_str(part),
            _ => text.push('%'),
        }
    }
    text
}

fn ends_statement(token: &Token<'_>) -> bool {
    *token == Token::Sign(';')
        || matches!(token.word(), Some("declare" | "begin" | "then" | "else" | "loop"))
}

fn is_assignment_sign(token: &Token<'_>) -> bool {
    *token == Token::Sign('=') || token.word() == Some("default")
}

/// Whether a statement or declaration gives the variable a value.
fn assigns(statement: &[Token<'_>], variable: &str) -> bool {
    let is_target = |pair: &[Token<'_>]| {
        matches!(pair[0].word(), Some("into" | "strict" | "for" | "foreach"))
            && pair[1].word() == Some(variable)
    };
    statement.first().and_then(Token::word) == Some(variable)
        && statement.iter().any(is_assignment_sign)
        || statement.windows(2).any(is_target)
}

/// The expression of a statement that assigns. None: the value comes from elsewhere.
fn assigned_value<'a, 'b>(statement: &'a [Token<'b>]) -> Option<&'a [Token<'b>]> {
    let is_select = |token: &Token<'_>| token.word() == Some("select");
    let before = match statement.first()?.word()? {
        "select" | "for" => statement.iter().position(is_select)?,
        "execute" | "fetch" | "foreach" | "with" | "insert" | "update" | "delete" => return None,
        _ => statement.iter().position(is_assignment_sign)?,
    };
    Some(&statement[before + 1..])
}
