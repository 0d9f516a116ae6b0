//! Hands out files in path order, and restores that order in the file list after they finish in any
//! order.

use super::Shared;
use crate::{
    Entry, Error, Result,
    manifest::{EntryContent, Files, PART_BYTES, Part, SegmentBuilder},
    source::{Source, SourceContent},
};
use sempre_fs_util::locked;
use std::{
    collections::BTreeMap,
    sync::{Arc, Condvar, Mutex, PoisonError},
    time::Instant,
};

/// The limits on files that finish before an earlier one, and on their blocks.
const AHEAD_FILES: usize = 20_000;
const AHEAD_BLOCKS: usize = 400_000;

/// The files that remain to be copied.
pub(super) struct Jobs {
    sources: std::vec::IntoIter<Source>,
    /// A large file, and the offset of its next part.
    begun: Option<(Source, u64)>,
    next_number: usize,
    parent: Option<Files>,
    /// The file list of a failed attempt.
    attempt: Option<Files>,
}

/// One file, or one part of a large file, to be copied.
pub(super) struct Job {
    pub(super) number: usize,
    /// The size in it is that of the part.
    pub(super) source: Source,
    pub(super) part: Part,
    /// The parent's entry for this part.
    pub(super) before: Option<Entry>,
    /// The failed attempt's entry for this part.
    pub(super) attempt: Option<Entry>,
}

impl Jobs {
    pub(super) fn new(sources: Vec<Source>, parent: Option<Files>, attempt: Option<Files>) -> Self {
        Self { sources: sources.into_iter(), begun: None, next_number: 0, parent, attempt }
    }

    pub(super) fn next(&mut self, shared: &Shared) -> Result<Option<Job>> {
        let next = self.begun.take().or_else(|| Some((self.sources.next()?, 0)));
        let Some((mut source, offset)) = next else { return Ok(None) };
        let mut part = Part::WHOLE;
        if let SourceContent::File(file_bytes, stamp) = source.what
            && shared.may_split(&source.path)
        {
            let bytes;
            (part, bytes) = Part::at(offset, file_bytes);
            self.begun = (!part.is_last).then(|| (source.clone(), offset + PART_BYTES));
            source.what = SourceContent::File(bytes, stamp);
        }
        let offset = (part != Part::WHOLE).then_some(offset);
        let before = find(&mut self.parent, &source.path, offset, shared)?;
        let attempt = find(&mut self.attempt, &source.path, offset, shared)?;
        self.next_number += 1;
        Ok(Some(Job { number: self.next_number - 1, source, part, before, attempt }))
    }
}

/// The entry for this file or part in `files`.
fn find(
    files: &mut Option<Files>,
    path: &str,
    offset: Option<u64>,
    shared: &Shared,
) -> Result<Option<Entry>> {
    let Some(there) = files else { return Ok(None) };
    match shared.runtime.block_on(there.find(path, offset)) {
        // A damaged earlier backup must not prevent this one. All further files are stored in full.
        Err(error @ (Error::Damaged { .. } | Error::Missing { .. })) => {
            tracing::error!(
                "could not read the previous file list; the remaining files are stored in full: {error}"
            );
            *files = None;
            Ok(None)
        }
        found => found,
    }
}

/// Puts finished entries back into path order.
pub(super) struct Order {
    shared: Arc<Shared>,
    state: Mutex<State>,
    moved: Condvar,
}

struct State {
    next: usize,
    /// None is a file that has vanished.
    ahead: BTreeMap<usize, Option<Entry>>,
    ahead_blocks: usize,
    builder: SegmentBuilder,
    first_segment: u32,
    segments: u32,
    saved: Instant,
}

fn blocks_of(entry: Option<&Entry>) -> usize {
    match entry {
        Some(Entry { what: EntryContent::File { blocks, .. }, .. }) => blocks.len(),
        _ => 0,
    }
}

impl Order {
    pub(super) fn new(shared: Arc<Shared>, first_segment: u32) -> Self {
        let state = State {
            next: 0,
            ahead: BTreeMap::new(),
            ahead_blocks: 0,
            builder: SegmentBuilder::default(),
            first_segment,
            segments: 0,
            saved: Instant::now(),
        };
        Self { shared, state: Mutex::new(state), moved: Condvar::new() }
    }

    /// Records a finished file. Blocks while too many files are ahead of a slower one.
    pub(super) fn done(&self, number: usize, entry: Option<Entry>) -> Result<()> {
        let mut state = locked(&self.state);
        while number != state.next
            && (state.ahead.len() >= AHEAD_FILES || state.ahead_blocks >= AHEAD_BLOCKS)
            && !self.shared.is_stopped()
        {
            state = self.moved.wait(state).unwrap_or_else(PoisonError::into_inner);
        }
        state.ahead_blocks += blocks_of(entry.as_ref());
        state.ahead.insert(number, entry);
        loop {
            let next = state.next;
            let Some(entry) = state.ahead.remove(&next) else { break };
            state.next += 1;
            state.ahead_blocks -= blocks_of(entry.as_ref());
            if let Some(entry) = entry {
                state.builder.push(entry);
            }
            let is_due = state.saved.elapsed() >= self.shared.options.save_every;
            if state.builder.is_full() || is_due && !state.builder.is_empty() {
                self.close(&mut state)?;
            }
        }
        drop(state);
        self.wake();
        Ok(())
    }

    pub(super) fn wake(&self) {
        // A thread that is about to wait holds the lock, so it either checks before this or is
        // woken.
        drop(locked(&self.state));
        self.moved.notify_all();
    }

    fn close(&self, state: &mut State) -> Result<()> {
        let builder = std::mem::take(&mut state.builder);
        let number = state.first_segment + state.segments;
        state.segments += 1;
        state.saved = Instant::now();
        self.shared.close_segment(&builder, number)
    }

    /// Writes the last segment, and returns the number of segments.
    pub(super) fn finish(self) -> Result<u32> {
        let mut state = locked(&self.state);
        if !state.builder.is_empty() {
            self.close(&mut state)?;
        }
        Ok(state.segments)
    }
}
