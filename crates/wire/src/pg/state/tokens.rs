//! A lexer for SQL and PL/pgSQL. Strings keep their content, so that dynamic SQL can be read too.

use std::ops::Range;

/// A token. Comments and white space are left out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Token<'a> {
    /// A keyword or an identifier, without quotes and in lower case.
    Word(String),
    /// A quoted identifier in its own case. Only [`exact_tokens`] returns it.
    Quoted(String),
    /// A string constant, with doubled quotes made single.
    String(std::borrow::Cow<'a, str>),
    /// `$1`.
    Parameter(usize),
    /// Any other character.
    Sign(char),
}

impl Token<'_> {
    pub fn word(&self) -> Option<&str> {
        match self {
            Token::Word(word) => Some(word),
            _ => None,
        }
    }

    /// The identifier that the token may be.
    pub fn name(&self) -> Option<&str> {
        match self {
            Token::Word(name) | Token::Quoted(name) => Some(name),
            _ => None,
        }
    }
}

fn is_word(c: char) -> bool {
    c.is_ascii_alphanumeric() || c == '_' || !c.is_ascii()
}

/// The tokens of a text. An unterminated string or comment extends to the end of the text.
pub(super) fn tokens(text: &str) -> Vec<Token<'_>> {
    let fold = |token| match token {
        Token::Quoted(name) => Token::Word(name.to_ascii_lowercase()),
        other => other,
    };
    exact_tokens(text).into_iter().map(fold).collect()
}

/// Like [`tokens`], but a quoted identifier differs from a keyword.
pub(super) fn exact_tokens(text: &str) -> Vec<Token<'_>> {
    read(text, |_| {})
}

/// Like [`exact_tokens`], with the bytes of each token.
pub(super) fn located_tokens(text: &str) -> (Vec<Token<'_>>, Vec<Range<usize>>) {
    let mut spans = Vec::new();
    (read(text, |span| spans.push(span)), spans)
}

fn read(mut text: &str, mut locate: impl FnMut(Range<usize>)) -> Vec<Token<'_>> {
    let (mut found, length) = (Vec::new(), text.len());
    let mut escapes = false;
    while let Some(first) = text.chars().next() {
        let (count, start) = (found.len(), length - text.len());
        let has_escapes = std::mem::take(&mut escapes);
        let rest = &text[first.len_utf8()..];
        text = match first {
            _ if first.is_ascii_whitespace() => rest,
            '-' if rest.starts_with('-') => {
                rest.split_once(['\n', '\r']).map_or("", |(_, rest)| rest)
            }
            '/' if rest.starts_with('*') => after_comment(&rest[1..]),
            '\'' | '"' => {
                let (content, rest) = quoted(rest, first as u8, has_escapes);
                found.push(match first {
                    '"' => Token::Quoted(content.replace("\"\"", "\"")),
                    _ if content.contains("''") => Token::String(content.replace("''", "'").into()),
                    _ => Token::String(content.into()),
                });
                rest
            }
            '$' => {
                let (tag, after) = rest.split_at(rest.find(|c| !is_word(c)).unwrap_or(rest.len()));
                if let Ok(number) = tag.parse() {
                    found.push(Token::Parameter(number));
                    after
                } else if let Some(body) = after.strip_prefix('$') {
                    let delimiter = &text[..tag.len() + 2];
                    let (content, rest) = body.split_once(delimiter).unwrap_or((body, ""));
                    found.push(Token::String(content.into()));
                    rest
                } else {
                    rest
                }
            }
            _ if is_word(first) => {
                let end = text.find(|c| !is_word(c) && c != '$').unwrap_or(text.len());
                let (word, rest) = text.split_at(end);
                escapes = word.eq_ignore_ascii_case("e") && rest.starts_with('\'');
                if !escapes {
                    found.push(Token::Word(word.to_ascii_lowercase()));
                }
                rest
            }
            _ => {
                found.push(Token::Sign(first));
                rest
            }
        };
        if found.len() > count {
            locate(start..length - text.len());
        }
    }
    found
}

/// Splits at the closing quote.
fn quoted(text: &str, quote: u8, escapes: bool) -> (&str, &str) {
    let bytes = text.as_bytes();
    let mut at = 0;
    while let Some(&byte) = bytes.get(at) {
        if (escapes && byte == b'\\') || (byte == quote && bytes.get(at + 1) == Some(&quote)) {
            at += 1;
        } else if byte == quote {
            return (&text[..at], &text[at + 1..]);
        }
        at += 1;
    }
    (text, "")
}

fn after_comment(text: &str) -> &str {
    let (bytes, mut at, mut depth) = (text.as_bytes(), 0, 1);
    while let Some(pair) = bytes.get(at..at + 2) {
        match pair {
            b"*/" if depth == 1 => return &text[at + 2..],
            b"*/" => (at, depth) = (at + 2, depth - 1),
            b"/*" => (at, depth) = (at + 2, depth + 1),
            _ => at += 1,
        }
    }
    ""
}
