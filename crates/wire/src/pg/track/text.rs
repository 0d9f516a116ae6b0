//! Statement classifier: a streaming lexer that determines the kind of each statement without
//! parsing it.
//!
//! The lexer recognizes strings, quoted identifiers, dollar quotes and comments, so `'; set x'` is
//! not a SET. If the meaning depends on the encoding (a backslash after what may be half a
//! multibyte character), the result has the hints of [`Text::UNKNOWN`]. The text does not show what
//! a called function does, only that it is called ([`Hints::CALLS`]).

use super::calls::{is_before_name, is_harmless};
use super::hints::Hints;

/// The kind of a statement, by its first words.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Verb {
    /// No statement.
    #[default]
    Empty,
    /// BEGIN, START TRANSACTION.
    Begin,
    /// COMMIT, END.
    Commit,
    /// ROLLBACK, ABORT.
    Rollback,
    /// ROLLBACK TO.
    RollbackTo,
    /// SAVEPOINT, RELEASE.
    Savepoint,
    /// PREPARE TRANSACTION.
    PrepareTransaction,
    /// COMMIT PREPARED, ROLLBACK PREPARED.
    FinishPrepared,
    /// SELECT, VALUES, TABLE, WITH, FETCH, SHOW, EXPLAIN, DECLARE, MOVE, CLOSE.
    Read,
    /// INSERT, UPDATE, DELETE, MERGE, and a WITH that contains one of these words.
    Write,
    /// COPY.
    Copy,
    /// SET, RESET, DISCARD, LISTEN, UNLISTEN, PREPARE, DEALLOCATE, LOAD.
    Session,
    /// EXECUTE of a statement prepared by SQL.
    Execute,
    /// Anything else (DO, CALL, DDL, maintenance commands).
    Other,
}

/// A summary of the statements in a text.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Text {
    /// The first statement.
    pub verb: Verb,
    /// The number of statements.
    pub statements: u16,
    /// The combined hints of all statements.
    pub hints: Hints,
}

impl Text {
    /// The summary of an unknown text.
    pub const UNKNOWN: Self = Self {
        verb: Verb::Other,
        statements: u16::MAX,
        hints: Hints::ANYTHING.with(Hints::SELF_COMMITS).with(Hints::COMMITS),
    };

    /// Reads a whole text; `standard_strings`: see [`TextScan::new`].
    pub fn of(text: &[u8], standard_strings: bool) -> Self {
        let mut scan = TextScan::new(standard_strings);
        scan.feed(text);
        scan.finish()
    }

    /// Whether the text is a single statement of this kind.
    pub fn is_only(&self, verb: Verb) -> bool {
        self.verb == verb && self.statements == 1
    }

    /// Whether the text is a single statement that ends a failed transaction block without starting
    /// another.
    pub fn ends_block(&self) -> bool {
        matches!(self.verb, Verb::Commit | Verb::Rollback | Verb::PrepareTransaction)
            && self.statements == 1
            && !self.hints.any(Hints::CHAINS)
    }
}

/// One more than PostgreSQL's maximum identifier length. Longer words are truncated.
const WORD_MAX: usize = 64;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Inside {
    #[default]
    Nothing,
    /// `'...'`; with backslash escapes (`E'...'`) or without.
    String {
        escapes: bool,
    },
    /// After a backslash in a string with escapes.
    Escape,
    /// `"..."`
    Name,
    /// `$tag` up to the second `$`.
    DollarTag,
    /// `$tag$...`; this many bytes of the closing `$tag$` were seen.
    Dollar {
        matched: u8,
    },
    LineComment,
    BlockComment {
        depth: u16,
    },
}

/// An incremental scanner for a text that arrives in parts.
#[derive(Clone, Debug)]
pub struct TextScan {
    standard_strings: bool,
    inside: Inside,
    /// The previous byte, for two-byte tokens (`--`, `/*`, `*/`).
    before: u8,
    word: [u8; WORD_MAX],
    word_length: usize,
    /// The length of the last word if a parenthesis would now call it, because only white space and
    /// comments followed. Otherwise 0.
    callee: usize,
    /// The value of `callee` before the last symbol, which may have begun a comment.
    callee_before: usize,
    /// The next word is not a function name.
    names: bool,
    tag: [u8; WORD_MAX],
    tag_length: usize,
    /// The number of words in this statement so far, saturating.
    words: u8,
    /// The kind of this statement. For transaction control, later words matter too.
    verb: Verb,
    negated: bool,
    /// The first word was PREPARE or WITH, or READ followed BEGIN.
    read: bool,
    /// This statement has had the verb of a write, which may follow EXPLAIN or PREPARE.
    writes: bool,
    hints: Hints,
    all: Text,
}

