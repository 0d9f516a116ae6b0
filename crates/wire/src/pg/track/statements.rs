//! Registry of protocol-level prepared statements, so that they can be prepared again on another
//! server.

use std::collections::{HashMap, VecDeque};

use super::{ResultType, text::Text};
use crate::pg::{scan::HEADER, write};

/// Maximum number of tracked statements per session. A client that exceeds it never closes its
/// statements.
pub const STATEMENTS_MAX: usize = 10_000;
/// Maximum size of a stored Parse message.
pub const STATEMENT_BYTES_MAX: usize = 1 << 20;
/// Maximum total size of a session's Parse messages. Ten thousand of typical length fit.
pub const STATEMENTS_BYTES_MAX: usize = 8 << 20;

/// A buffer up to this many bytes is kept for the next unnamed statement.
const SPARE_MAX: usize = 4_096;

const DEALLOCATE: &[u8] = b"deallocate ";

/// A prepared statement.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Prepared {
    /// The Parse message; empty if it was too long to store.
    raw: Vec<u8>,
    text: Text,
    number: u32,
    result: Option<ResultType>,
}

impl Prepared {
    /// The Parse message, with the parameter types that were described to the client. `None` if a
    /// size or count limit was exceeded, so that the statement cannot be prepared again.
    pub fn raw(&self) -> Option<&[u8]> {
        (!self.raw.is_empty()).then_some(&self.raw)
    }

    /// The serial number of the client's Parse.
    pub fn number(&self) -> u32 {
        self.number
    }

    /// The columns that were described to the client, if the statement has any.
    pub fn result_type(&self) -> Option<ResultType> {
        self.result.filter(|result| *result != ResultType::NO_ROWS)
    }
}

/// The statements under one name.
#[derive(Clone, Debug, Default)]
struct Entry {
    /// The statement that the server has confirmed.
    confirmed: Option<Prepared>,
    /// Unanswered Parse messages with their serial numbers, oldest first.
    coming: VecDeque<(u32, Prepared)>,
}

impl Entry {
    fn is_empty(&self) -> bool {
        self.confirmed.is_none() && self.coming.is_empty()
    }
}

/// The prepared statements of a session, by name; the empty name is the unnamed one.
#[derive(Clone, Debug, Default)]
pub struct Statements {
    named: HashMap<Box<[u8]>, Entry>,
    /// The unnamed statement is separate, because it is replaced constantly.
    unnamed: Entry,
    /// A reusable buffer for the unnamed statement.
    spare: Vec<u8>,
    /// Total size of the stored messages.
    bytes: usize,
    sent: u32,
    forgotten: bool,
}

impl Statements {
    #[inline]
    fn entry_mut(&mut self, name: &[u8]) -> Option<&mut Entry> {
        if name.is_empty() { Some(&mut self.unnamed) } else { self.named.get_mut(name) }
    }

    #[inline]
    fn entry(&self, name: &[u8]) -> Option<&Entry> {
        if name.is_empty() { Some(&self.unnamed) } else { self.named.get(name) }
    }

    /// Releases a statement's memory.
    fn discard(&mut self, prepared: Option<Prepared>) {
        let Some(prepared) = prepared else { return };
        self.bytes -= prepared.raw.len();
        // A large buffer would stay allocated for the rest of the session.
        if prepared.raw.capacity() <= SPARE_MAX {
            self.spare = prepared.raw;
        }
    }

    fn remove_if_empty(&mut self, name: &[u8]) {
        if self.named.get(name).is_some_and(Entry::is_empty) {
            self.named.remove(name);
        }
    }

    /// Records a Parse that was sent, and returns its serial number.
    pub(super) fn sent(&mut self, name: &[u8], raw: Option<&[u8]>, text: Text) -> u32 {
        self.sent = self.sent.wrapping_add(1);
        let number = self.sent;
        if !name.is_empty() && !self.named.contains_key(name) {
            if self.named.len() >= STATEMENTS_MAX {
                self.forgotten = true;
                return number;
            }
            self.named.insert(name.into(), Entry::default());
        }
        let raw = raw.filter(|raw| {
            raw.len() <= STATEMENT_BYTES_MAX && self.bytes + raw.len() <= STATEMENTS_BYTES_MAX
        });
        let mut buffer = if name.is_empty() { std::mem::take(&mut self.spare) } else { Vec::new() };
        buffer.clear();
        buffer.extend_from_slice(raw.unwrap_or_default());
        let prepared = Prepared { raw: buffer, text, number, result: None };
        self.bytes += prepared.raw.len();
        if let Some(entry) = self.entry_mut(name) {
            entry.coming.push_back((number, prepared));
        }
        number
    }

    fn take(&mut self, name: &[u8], number: u32) -> Option<Prepared> {
        let entry = self.entry_mut(name)?;
        let at = entry.coming.iter().position(|(known, _)| *known == number)?;
        entry.coming.remove(at).map(|(_, prepared)| prepared)
    }

    /// Records that a Parse succeeded.
    pub(super) fn completed(&mut self, name: &[u8], number: u32) {
        let Some(prepared) = self.take(name, number) else { return };
        let old = self.entry_mut(name).and_then(|entry| entry.confirmed.replace(prepared));
        self.discard(old);
    }

    /// Records that a Parse failed, or was discarded after an earlier error.
    pub(super) fn failed(&mut self, name: &[u8], number: u32, skipped: bool) {
        let taken = self.take(name, number);
        self.discard(taken);
        if name.is_empty() && !skipped {
            // A failed Parse destroys the unnamed statement.
            self.closed(name);
        }
        self.remove_if_empty(name);
    }

