//! A lexer for MySQL statements.
//!
//! The content of an executable comment (`/*! ... */`) is code, whatever version it names. This is
//! exact for a binary log: a server that skips such a comment logs it without the `!`.

use std::ops::Range;

/// The properties of a server and its SQL mode that decide how a text is split.
#[derive(Clone, Copy, Debug)]
pub struct Dialect {
    /// A backslash in a string is an escape character.
    pub backslashes: bool,
    /// Double quotes enclose a name.
    pub ansi_quotes: bool,
    /// `/*M!` begins an executable comment. In MySQL it begins an ordinary one.
    pub is_mariadb: bool,
}

impl Dialect {
    /// The dialect in which the names and keywords of a logged statement are read. No statement of
    /// interest has a string where a name can be.
    pub const fn logged(is_mariadb: bool) -> Self {
        Self { backslashes: true, ansi_quotes: true, is_mariadb }
    }
}

/// A token, without its quotes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Token<'a> {
    /// Letters and digits.
    Word(&'a [u8]),
    /// A quoted name.
    Name(&'a [u8]),
    /// A string, or possibly a name if the SQL mode is unknown.
    Text(&'a [u8]),
    /// `@name`: the text after the `@`, including quotes.
    Variable(&'a [u8]),
    /// `@@name`: the text after the `@@`, up to a dot.
    Setting(&'a [u8]),
    /// Anything else.
    Symbol(u8),
}

impl<'a> Token<'a> {
    pub(crate) fn is(&self, word: &str) -> bool {
        matches!(self, Token::Word(this) if this.eq_ignore_ascii_case(word.as_bytes()))
    }

    pub(crate) fn is_any(&self, words: &[&str]) -> bool {
        words.iter().any(|word| self.is(word))
    }

    /// The token as an identifier.
    pub(crate) fn name(&self) -> Option<&'a [u8]> {
        match self {
            Token::Word(name) | Token::Name(name) | Token::Text(name) => Some(name),
            _ => None,
        }
    }
}

/// The token stream, without comments.
#[derive(Clone, Debug)]
pub struct Tokens<'a> {
    text: &'a [u8],
    /// The offset of the last token.
    start: usize,
    at: usize,
    dialect: Dialect,
    is_in_executable_comment: bool,
}

fn is_word(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_' || byte == b'$' || byte >= 0x80
}

impl<'a> Tokens<'a> {
    /// Splits a client's text, for which the server and `ANSI_QUOTES` are unknown.
    pub(crate) fn new(text: &'a [u8], backslashes: bool) -> Self {
        Self::of(text, Dialect { backslashes, ansi_quotes: false, is_mariadb: true })
    }

    /// Splits a text.
    pub fn of(text: &'a [u8], dialect: Dialect) -> Self {
        Self { text, start: 0, at: 0, dialect, is_in_executable_comment: false }
    }

    /// Whether the next tokens are these keywords, which are separated by spaces.
    pub fn begin_with(&self, words: &str) -> bool {
        let mut tokens = self.clone();
        words.split(' ').all(|word| tokens.next().is_some_and(|token| token.is(word)))
    }

    /// The offsets of the last token, with its quotes.
    pub fn span(&self) -> Range<usize> {
        self.start..self.at
    }

    /// The offset after the last token.
    pub(crate) fn position(&self) -> usize {
        self.at
    }

    /// The next token, which is not consumed. The end of the text counts as `;`.
    pub(crate) fn peek(&self) -> Token<'a> {
        self.clone().next().unwrap_or(Token::Symbol(b';'))
    }

    pub(crate) fn is_at_end(&self) -> bool {
        self.at >= self.text.len()
    }

    pub(crate) fn has_escapes(&self) -> bool {
        self.dialect.backslashes
    }

    fn encloses_name(&self, quote: u8) -> bool {
        quote == b'`' || quote == b'"' && self.dialect.ansi_quotes
    }

    fn has_escapes_within(&self, quote: u8) -> bool {
        self.dialect.backslashes && !self.encloses_name(quote)
    }

    /// The content of the quoted token that was read last. `raw` is the text between its quotes.
    pub fn unquoted(&self, raw: &[u8]) -> Vec<u8> {
        let quote = self.text[..self.at.min(self.text.len())].last().copied();
        let (mut bytes, mut out) = (raw.iter().copied(), Vec::new());
        while let Some(byte) = bytes.next() {
            out.extend(match byte {
                b'\\' if quote.is_some_and(|it| self.has_escapes_within(it)) => {
                    match bytes.next() {
                        Some(b'0') => Some(0),
                        Some(b'b') => Some(8),
                        Some(b'Z') => Some(0x1a),
                        Some(b'n') => Some(b'\n'),
                        Some(b'r') => Some(b'\r'),
                        Some(b't') => Some(b'\t'),
                        other => other,
                    }
                }
                _ if Some(byte) == quote => bytes.next(),
                _ => Some(byte),
            });
        }
        out
    }

    /// The name of the [`Token::Variable`] that was read last, in lower case.
    pub(crate) fn variable_name(&self, raw: &[u8]) -> Vec<u8> {
        match raw {
            [b'\'' | b'`' | b'"', inner @ .., _] => self.unquoted(inner).to_ascii_lowercase(),
            _ => raw.to_ascii_lowercase(),
        }
    }

    fn rest(&self) -> &'a [u8] {
        &self.text[self.at.min(self.text.len())..]
    }

    /// Consumes bytes while they match.
    fn take(&mut self, like: impl Fn(u8) -> bool) -> &'a [u8] {
        let rest = self.rest();
        let end = rest.iter().position(|byte| !like(*byte)).unwrap_or(rest.len());
        self.at += end;
        &rest[..end]
    }

    /// Skips past the next occurrence of `end`.
    fn skip_past(&mut self, end: &[u8]) {
        let rest = self.rest();
        let found = rest.windows(end.len()).position(|window| window == end);
        self.at += found.map_or(rest.len(), |at| at + end.len());
    }

    /// Consumes up to the closing quote. A doubled quote is part of the text.
    fn quoted(&mut self, quote: u8) -> &'a [u8] {
        let (start, backslashes) = (self.at, self.has_escapes_within(quote));
        while let Some(byte) = self.text.get(self.at) {
            self.at += 1;
            if *byte == b'\\' && backslashes {
                self.at += 1;
            } else if *byte == quote {
                if self.text.get(self.at) != Some(&quote) {
                    return &self.text[start..self.at - 1];
                }
                self.at += 1;
            }
        }
        // The string is unterminated, which servers reject.
        self.at = self.text.len();
        &self.text[start..]
    }
}