impl TextScan {
    /// At the beginning of a text. `standard_strings`: the setting `standard_conforming_strings`;
    /// without it, a backslash escapes in every string.
    pub fn new(standard_strings: bool) -> Self {
        Self {
            standard_strings,
            inside: Inside::Nothing,
            before: 0,
            word: [0; WORD_MAX],
            word_length: 0,
            callee: 0,
            callee_before: 0,
            names: false,
            tag: [0; WORD_MAX],
            tag_length: 0,
            words: 0,
            verb: Verb::Empty,
            negated: false,
            read: false,
            writes: false,
            hints: Hints::NONE,
            all: Text::default(),
        }
    }
}

const fn is_word(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_' || byte >= 0x80
}

/// A lookup table for `is_word`.
const IS_WORD: [bool; 256] = {
    let mut table = [false; 256];
    let mut byte = 0;
    while byte < 256 {
        table[byte] = is_word(byte as u8);
        byte += 1;
    }
    table
};

impl TextScan {
    /// Consumes more of the text.
    pub fn feed(&mut self, mut text: &[u8]) {
        while let Some((&byte, rest)) = text.split_first() {
            // Fast paths for long runs.
            if let Inside::String { .. } = self.inside {
                let plain = text.iter().position(|b| matches!(b, b'\'' | b'\\'));
                let plain = plain.unwrap_or(text.len());
                if plain > 0 {
                    self.before = text[plain - 1];
                    text = &text[plain..];
                    continue;
                }
            }
            if self.inside == Inside::Nothing && IS_WORD[usize::from(byte)] {
                let end = text.iter().position(|byte| !IS_WORD[usize::from(*byte)]);
                let (word, rest) = text.split_at(end.unwrap_or(text.len()));
                self.push_words(word);
                self.before = word[word.len() - 1];
                text = rest;
                continue;
            }
            self.step(byte);
            self.before = byte;
            text = rest;
        }
    }

    /// Returns the summary of the text.
    pub fn finish(mut self) -> Text {
        self.end_word();
        // An unterminated string or comment is a syntax error, so nothing runs.
        self.end_statement();
        self.all
    }

    fn step(&mut self, byte: u8) {
        match self.inside {
            Inside::Nothing => self.plain(byte),
            Inside::String { escapes } => match byte {
                // A doubled quote ends the string here and immediately begins another.
                b'\'' => self.leave(),
                _ if escapes => {
                    self.inside = Inside::Escape;
                    // In some encodings this byte would be the second half of a character.
                    if self.before >= 0x80 {
                        self.hints |= Text::UNKNOWN.hints;
                    }
                }
                _ => {}
            },
            Inside::Escape => self.inside = Inside::String { escapes: true },
            Inside::Name => match byte {
                b'"' => {
                    self.leave_word();
                    self.leave();
                }
                _ => self.push_word(byte),
            },
            Inside::DollarTag => match byte {
                b'$' => {
                    self.push_tag(byte);
                    self.inside = Inside::Dollar { matched: 0 };
                }
                _ if is_word(byte) && !(self.tag_length == 1 && byte.is_ascii_digit()) => {
                    self.push_tag(byte);
                }
                // A parameter, `$1`.
                _ => {
                    self.leave();
                    self.plain(byte);
                }
            },
            Inside::Dollar { matched } => {
                let matched = usize::from(matched);
                let tag = &self.tag[..self.tag_length];
                let matched = if byte == tag[matched] {
                    matched + 1
                } else {
                    // Only its first byte is a `$`: no shorter match can be inside another.
                    usize::from(byte == b'$')
                };
                if matched == self.tag_length {
                    self.leave();
                } else {
                    self.inside = Inside::Dollar { matched: matched as u8 };
                }
            }
            Inside::LineComment => {
                if matches!(byte, b'\n' | b'\r') {
                    self.leave();
                }
            }
            Inside::BlockComment { depth } => match (self.before, byte) {
                (b'/', b'*') => {
                    self.inside = Inside::BlockComment { depth: depth.saturating_add(1) };
                    // `/*/` opens a comment and does not close it.
                    self.before = 0;
                }
                (b'*', b'/') if depth == 1 => self.leave(),
                (b'*', b'/') => {
                    self.inside = Inside::BlockComment { depth: depth - 1 };
                }
                _ => {}
            },
        }
    }

