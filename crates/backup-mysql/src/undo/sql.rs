//! Lists the tokens of a statement, edits it, and quotes values. The module is pure.
//!
//! Statements are bytes, because a server shows the default of a binary column unconverted.

use sempre_wire::my::text::{self, Dialect, Tokens};
use std::ops::Range;

/// The class of a token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// A keyword, a number or an unquoted name.
    Word,
    /// A quoted name.
    Quoted,
    /// A string literal.
    Text,
    /// A variable, or any other character.
    Symbol,
}

/// A token of a statement.
#[derive(Clone, Debug)]
pub(super) struct Token<'a> {
    pub kind: Kind,
    /// The text, with its quotes.
    pub text: &'a [u8],
    /// The offsets in the statement.
    pub span: Range<usize>,
    /// The content of a quoted name or of a string literal.
    pub value: Vec<u8>,
}

impl Token<'_> {
    /// Whether the token is this keyword or symbol.
    pub fn is(&self, word: &str) -> bool {
        self.text.eq_ignore_ascii_case(word.as_bytes())
    }

    /// Whether the token is one of these keywords or symbols.
    pub fn is_any(&self, words: &[&str]) -> bool {
        words.iter().any(|word| self.is(word))
    }

    /// The name that the token stands for.
    pub fn name(&self) -> Option<String> {
        match self.kind {
            Kind::Word => Some(String::from_utf8_lossy(self.text).into()),
            Kind::Quoted => Some(String::from_utf8_lossy(&self.value).into()),
            Kind::Text | Kind::Symbol => None,
        }
    }
}

/// Splits a statement that the server has shown in this `sql_mode`.
pub(super) fn tokens<'a>(sql: &'a [u8], sql_mode: &str) -> Vec<Token<'a>> {
    let backslashes = !sql_mode.contains("NO_BACKSLASH_ESCAPES");
    let ansi_quotes = sql_mode.contains("ANSI_QUOTES");
    tokens_in(sql, Dialect { backslashes, ansi_quotes, is_mariadb: true })
}

/// Splits a statement.
pub(super) fn tokens_in(sql: &[u8], dialect: Dialect) -> Vec<Token<'_>> {
    let (mut tokens, mut found) = (Tokens::of(sql, dialect), Vec::new());
    while let Some(token) = tokens.next() {
        let (kind, value) = match token {
            text::Token::Word(_) => (Kind::Word, Vec::new()),
            text::Token::Name(raw) => (Kind::Quoted, tokens.unquoted(raw)),
            text::Token::Text(raw) => (Kind::Text, tokens.unquoted(raw)),
            _ => (Kind::Symbol, Vec::new()),
        };
        found.push(Token { kind, text: &sql[tokens.span()], span: tokens.span(), value });
    }
    found
}

/// Appends a string literal without the control characters that a command-line client changes.
pub(super) fn push_text(sql: &mut Vec<u8>, value: &[u8]) {
    sql.push(b'\'');
    for byte in value {
        match byte {
            0 => sql.extend(b"\\0"),
            b'\n' => sql.extend(b"\\n"),
            b'\r' => sql.extend(b"\\r"),
            0x1a => sql.extend(b"\\Z"),
            b'\\' | b'\'' => sql.extend([byte, byte]),
            _ => sql.push(*byte),
        }
    }
    sql.push(b'\'');
}

/// Appends a hexadecimal literal.
pub(super) fn push_hex(sql: &mut Vec<u8>, value: &[u8]) {
    sql.extend(format!("x'{}'", hex::encode(value)).as_bytes());
}

/// A range of a statement, and its replacement.
pub(super) type Edit = (Range<usize>, Vec<u8>);

/// Applies edits. An edit within the range of an earlier one has no effect.
pub(super) fn edited(sql: &[u8], mut edits: Vec<Edit>) -> Vec<u8> {
    edits.sort_by_key(|(range, _)| range.start);
    let (mut result, mut at) = (Vec::new(), 0);
    for (range, replacement) in edits {
        if range.start >= at {
            result.extend(&sql[at..range.start]);
            result.extend(replacement);
            at = range.end;
        }
    }
    result.extend(&sql[at..]);
    result
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quoted_names_and_values_are_single_tokens() {
        let odd = "a`b'; -- /* \\ \0\n\"é";
        let mut sql = format!("{} . ", sempre_mysql::identifier(odd)).into_bytes();
        push_text(&mut sql, odd.as_bytes());
        sql.extend(b" # end");
        let [quoted, dot, literal] = &tokens(&sql, "")[..] else { panic!("{sql:?}") };
        assert_eq!(quoted.name().unwrap(), odd);
        assert!(dot.is("."));
        assert_eq!(literal.value, odd.as_bytes());
    }

    #[test]
    fn unterminated_input_ends_the_last_token() {
        for sql in ["`", "'a\\", "/*", "/*!", "--", "\"a\"\""] {
            tokens(sql.as_bytes(), "").iter().for_each(|token| drop(token.name()));
        }
        assert_eq!(tokens(b"a 'b\\' c", "").len(), 2);
        assert_eq!(tokens(b"a 'b\\' c", "NO_BACKSLASH_ESCAPES").len(), 3);
    }
}