impl<'a> Iterator for Tokens<'a> {
    type Item = Token<'a>;

    fn next(&mut self) -> Option<Token<'a>> {
        loop {
            self.take(|byte| matches!(byte, b' ' | b'\t'..=b'\r'));
            self.start = self.at;
            let rest = self.rest();
            let first = *rest.first()?;
            match rest {
                [b'-', b'-', after, ..] if *after <= b' ' => self.skip_past(b"\n"),
                [b'-', b'-'] | [b'#', ..] => self.skip_past(b"\n"),
                [b'/', b'*', b'!', code @ ..] | [b'/', b'*', b'M', b'!', code @ ..]
                    if rest[2] == b'!' || self.dialect.is_mariadb =>
                {
                    // A version has five or six digits. Fewer digits are code.
                    let digits = code.iter().take(6).take_while(|it| it.is_ascii_digit()).count();
                    self.at += rest.len() - code.len() + if digits < 5 { 0 } else { digits };
                    self.is_in_executable_comment = true;
                }
                [b'/', b'*', ..] => {
                    self.at += 2;
                    self.skip_past(b"*/");
                }
                [b'*', b'/', ..] if self.is_in_executable_comment => {
                    self.at += 2;
                    self.is_in_executable_comment = false;
                }
                [b'@', b'@', ..] => {
                    self.at += 2;
                    return Some(Token::Setting(self.take(is_word)));
                }
                [b'@', quote @ (b'`' | b'\'' | b'"'), ..] => {
                    let start = self.at + 1;
                    self.at += 2;
                    self.quoted(*quote);
                    return Some(Token::Variable(&self.text[start..self.at]));
                }
                [b'@', ..] => {
                    self.at += 1;
                    return Some(Token::Variable(self.take(|byte| is_word(byte) || byte == b'.')));
                }
                [b'`' | b'\'' | b'"', ..] => {
                    self.at += 1;
                    let token = if self.encloses_name(first) { Token::Name } else { Token::Text };
                    return Some(token(self.quoted(first)));
                }
                _ if is_word(first) => return Some(Token::Word(self.take(is_word))),
                _ => {
                    self.at += 1;
                    return Some(Token::Symbol(first));
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lexer_handles_strings_and_comments() {
        let text = br"select 'it''s \' ; x', `a``b` -- drop
            , @v := @@x /* kill */ + /*!50000 2 */ # end";
        let tokens: Vec<_> = Tokens::new(text, true).collect();
        let expected = [
            Token::Word(b"select"),
            Token::Text(br"it''s \' ; x"),
            Token::Symbol(b','),
            Token::Name(b"a``b"),
            Token::Symbol(b','),
            Token::Variable(b"v"),
            Token::Symbol(b':'),
            Token::Symbol(b'='),
            Token::Setting(b"x"),
            Token::Symbol(b'+'),
            Token::Word(b"2"),
        ];
        assert_eq!(tokens, expected);
        let mut plain = Tokens::new(br"'\' x", false);
        assert_eq!(plain.next(), Some(Token::Text(br"\")));
        assert_eq!(plain.next(), Some(Token::Word(b"x")));
    }

    #[test]
    fn only_the_executable_comments_of_the_server_are_code() {
        for (text, is_mariadb, expected) in [
            ("/*! a*/ /*!50700b */ /*M!100100 c */ /*!12 */", true, "a b c 12"),
            ("/*!80000 a */ /*M!100100 it's */ b", false, "a b"),
            ("/*! a /* b */ c */ */* it's */ d", true, "a c * d"),
        ] {
            let mut tokens = Tokens::of(text.as_bytes(), Dialect::logged(is_mariadb));
            let found = std::iter::from_fn(|| tokens.next().map(|_| &text[tokens.span()]));
            assert_eq!(Vec::from_iter(found).join(" "), expected);
        }
    }
}