    fn leave(&mut self) {
        self.inside = Inside::Nothing;
    }

    fn plain(&mut self, byte: u8) {
        if is_word(byte) || (byte == b'$' && self.word_length > 0) {
            self.push_word(byte);
            return;
        }
        let escapes = !self.standard_strings || (self.word_length == 1 && self.word[0] == b'e');
        self.end_word();
        match byte {
            b' ' | b'\t'..=b'\r' => return,
            b'"' => {
                self.inside = Inside::Name;
                return;
            }
            b'-' if self.before == b'-' => {
                self.inside = Inside::LineComment;
                self.callee = self.callee_before;
                return;
            }
            b'*' if self.before == b'/' => {
                self.inside = Inside::BlockComment { depth: 1 };
                self.callee = self.callee_before;
                return;
            }
            b'\'' => self.inside = Inside::String { escapes },
            b'$' => {
                self.tag_length = 0;
                self.push_tag(byte);
                self.inside = Inside::DollarTag;
            }
            b'(' if self.callee > 0 && !is_harmless(self.callee()) => self.hints |= Hints::CALLS,
            b';' => self.end_statement(),
            _ => {}
        }
        // After a schema that is not part of a function name comes the object name.
        self.names = byte == b'.' && self.callee == 0;
        (self.callee_before, self.callee) = (self.callee, 0);
    }

    fn push_words(&mut self, bytes: &[u8]) {
        let from = self.word_length.min(WORD_MAX);
        let taken = bytes.len().min(WORD_MAX - from);
        let into = &mut self.word[from..from + taken];
        into.copy_from_slice(&bytes[..taken]);
        into.make_ascii_lowercase();
        self.word_length += bytes.len();
    }

    fn push_word(&mut self, byte: u8) {
        if self.word_length < WORD_MAX {
            self.word[self.word_length] = byte.to_ascii_lowercase();
        }
        self.word_length += 1;
    }

    fn push_tag(&mut self, byte: u8) {
        if self.tag_length < WORD_MAX {
            self.tag[self.tag_length] = byte;
            self.tag_length += 1;
        } else {
            // The tag is too long to store, so the end of the string is unknown.
            self.hints |= Text::UNKNOWN.hints;
        }
    }

    fn end_word(&mut self) {
        if self.word_length == 0 {
            return;
        }
        if self.words == 0 {
            self.first_word();
        } else if self.words < 12 {
            self.next_word();
        }
        self.leave_word();
    }

    /// Ends a word or a quoted identifier.
    fn leave_word(&mut self) {
        self.seen_anywhere();
        let names = is_before_name(self.word());
        let is_name = std::mem::replace(&mut self.names, names);
        self.callee = if is_name { 0 } else { self.word_length };
        self.words = self.words.saturating_add(1);
        self.word_length = 0;
    }

    fn word(&self) -> &[u8] {
        &self.word[..self.word_length.min(WORD_MAX)]
    }

    fn callee(&self) -> &[u8] {
        &self.word[..self.callee.min(WORD_MAX)]
    }

    /// Handles the words that matter in any position.
    fn seen_anywhere(&mut self) {
        if is_write(self.word()) {
            self.writes = true;
            if self.read && self.verb == Verb::Read {
                self.verb = Verb::Write;
            }
        }
        let word = self.word();
        let hint = match word {
            b"temp" | b"temporary" => Hints::TEMPORARY,
            b"hold" => Hints::HELD,
            b"setval" => Hints::SEQUENCES,
            b"stdin" if self.verb == Verb::Copy => Hints::COPIES_IN,
            _ if word.len() < 7 => return,
            _ if word.starts_with(b"pg_temp") => Hints::TEMPORARY,
            b"nextval" | b"currval" | b"lastval" => Hints::SEQUENCES,
            b"setseed" => Hints::SETTINGS,
            // A rule of this view calls `set_config`.
            b"pg_settings" if self.writes => Hints::SETTINGS,
            _ if !word.contains(&b'_') => return,
            _ if word.starts_with(b"pg_prepared_statement") => Hints::LISTS_PREPARED,
            b"pg_export_snapshot" => Hints::CALLS,
            _ if contains(word, b"set_config") => Hints::SETTINGS,
            _ if contains(word, b"replication_") || contains(word, b"_backup") => Hints::CALLS,
            _ if word.starts_with(b"pg_") && contains(word, b"advisory_xact_lock") => {
                Hints::TRANSACTION_LOCK
            }
            _ if contains(word, b"advisory") => Hints::ADVISORY,
            _ => return,
        };
        self.hints |= hint;
    }

