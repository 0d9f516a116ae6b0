//! The comparison of a replay's responses with those that the client has seen.

use super::recording::{Digest, Mark, Recording, is_asynchronous};
use sempre_wire::pg::Piece;
use std::collections::VecDeque;

/// Compares the responses of a replay with those that the client has seen.
pub(super) struct Comparison {
    /// The number and the digest of the responses that the client has seen.
    expected: (u32, u64),
    /// The expected digests at the ReadyForQuery messages to come.
    ready: VecDeque<u64>,
    pub digest: Digest,
    pub differs: bool,
    /// The responses answer messages that the client has not sent.
    pub is_muted: bool,
    /// Keys are being forced, which ends only when the statement is answered completely.
    pub is_forcing: bool,
    /// A statement of the current cycle returned values that could not be forced.
    pub lacks_keys: bool,
    /// The responses that the client has not seen yet. It gets them if the replay succeeds.
    pub unseen: Vec<u8>,
}

impl Comparison {
    pub fn with(recording: &Recording) -> Self {
        let ready = |mark: &Mark| match mark {
            Mark::Ready(digest) => Some(*digest),
            Mark::Row(..) => None,
        };
        Self {
            expected: (recording.seen.messages, recording.seen.value()),
            ready: recording.marks.iter().filter_map(ready).collect(),
            digest: Digest::default(),
            differs: false,
            is_muted: true,
            is_forcing: false,
            lacks_keys: false,
            unseen: Vec::new(),
        }
    }

    /// Whether all that the client has seen has arrived again.
    pub fn has_matched(&self) -> bool {
        !self.differs && self.digest.messages == self.expected.0
    }

    /// Takes a response. Returns false for one that the client gets whatever the outcome.
    pub fn takes(&mut self, piece: &Piece<'_>) -> bool {
        if matches!(piece.tag(), b'S' | b'A') {
            return false;
        }
        if self.has_matched() {
            self.unseen.extend_from_slice(piece.raw());
        } else if !self.differs && !is_asynchronous(piece.tag()) {
            self.digest.add(piece);
            let digest = &self.digest;
            self.differs = piece.tag() == b'Z' && self.ready.pop_front() != Some(digest.value())
                || digest.messages == self.expected.0 && digest.value() != self.expected.1;
            self.lacks_keys &= self.differs || piece.tag() != b'Z';
        }
        true
    }

    /// Whether the replay need not wait for further responses. These are forwarded as usual.
    pub fn is_decided(&self) -> bool {
        self.differs || self.has_matched() && !self.is_muted && !self.is_forcing
    }

    pub fn ends_too_early(&mut self) -> bool {
        self.differs |= !self.is_muted && !self.has_matched();
        self.differs
    }
}
