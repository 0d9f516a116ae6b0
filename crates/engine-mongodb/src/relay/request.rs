//! The unanswered request of a relayed connection, and the error that makes a driver retry it.
//!
//! A closed connection is not always enough. The Node.js driver does not retry a write whose
//! connection closes after it has cleared its pool, which the first closed connection causes. It
//! always retries an error with the right label.

use crate::client::{OP_MSG, PREFIX_BYTES, message};
use bson::{Document, doc};

/// A longer request is not kept, and its connection is only closed.
const KEPT_MAX: usize = 64 << 10;
/// `ShutdownInProgress`. A driver also discards its other connections to the server.
const SHUTDOWN_IN_PROGRESS: i32 = 91;
/// The offset of the command's name: after the length and the first element's type.
const NAME_AT: usize = PREFIX_BYTES + 5;

/// What the client has sent since the server last sent anything.
#[derive(Default)]
pub struct Request {
    bytes: Vec<u8>,
    previous: Kind,
}

/// The kind of a request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Kind {
    /// Encrypted, compressed, or a legacy handshake.
    #[default]
    Unknown,
    /// A driver monitors the server.
    HealthCheck,
    /// Any other command.
    Command,
}

/// What to do for a request whose server is gone.
#[derive(Debug, PartialEq)]
pub enum Ending {
    /// Wait for the rest of the request.
    Incomplete,
    /// Close the connection.
    Close,
    /// Send this, and close the connection.
    Reply(Vec<u8>),
}

impl Request {
    pub fn push(&mut self, bytes: &[u8]) {
        let room = KEPT_MAX.saturating_sub(self.bytes.len());
        self.bytes.extend_from_slice(&bytes[..bytes.len().min(room)]);
    }

    /// Notes that the server has begun to respond.
    pub fn answered(&mut self) {
        self.previous = self.kind();
        self.bytes = Vec::new();
    }

    pub fn is_pending(&self) -> bool {
        !self.bytes.is_empty()
    }

    /// The kind of the unanswered request, or else of the previous one.
    pub fn kind(&self) -> Kind {
        let Some(name) = self.bytes.get(NAME_AT..) else { return self.previous };
        let checks: [&[u8]; 3] = [b"hello\0", b"isMaster\0", b"ismaster\0"];
        match self.field(3) {
            Some(OP_MSG) if checks.iter().any(|check| name.starts_with(check)) => Kind::HealthCheck,
            Some(OP_MSG) => Kind::Command,
            _ => Kind::Unknown,
        }
    }

    /// A 32-bit field of the header: length, ID, ID of the request, operation, flags.
    fn field(&self, index: usize) -> Option<i32> {
        Some(i32::from_le_bytes(self.bytes.get(4 * index..4 * index + 4)?.try_into().ok()?))
    }

    pub fn ending(&self) -> Ending {
        let (Some(length), Some(id), Some(flags)) = (self.field(0), self.field(1), self.field(4))
        else {
            return Ending::Incomplete;
        };
        let length = usize::try_from(length).unwrap_or(usize::MAX);
        if self.field(3) != Some(OP_MSG) || flags != 0 || length > KEPT_MAX {
            return Ending::Close;
        }
        if self.bytes.len() < length {
            return Ending::Incomplete;
        }
        let is_command = self.bytes.len() == length && self.bytes.get(PREFIX_BYTES - 1) == Some(&0);
        let body = self.bytes.get(PREFIX_BYTES..).filter(|_| is_command);
        let command = body.and_then(|body| Document::from_reader(body).ok());
        let reply = command.as_ref().and_then(label).and_then(|label| {
            let error = doc! {
                "ok": 0.0,
                "errmsg": "the connection to the primary has ended",
                "code": SHUTDOWN_IN_PROGRESS,
                "codeName": "ShutdownInProgress",
                "errorLabels": [label],
            };
            message(&error, id).ok()
        });
        reply.map_or(Ending::Close, Ending::Reply)
    }
}

/// The label that a server would attach. A commit may have succeeded, so only the commit itself may
/// be repeated, never its transaction.
fn label(command: &Document) -> Option<&'static str> {
    let name = command.keys().next().filter(|_| command.contains_key("txnNumber"))?;
    let is_end = name == "commitTransaction" || name == "abortTransaction";
    Some(match command.contains_key("autocommit") && !is_end {
        true => "TransientTransactionError",
        false => "RetryableWriteError",
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(bytes: &[u8]) -> Request {
        let mut request = Request::default();
        request.push(bytes);
        request
    }

    #[test]
    fn only_a_request_that_is_safe_to_repeat_gets_a_label() {
        for (command, expected) in [
            (doc! { "insert": "c", "txnNumber": 1 }, Some("RetryableWriteError")),
            (
                doc! { "find": "c", "txnNumber": 1, "autocommit": false },
                Some("TransientTransactionError"),
            ),
            (
                doc! { "commitTransaction": 1, "txnNumber": 1, "autocommit": false },
                Some("RetryableWriteError"),
            ),
            (doc! { "update": "c", "updates": [{ "txnNumber": 1 }] }, None),
        ] {
            let bytes = message(&command, 0).unwrap();
            assert_eq!(request(&bytes[..bytes.len() - 1]).ending(), Ending::Incomplete);
            let label = match request(&bytes).ending() {
                Ending::Reply(reply) => {
                    assert_eq!(reply[8..12], bytes[4..8]);
                    let error = Document::from_reader(&reply[PREFIX_BYTES..]).unwrap();
                    error.get_array("errorLabels").unwrap()[0].as_str().map(str::to_owned)
                }
                _ => None,
            };
            assert_eq!(label.as_deref(), expected, "{command}");
        }
        assert_eq!(request(&[0x17; 100]).ending(), Ending::Close);
    }

    #[test]
    fn health_check_is_not_an_applications_command() {
        for (command, expected) in
            [(doc! { "hello": 1 }, Kind::HealthCheck), (doc! { "find": "c" }, Kind::Command)]
        {
            let mut request = request(&message(&command, 0).unwrap());
            request.answered();
            assert_eq!((request.kind(), request.is_pending()), (expected, false));
        }
    }
}