    fn first_word(&mut self) {
        let (verb, hints) = match self.word() {
            b"select" | b"values" | b"table" | b"with" | b"fetch" | b"show" | b"explain"
            | b"declare" | b"move" | b"close" => (Verb::Read, Hints::NONE),
            word if is_write(word) => (Verb::Write, Hints::NONE),
            b"copy" => (Verb::Copy, Hints::NONE),
            b"begin" | b"start" => (Verb::Begin, Hints::BEGINS),
            b"commit" | b"end" => (Verb::Commit, Hints::NONE),
            b"rollback" | b"abort" => (Verb::Rollback, Hints::NONE),
            b"savepoint" | b"release" => (Verb::Savepoint, Hints::NONE),
            b"prepare" => (Verb::Session, Hints::NONE),
            b"set" | b"reset" => (Verb::Session, Hints::SETTINGS),
            b"listen" | b"unlisten" => (Verb::Session, Hints::LISTENING),
            b"deallocate" => (Verb::Session, Hints::PREPARED),
            b"discard" | b"load" => (Verb::Session, Hints::ANYTHING),
            b"execute" => (Verb::Execute, Hints::NONE),
            b"do" | b"call" => (Verb::Other, Hints::ANYTHING.with(Hints::SELF_COMMITS)),
            _ => (Verb::Other, Hints::SELF_COMMITS),
        };
        self.verb = verb;
        self.hints |= hints;
        self.read = matches!(self.word(), b"prepare" | b"with");
    }

    /// Handles the words after the first.
    fn next_word(&mut self) {
        let second_of_prepare = self.words == 1 && self.read;
        match (self.verb, self.word()) {
            (Verb::Session, b"transaction") if second_of_prepare => {
                self.verb = Verb::PrepareTransaction;
            }
            (Verb::Session, _) if second_of_prepare => self.hints |= Hints::PREPARED,
            (Verb::Rollback, b"to") => self.verb = Verb::RollbackTo,
            (Verb::Commit | Verb::Rollback, b"prepared") => self.verb = Verb::FinishPrepared,
            (Verb::Commit | Verb::Rollback, b"no") => self.negated = true,
            (Verb::Commit | Verb::Rollback, b"chain") if !self.negated => {
                self.hints |= Hints::CHAINS;
            }
            (Verb::Begin, b"read") => self.read = true,
            (Verb::Begin, b"only") if self.read => self.hints |= Hints::READ_ONLY,
            _ => {}
        }
    }

    fn end_statement(&mut self) {
        // A statement that begins with a quoted identifier or a string is invalid, but is counted.
        if self.words > 0 {
            self.hints |= match self.verb {
                Verb::Commit => Hints::COMMITS,
                Verb::Rollback => Hints::ROLLS_BACK,
                Verb::PrepareTransaction | Verb::FinishPrepared => Hints::TWO_PHASE,
                _ => Hints::NONE,
            };
            if self.all.statements == 0 {
                self.all.verb = self.verb;
            }
            self.all.statements = self.all.statements.saturating_add(1);
        }
        self.all.hints |= self.hints;
        (self.hints, self.writes) = (Hints::NONE, false);
        (self.words, self.verb, self.negated, self.read) = (0, Verb::Empty, false, false);
    }
}

fn is_write(word: &[u8]) -> bool {
    matches!(word, b"insert" | b"update" | b"delete" | b"merge")
}

fn contains(word: &[u8], part: &[u8]) -> bool {
    word.windows(part.len()).any(|window| window == part)
}

#[cfg(test)]
mod tests;
