//! Message scanner: splits a stream of typed messages into pieces, without buffering or copying.
//!
//! The caller owns the buffer. [`Scanner::next`] either returns the piece at its start, after which
//! the caller advances by [`Piece::size`] bytes, or asks for more bytes. A message of up to
//! [`WHOLE_MAX`] bytes is always returned whole. Of a longer message, the first `WHOLE_MAX` bytes
//! are returned together, because they hold its names and first keywords, and the rest is streamed.
//! A buffer of [`BUFFER_MIN`] bytes therefore suffices for any message, and the split of the stream
//! into reads affects only the lengths of the streamed parts.

/// Type byte and length.
pub const HEADER: usize = 5;

/// Bodies up to this many bytes are returned whole.
///
/// This is PostgreSQL's limit for client messages that carry no data (Execute, Describe, Close and
/// others), so those are never split.
pub const WHOLE_MAX: usize = 10_000;

/// Minimum buffer size for a [`Scanner`]: the longest piece that it waits for.
pub const BUFFER_MIN: usize = HEADER + WHOLE_MAX;

/// Maximum message size without the type byte: PostgreSQL's allocation limit.
const MESSAGE_MAX: usize = 0x3FFF_FFFF;

/// The direction of a stream. Client messages have stricter limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    /// From a client to a server.
    Frontend,
    /// From a server to a client.
    Backend,
}

/// A complete message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Message<'a> {
    /// Its type byte.
    pub tag: u8,
    /// The bytes after the length.
    pub body: &'a [u8],
    /// The whole message, including type byte and length.
    pub raw: &'a [u8],
}

/// The piece at the start of the buffer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Piece<'a> {
    /// A whole message.
    Whole(Message<'a>),
    /// The start of a long message. [`Piece::Part`] pieces follow.
    Begin {
        /// Its type byte.
        tag: u8,
        /// Size of the whole body, more than [`WHOLE_MAX`].
        length: usize,
        /// The first [`WHOLE_MAX`] bytes of the body.
        head: &'a [u8],
        /// `head`, preceded by type byte and length.
        raw: &'a [u8],
    },
    /// More of a long message.
    Part {
        /// Its type byte.
        tag: u8,
        /// The next bytes of its body.
        bytes: &'a [u8],
        /// Whether the message ends here.
        last: bool,
    },
}

impl<'a> Piece<'a> {
    /// The raw bytes of this piece.
    pub fn raw(&self) -> &'a [u8] {
        match *self {
            Piece::Whole(Message { raw, .. }) | Piece::Begin { raw, .. } => raw,
            Piece::Part { bytes, .. } => bytes,
        }
    }

    /// The size of this piece in the stream; never 0.
    pub fn size(&self) -> usize {
        self.raw().len()
    }

    /// The type byte of its message.
    pub fn tag(&self) -> u8 {
        match *self {
            Piece::Whole(Message { tag, .. })
            | Piece::Begin { tag, .. }
            | Piece::Part { tag, .. } => tag,
        }
    }
}

/// A protocol violation. The rest of the stream cannot be parsed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ScanError {
    /// A client message has an unknown type.
    #[error("invalid frontend message type {0}")]
    Type(u8),
    /// The length is out of range for the message type.
    #[error(
        "invalid message length {length} for message type {tag}: protocol synchronization was lost"
    )]
    Length {
        /// The type byte.
        tag: u8,
        /// The length field, which includes its own four bytes.
        length: u32,
    },
}

/// The scanner's position in a stream. See the module documentation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Scanner {
    side: Side,
    /// The type of the message that is being streamed.
    tag: u8,
    /// The remaining bytes of that message; 0 between messages.
    left: usize,
    broken: Option<ScanError>,
}

impl Scanner {
    /// Creates a scanner for the typed messages that follow the start-up message.
    pub fn new(side: Side) -> Self {
        Self { side, tag: 0, left: 0, broken: None }
    }

    /// Returns the piece at the start of `bytes`, which must begin where the previous piece ended.
    /// `None` means that more bytes are needed, at most [`BUFFER_MIN`] in total.
    ///
    /// An error is permanent: every later call returns it again.
    #[inline]
    pub fn next<'a>(&mut self, bytes: &'a [u8]) -> Result<Option<Piece<'a>>, ScanError> {
        if self.left > 0 {
            let bytes = &bytes[..self.left.min(bytes.len())];
            if bytes.is_empty() {
                return Ok(None);
            }
            self.left -= bytes.len();
            return Ok(Some(Piece::Part { tag: self.tag, bytes, last: self.left == 0 }));
        }
        let body = match self.body(bytes)? {
            Some(body) => body,
            None => return Ok(None),
        };
        let tag = bytes[0];
        if body <= WHOLE_MAX {
            let Some(raw) = bytes.get(..HEADER + body) else { return Ok(None) };
            return Ok(Some(Piece::Whole(Message { tag, body: &raw[HEADER..], raw })));
        }
        let Some(raw) = bytes.get(..BUFFER_MIN) else { return Ok(None) };
        self.tag = tag;
        self.left = body - WHOLE_MAX;
        Ok(Some(Piece::Begin { tag, length: body, head: &raw[HEADER..], raw }))
    }

    /// The body length from the header at the start of `bytes`.
    #[inline]
    fn body(&mut self, bytes: &[u8]) -> Result<Option<usize>, ScanError> {
        if let Some(error) = self.broken {
            return Err(error);
        }
        let Some(&tag) = bytes.first() else { return Ok(None) };
        let limit = match self.side {
            Side::Backend => MESSAGE_MAX,
            Side::Frontend => match frontend_limit(tag) {
                Some(limit) => limit,
                None => return Err(self.fail(ScanError::Type(tag))),
            },
        };
        let Some(&[a, b, c, d]) = bytes.get(1..HEADER) else { return Ok(None) };
        let length = u32::from_be_bytes([a, b, c, d]);
        if !(4..=limit).contains(&(length as usize)) {
            return Err(self.fail(ScanError::Length { tag, length }));
        }
        Ok(Some(length as usize - 4))
    }

    fn fail(&mut self, error: ScanError) -> ScanError {
        self.broken = Some(error);
        error
    }

    /// Whether the next piece begins a message. An incomplete piece does not count as begun,
    /// because the caller still holds its bytes.
    pub fn at_boundary(&self) -> bool {
        self.left == 0 && self.broken.is_none()
    }
}

/// PostgreSQL's size limit for a client message, or `None` for an unknown type.
#[inline]
fn frontend_limit(tag: u8) -> Option<usize> {
    match tag {
        b'Q' | b'P' | b'B' | b'F' | b'd' => Some(MESSAGE_MAX),
        // The password family: 65,535 bytes in PostgreSQL (a GSS token may be that long).
        b'p' => Some(65_535),
        b'D' | b'E' | b'C' | b'H' | b'S' | b'X' | b'c' | b'f' => Some(WHOLE_MAX),
        _ => None,
    }
}
