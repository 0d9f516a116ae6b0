//! Reads a recording: what a replay must restore, admit and send.

use super::recording::{DEFINITION, Mark, Recording, split, statement_of};
use crate::{from_client::string, generated_keys::Returned};
use sempre_model::replay::ReplayFailure;
use sempre_wire::pg::{
    Message,
    frontend::{bind_parameters, bind_result_formats},
    scan::HEADER,
    track::{Prepared, Statements},
    write,
};
use std::collections::{HashMap, hash_map::Entry};

/// The steps of a replay.
pub(super) struct Script<'a> {
    recording: &'a Recording,
    /// The messages that restore the prepared statements as of the start of the transaction.
    pub definitions: Vec<u8>,
    pub requests: Vec<Message<'a>>,
    /// The start of a long message that the client is still sending.
    pub incomplete: &'a [u8],
    /// Every text that may have run.
    pub texts: Vec<&'a [u8]>,
    /// The declared types of their parameters.
    pub types: Vec<u32>,
    /// The number of texts of which the client may have seen a result.
    answered: usize,
    /// The position in `requests` of each Query and Bind, and the text that it probably ran.
    runs: Vec<(usize, &'a [u8])>,
}

impl<'a> Script<'a> {
    /// `statements` are the session's prepared statements at the loss of its server.
    pub fn read(
        recording: &'a Recording,
        statements: &'a Statements,
    ) -> Result<Self, ReplayFailure> {
        if let Some(why) = recording.refusal {
            return Err(why);
        }
        if recording.has_ended {
            return Err(ReplayFailure::Excluded);
        }
        let (mut definitions, mut requests, mut texts) = (Vec::new(), Vec::new(), Vec::new());
        let mut incomplete = &recording.messages[..];
        let at_loss = |name: &[u8]| statements.get(name).and_then(Prepared::raw);
        let mut define = |name: &[u8], parse: &[u8]| {
            if at_loss(name).unwrap_or_default() != parse {
                write::close_statement(&mut definitions, name);
                definitions.extend_from_slice(parse);
                write::sync(&mut definitions);
            }
        };
        // The texts that a name may mean. There are several, because a Parse may have failed.
        let mut meanings: HashMap<&[u8], Vec<&[u8]>> = HashMap::new();
        for entry in split(&recording.messages).filter(|entry| entry.tag == DEFINITION) {
            let name = string(entry.body);
            let parse = &entry.body[name.len() + 1..];
            if let Entry::Vacant(first) = meanings.entry(name) {
                define(name, parse);
                first.insert(text_of(parse).into_iter().collect());
            }
        }
        let ready = recording.marks.iter().filter(|mark| matches!(mark, Mark::Ready(_))).count();
        let (mut cycles, mut answered, mut runs) = (0, 0, Vec::new());
        for message in split(&recording.messages) {
            incomplete = &incomplete[message.raw.len()..];
            let Message { tag, body, raw } = message;
            if tag == DEFINITION {
                continue;
            }
            requests.push(message);
            // After an error, a Query that the server has skipped gets no ReadyForQuery.
            let is_answered =
                cycles < ready + usize::from(recording.is_midway) || recording.has_failed;
            cycles += usize::from(matches!(tag, b'Q' | b'S'));
            let Some((name, changes)) = statement_of(tag, body) else { continue };
            let meaning = match meanings.entry(name) {
                Entry::Occupied(known) => known.into_mut(),
                Entry::Vacant(first) if !name.is_empty() => {
                    first.insert(at_loss(name).and_then(text_of).into_iter().collect())
                }
                Entry::Vacant(first) if changes => {
                    if recording.has_failed {
                        // If the server skips this message, no later definition may take its place.
                        define(name, &[]);
                    }
                    first.insert(Vec::new())
                }
                // An earlier transaction of the same pipeline defined the unnamed statement.
                Entry::Vacant(_) => return Err(ReplayFailure::SessionState),
            };
            match tag {
                b'Q' => texts.push(string(body)),
                b'P' => meaning.extend(text_of(raw)),
                b'B' => {
                    // A statement that SQL PREPARE has defined has no text here.
                    let last = meaning.pop().ok_or(ReplayFailure::Excluded)?;
                    texts.append(meaning);
                    texts.push(last);
                    meaning.push(last);
                }
                _ => {}
            }
            if let (b'Q' | b'B', Some(text)) = (tag, texts.last()) {
                runs.push((requests.len() - 1, *text));
                answered = if is_answered { texts.len() } else { answered };
            }
        }
        let recorded = split(&recording.messages).filter_map(|entry| match entry.tag {
            b'P' => Some(entry.raw),
            DEFINITION => entry.body.get(string(entry.body).len() + 1..),
            _ => None,
        });
        let parses = meanings.into_keys().filter_map(at_loss).chain(recorded);
        let types = parses.filter_map(types_of).flatten().collect();
        Ok(Self { recording, definitions, requests, incomplete, texts, types, answered, runs })
    }

    /// The texts of which the client may have seen a result.
    pub fn answered(&self) -> &[&'a [u8]] {
        &self.texts[..self.answered.min(self.texts.len())]
    }

    /// What the client has seen of the Query or Bind at this position. It runs `text`, and followed
    /// this many completed statements.
    pub fn returned<'b>(&self, at: usize, text: &'b [u8], completed: u32) -> Option<Returned<'b>>
    where
        'a: 'b,
    {
        let bind = Some(self.requests[at]).filter(|it| it.tag == b'B').map(|it| it.body);
        let parameter = bind.and_then(|bind| bind_parameters(bind).ok()?.next()?);
        Some(Returned {
            text: str::from_utf8(text).ok()?,
            parameter: parameter.and_then(|value| str::from_utf8(value).ok()),
            formats: bind.and_then(|bind| bind_result_formats(bind).ok()).unwrap_or_default(),
            rows: self.rows(completed),
        })
    }

    /// Like [`Self::returned`] for the following statement, other than a DEALLOCATE.
    pub fn next_returned(&self, at: usize, completed: u32) -> Option<Returned<'a>> {
        let closes =
            |text: &[u8]| text.get(..10).is_some_and(|it| it.eq_ignore_ascii_case(b"deallocate"));
        let later = self.runs.iter().filter(|(position, _)| *position > at);
        let (completed, (at, text)) =
            (completed + 1..).zip(later).find(|(_, run)| !closes(run.1))?;
        self.returned(*at, text, completed)
    }

    /// The rows of the statement that followed this many completed statements, if it completed too.
    fn rows(&self, statement: u32) -> Vec<Vec<u8>> {
        let is_complete = statement < self.recording.seen.statements;
        let row = |mark: &Mark| match mark {
            Mark::Row(of, row) if *of == statement && is_complete => Some(row.clone()),
            _ => None,
        };
        self.recording.marks.iter().filter_map(row).collect()
    }
}

/// The parameter types of a Parse message. They follow the name, the text and their count.
pub(super) fn types_of(parse: &[u8]) -> Option<Vec<u32>> {
    let list = parse.get(HEADER..)?.splitn(3, |byte| *byte == 0).nth(2)?.get(2..)?;
    Some(list.as_chunks::<4>().0.iter().copied().map(u32::from_be_bytes).collect())
}

/// The text of a Parse message.
pub(super) fn text_of(parse: &[u8]) -> Option<&[u8]> {
    let body = parse.get(HEADER..)?;
    body.get(string(body).len() + 1..).map(string)
}
