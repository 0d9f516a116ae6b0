//! Extracts the code that messages quote.

use super::Code;
use proc_macro2::{Delimiter, TokenStream, TokenTree};

/// Phrases that name a command, or something else, without advising anyone to run it.
const NOT_ADVICE: [&str; 4] = [
    "another `sempre plan {}`",
    "being restored by `sempre restore --instant`",
    "Written by sempre. Change parameters with `sempre config set`",
    "@`sempre row count`",
];

/// The code in the string literals of a Rust file, outside of comments and tests.
pub fn in_rust(source: &str) -> Vec<Code> {
    if source.contains("sempre ") { in_tokens(source.parse().unwrap()) } else { Vec::new() }
}

/// The spans between backticks.
pub fn in_backticks(message: &str) -> Vec<Code> {
    let message = NOT_ADVICE.iter().fold(message.to_owned(), |text, not| text.replace(not, ""));
    let spans = message.split('`').skip(1).step_by(2);
    spans.map(|span| Code { text: span.to_owned(), must_be_complete: true }).collect()
}

fn in_tokens(tokens: TokenStream) -> Vec<Code> {
    let mut found = Vec::new();
    let mut tokens = tokens.into_iter().peekable();
    while let Some(token) = tokens.next() {
        match token {
            TokenTree::Literal(literal) => found.extend(in_backticks(&value(&literal.to_string()))),
            // The web console writes `code { "..." }`.
            TokenTree::Ident(name) if name == "code" => {
                if let Some(TokenTree::Group(element)) = tokens.peek() {
                    let text = value(&element.stream().to_string());
                    found.push(Code { text, must_be_complete: true });
                }
            }
            TokenTree::Group(group) => {
                let is_attribute = |start| {
                    group.delimiter() == Delimiter::Bracket && group.to_string().starts_with(start)
                };
                if is_attribute("[cfg (test)") {
                    tokens.find(ends_item);
                } else if !is_attribute("[doc") {
                    found.extend(in_tokens(group.stream()));
                }
            }
            _ => {}
        }
    }
    found
}

fn ends_item(token: &TokenTree) -> bool {
    match token {
        TokenTree::Group(group) => group.delimiter() == Delimiter::Brace,
        TokenTree::Punct(mark) => mark.as_char() == ';',
        _ => false,
    }
}

/// The text of a string literal, with continued lines joined.
fn value(literal: &str) -> String {
    let lines = literal.trim_matches('"').split("\\\n").map(str::trim_start);
    lines.collect::<String>().replace("\\\"", "\"")
}
