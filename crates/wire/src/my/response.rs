//! Response parser: follows a server's response packet by packet, without buffering it.

use super::{
    capability::{CACHE_METADATA, DEPRECATE_EOF},
    command_kinds::ResponseKind,
    packet::{HEAD, Head},
    read::{DecodeError, Reader},
    reply::Done,
    status,
};

/// Rows up to this many bytes are forwarded whole. If the server is lost, the client is then at a
/// packet boundary, where an error can be sent.
pub const WHOLE_MAX: usize = 64 * 1024;
/// Maximum size in bytes of a packet that must be parsed as a whole.
const PARSED_MAX: usize = 1 << 20;

/// The next part of a response. Each variant holds its size in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Piece {
    /// Bytes to forward unchanged.
    Pass(usize),
    /// An OK packet, or the end of a result set ([`Done`]).
    Done(usize),
    /// The first packet of a result set, with the column count.
    Columns(usize),
    /// An ERR packet.
    Failed(usize),
    /// The first packet of a prepare response, with the statement ID.
    Prepared(usize),
    /// A LOCAL INFILE request. The client sends packets up to an empty one, and the server then
    /// responds.
    File(usize),
}

impl Piece {
    /// The size in bytes.
    pub fn size(self) -> usize {
        match self {
            Piece::Pass(size)
            | Piece::Done(size)
            | Piece::Columns(size)
            | Piece::Failed(size)
            | Piece::Prepared(size)
            | Piece::File(size) => size,
        }
    }
}

/// The position within a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    First(ResponseKind),
    /// This many column definitions remain before the rows.
    Columns(u64),
    /// The EOF packet between column definitions and rows.
    ColumnsEnd,
    Rows,
    /// The remaining parameter and column definitions of a prepared statement.
    Described(u16, u16),
    /// The EOF packet after one of these lists, and the length of the other.
    DescribedEnd(u16),
    /// Column definitions without rows.
    ColumnsOnly,
    Over,
}

/// The parser state for the response to one command.
#[derive(Clone, Debug)]
pub struct Answer {
    capabilities: u64,
    phase: Phase,
    /// Bytes of the current packet that remain to be forwarded.
    rest: usize,
    /// The next packet continues the current payload.
    continued: bool,
    /// The sequence number of the next packet.
    sequence: u8,
}

impl Answer {
    /// Starts a response whose first packet has the number `sequence`.
    pub fn new(expects: ResponseKind, capabilities: u64, sequence: u8) -> Self {
        let phase = match expects {
            ResponseKind::Nothing => Phase::Over,
            ResponseKind::Rows => Phase::Rows,
            ResponseKind::Columns => Phase::ColumnsOnly,
            expects => Phase::First(expects),
        };
        Self { capabilities, phase, rest: 0, continued: false, sequence }
    }

    /// Whether the response is complete.
    pub fn is_over(&self) -> bool {
        self.phase == Phase::Over && self.at_boundary()
    }

    /// Whether the stream is between packets. An ERR packet may then replace the rest.
    pub fn at_boundary(&self) -> bool {
        self.rest == 0 && !self.continued
    }

    /// The sequence number of the next packet.
    pub fn sequence(&self) -> u8 {
        self.sequence
    }

    /// Sets the sequence number after the client has sent packets.
    pub fn set_sequence(&mut self, sequence: u8) {
        self.sequence = sequence;
    }

    /// Parses the piece at the start of `buffer`, which must begin where the last piece ended.
    /// Returns `None` if more bytes are needed.
    pub fn next(&mut self, buffer: &[u8]) -> Result<Option<Piece>, DecodeError> {
        let mut at = 0;
        loop {
            if self.rest > 0 {
                let taken = self.rest.min(buffer.len() - at);
                (at, self.rest) = (at + taken, self.rest - taken);
                if self.rest > 0 {
                    break;
                }
                if !self.continued {
                    self.packet_passed();
                }
            }
            if self.is_over() {
                break;
            }
            let Some(head) = Head::read(&buffer[at..]) else { break };
            if self.continued {
                self.begin(head);
                continue;
            }
            let payload = &buffer[at + HEAD..];
            // Later bytes belong to the next packet.
            let payload = &payload[..payload.len().min(head.length)];
            let first = payload.first().copied();
            if head.length == 0 {
                return Err(malformed("a packet is empty"));
            }
            let Some(first) = first else { break };
            if !self.needs_parsing(first, head) {
                if head.length <= WHOLE_MAX && payload.len() < head.length {
                    break;
                }
                self.begin(head);
                continue;
            }
            if at > 0 {
                break;
            }
            if head.length > PARSED_MAX {
                return Err(malformed("a packet is too long"));
            }
            let Some(payload) = payload.get(..head.length) else { break };
            self.sequence = head.sequence.wrapping_add(1);
            return self.parse(first, payload, head.size()).map(Some);
        }
        Ok((at > 0).then_some(Piece::Pass(at)))
    }