    /// Writes the types of a ParameterDescription into the stored Parse, which lists them alike.
    pub(super) fn set_parameter_types(&mut self, name: &[u8], description: &[u8]) {
        let confirmed = self.named.get_mut(name).and_then(|entry| entry.confirmed.as_mut());
        let Some(Prepared { raw, .. }) = confirmed else { return };
        let text = HEADER + name.len() + 1;
        let length = raw.get(text..).and_then(|rest| rest.iter().position(|byte| *byte == 0));
        let Some(types) = length.map(|length| text + length + 1) else { return };
        let mut typed = Vec::with_capacity(types + description.len());
        write::message(&mut typed, b'P', |out| {
            out.extend_from_slice(&raw[HEADER..types]);
            out.extend_from_slice(description);
        });
        self.bytes = self.bytes + typed.len() - raw.len();
        *raw = typed;
    }

    pub(super) fn set_result_type(&mut self, name: &[u8], result: ResultType) {
        if let Some(confirmed) = self.entry_mut(name).and_then(|entry| entry.confirmed.as_mut()) {
            confirmed.result = Some(result);
        }
    }

    /// Whether the latest statement with this name exists, and was not described.
    pub(super) fn lacks_description(&self, name: &[u8]) -> bool {
        self.entry(name).is_some_and(|entry| {
            !entry.coming.is_empty()
                || entry.confirmed.as_ref().is_some_and(|it| it.result.is_none())
        })
    }

    /// A Close was answered.
    pub(super) fn closed(&mut self, name: &[u8]) {
        let old = self.entry_mut(name).and_then(|entry| entry.confirmed.take());
        self.discard(old);
        self.remove_if_empty(name);
    }

    /// Drops the unnamed statement, as a simple query does.
    pub fn drop_unnamed(&mut self) {
        while let Some((_, coming)) = self.unnamed.coming.pop_front() {
            self.discard(Some(coming));
        }
        self.closed(b"");
    }

    /// DEALLOCATE ALL, DISCARD ALL.
    pub(super) fn clear(&mut self) {
        self.retain(|_| false);
        self.forgotten = false;
    }

    /// Drops the unanswered Parse messages after the server was lost.
    pub(super) fn drop_coming(&mut self) {
        self.unnamed.coming.clear();
        self.named.retain(|_, entry| {
            entry.coming.clear();
            entry.confirmed.is_some()
        });
        self.count();
    }

    fn count(&mut self) {
        let entries = self.named.values().chain([&self.unnamed]);
        let all = entries.flat_map(|entry| {
            entry.confirmed.iter().chain(entry.coming.iter().map(|(_, prepared)| prepared))
        });
        self.bytes = all.map(|prepared| prepared.raw.len()).sum();
    }

    /// The text summary of the latest statement with this name, whether or not it was answered.
    #[inline]
    pub fn text_of(&self, name: &[u8]) -> Text {
        self.entry(name)
            .and_then(|entry| match entry.coming.back() {
                Some((_, coming)) => Some(coming.text),
                None => entry.confirmed.as_ref().map(|confirmed| confirmed.text),
            })
            .unwrap_or(Text::UNKNOWN)
    }

    /// The unanswered statement with this serial number.
    pub(super) fn coming(&self, name: &[u8], number: u32) -> Option<&Prepared> {
        let coming = &self.entry(name)?.coming;
        coming.iter().find(|(known, _)| *known == number).map(|(_, prepared)| prepared)
    }

    /// A statement that the server has confirmed.
    pub fn get(&self, name: &[u8]) -> Option<&Prepared> {
        self.entry(name)?.confirmed.as_ref()
    }

    /// The statement that a simple query closes, if its text is a plain DEALLOCATE. PHP's PDO sends
    /// one after each statement.
    #[inline]
    pub fn deallocated_by<'a>(&self, body: &'a [u8]) -> Option<&'a [u8]> {
        let (verb, rest) = body.split_at_checked(DEALLOCATE.len())?;
        let name = rest.strip_suffix(b"\0").filter(|_| verb.eq_ignore_ascii_case(DEALLOCATE))?;
        let is_plain = name.iter().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_'));
        (is_plain && name != b"all" && self.named.contains_key(name)).then_some(name)
    }

    /// All confirmed statements in arbitrary order. The unnamed one has the empty name.
    pub fn iter(&self) -> impl Iterator<Item = (&[u8], &Prepared)> {
        let unnamed = self.unnamed.confirmed.iter().map(|confirmed| (&b""[..], confirmed));
        let named = self
            .named
            .iter()
            .filter_map(|(name, entry)| Some((&name[..], entry.confirmed.as_ref()?)));
        unnamed.chain(named)
    }

    /// The number of names, including those whose Parse is unanswered.
    pub fn names(&self) -> usize {
        self.named.len()
    }

    /// Keeps only the named statements that the server still has. Only a plain DEALLOCATE is tracked.
    pub fn retain(&mut self, mut keep: impl FnMut(&[u8]) -> bool) {
        self.named.retain(|name, entry| {
            if entry.confirmed.is_some() && !keep(name) {
                entry.confirmed = None;
            }
            !entry.is_empty()
        });
        self.count();
    }

    /// Whether a statement exceeded a limit and cannot be prepared again.
    pub fn incomplete(&self) -> bool {
        self.forgotten || self.iter().any(|(_, prepared)| prepared.raw().is_none())
    }
}