    fn begin(&mut self, head: Head) {
        self.rest = head.size();
        self.continued = head.is_continued();
        self.sequence = head.sequence.wrapping_add(1);
    }

    /// Advances past a packet that was forwarded without parsing.
    fn packet_passed(&mut self) {
        let plain = self.capabilities & DEPRECATE_EOF == 0;
        self.phase = match self.phase {
            Phase::Columns(0..=1) if plain => Phase::ColumnsEnd,
            Phase::Columns(0..=1) => Phase::Rows,
            Phase::Columns(left) => Phase::Columns(left - 1),
            Phase::Described(0..=1, other) if plain => Phase::DescribedEnd(other),
            Phase::Described(0..=1, 0) => Phase::Over,
            Phase::Described(0..=1, other) => Phase::Described(other, 0),
            Phase::Described(left, other) => Phase::Described(left - 1, other),
            Phase::First(ResponseKind::Text) => Phase::Over,
            phase => phase,
        };
    }

    /// Whether a packet with this first byte must be parsed, because it may end a phase.
    fn needs_parsing(&self, first: u8, head: Head) -> bool {
        let ends = match self.capabilities & DEPRECATE_EOF {
            0 => first == 0xFE && head.length < 9,
            _ => first == 0xFE && !head.is_continued(),
        };
        match self.phase {
            Phase::First(ResponseKind::Text) => first == 0xFF,
            Phase::First(_) | Phase::ColumnsEnd | Phase::DescribedEnd(_) => true,
            // A column definition begins with `def`.
            _ => ends || first == 0xFF,
        }
    }

    fn parse(&mut self, first: u8, payload: &[u8], size: usize) -> Result<Piece, DecodeError> {
        match (first, self.phase) {
            (0xFF, _) => {
                self.phase = Phase::Over;
                Ok(Piece::Failed(size))
            }
            (0, Phase::First(ResponseKind::Prepared)) => {
                let mut reader = Reader::new("prepared statement", payload);
                reader.bytes(5)?;
                let (columns, parameters) = (reader.u16()?, reader.u16()?);
                self.phase = match (parameters, columns) {
                    (0, 0) => Phase::Over,
                    (0, columns) => Phase::Described(columns, 0),
                    _ => Phase::Described(parameters, columns),
                };
                Ok(Piece::Prepared(size))
            }
            // The server sends OK or ERR after it has received the file.
            (0xFB, Phase::First(ResponseKind::Results)) => Ok(Piece::File(size)),
            (0 | 0xFE, _) => {
                let flags = Done::decode(payload, self.capabilities)?.status;
                let cursor = flags & status::CURSOR != 0;
                self.phase = match self.phase {
                    Phase::ColumnsEnd if !cursor => Phase::Rows,
                    Phase::DescribedEnd(0) => Phase::Over,
                    Phase::DescribedEnd(other) => Phase::Described(other, 0),
                    _ if flags & status::MORE_RESULTS != 0 => Phase::First(ResponseKind::Results),
                    _ => Phase::Over,
                };
                Ok(Piece::Done(size))
            }
            (_, Phase::First(ResponseKind::Results)) => {
                let mut reader = Reader::new("result", payload);
                let columns = reader.number()?;
                let described = self.capabilities & CACHE_METADATA == 0 || reader.u8()? != 0;
                // Count this packet together with the column definitions.
                self.phase = Phase::Columns(if described { columns.saturating_add(1) } else { 1 });
                self.packet_passed();
                Ok(Piece::Columns(size))
            }
            _ => Err(malformed("unexpected packet")),
        }
    }
}

fn malformed(problem: &'static str) -> DecodeError {
    DecodeError { message: "response", problem }
}
