//! The transmission phase of NBD: reads and block status.

use std::{
    fs::File,
    io::{self, BufReader, ErrorKind, Read, Write},
    ops::Range,
};

/// The length of one read request.
const REQUEST_BYTES: usize = 256 << 10;
/// The read requests in flight. QEMU serves 16 requests of a client concurrently.
const REQUESTS_MAX: usize = 16;
/// The range of one block status request, and the limit on a chunk that is not data.
const STATUS_BYTES_MAX: u64 = 1 << 30;
const CHUNK_BYTES_MAX: u32 = (8 << 20) + 4;

const REQUEST_MAGIC: u32 = 0x2560_9513;
const SIMPLE_MAGIC: u32 = 0x6744_6698;
const STRUCTURED_MAGIC: u32 = 0x668e_33ef;
const READ: u16 = 0;
const DISCONNECT: u16 = 2;
const BLOCK_STATUS: u16 = 7;
const CHUNK_NONE: u16 = 0;
const CHUNK_DATA: u16 = 1;
const CHUNK_HOLE: u16 = 2;
const CHUNK_STATUS: u16 = 5;
const CHUNK_ERROR: u16 = 1 << 15;
const FLAG_DONE: u16 = 1;
const STATE_ZERO: u32 = 2;
const STATE_DIRTY: u32 = 1;

/// A TCP or Unix socket.
pub(super) type Stream = BufReader<File>;

/// A connection to an export.
pub(super) struct Connection {
    stream: Stream,
    pub bytes: u64,
    /// The IDs of the metadata contexts.
    allocation: Option<u32>,
    bitmap: Option<u32>,
    /// After an error, the position in the stream is unknown.
    failure: Option<String>,
}

/// The status of a range. Without the metadata contexts, it is dirty and not known to be zero.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Status {
    pub offset: u64,
    pub bytes: u64,
    pub is_zero: bool,
    pub is_dirty: bool,
}

/// The header of a reply. A simple reply has no `kind`.
struct Header {
    cookie: u64,
    kind: Option<u16>,
    length: u32,
    is_last: bool,
}

pub(super) fn invalid(what: &str) -> io::Error {
    io::Error::other(format!("the server violated the NBD protocol: it sent {what}"))
}

pub(super) fn number<const N: usize>(stream: &mut impl Read) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    stream.read_exact(&mut bytes).map(|()| bytes)
}

pub(super) fn take(stream: &mut Stream, length: u32, max: u32) -> io::Result<Vec<u8>> {
    if length > max {
        return Err(invalid("a reply that is too long"));
    }
    let mut data = vec![0; length as usize];
    stream.read_exact(&mut data).map(|()| data)
}

/// Rewords the errors of a socket.
pub(super) fn explain(error: io::Error) -> String {
    match error.kind() {
        ErrorKind::WouldBlock => "the server does not answer".into(),
        ErrorKind::UnexpectedEof => "the server closed the connection".into(),
        _ => error.to_string(),
    }
}

fn request(command: u16, cookie: u64, offset: u64, bytes: u32) -> Vec<u8> {
    let head = [&REQUEST_MAGIC.to_be_bytes()[..], &[0, 0], &command.to_be_bytes()].concat();
    [&head[..], &cookie.to_be_bytes(), &offset.to_be_bytes(), &bytes.to_be_bytes()].concat()
}

impl Connection {
    pub fn new(stream: Stream, bytes: u64, allocation: Option<u32>, bitmap: Option<u32>) -> Self {
        Self { stream, bytes, allocation, bitmap, failure: None }
    }

    pub fn has_bitmap(&self) -> bool {
        self.bitmap.is_some()
    }

    /// Fills `buffer` from `offset`, with several requests in flight.
    pub fn read(&mut self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        let batch = REQUEST_BYTES * REQUESTS_MAX;
        let mut batches = (offset..).step_by(batch).zip(buffer.chunks_mut(batch));
        self.exchange(|this| batches.try_for_each(|(at, part)| this.read_batch(at, part)))
    }

    /// The status of consecutive ranges from `offset`. They cover 1 to `bytes` bytes.
    pub fn status(&mut self, offset: u64, bytes: u64) -> io::Result<Vec<Status>> {
        let bytes = bytes.min(STATUS_BYTES_MAX);
        let contexts = [self.allocation, self.bitmap];
        let mut maps = [vec![(bytes, 0)], vec![(bytes, STATE_DIRTY)]];
        if contexts != [None; 2] {
            self.exchange(|this| this.read_maps(offset, bytes as u32, contexts, &mut maps))?;
        }
        Ok(intersect(offset, bytes, maps))
    }

    fn exchange(&mut self, work: impl FnOnce(&mut Self) -> io::Result<()>) -> io::Result<()> {
        if self.failure.is_none() {
            self.failure = work(self).err().map(explain);
        }
        self.failure.clone().map_or(Ok(()), |why| Err(io::Error::other(why)))
    }

    fn read_batch(&mut self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        // The cookie of a request is its offset. Each part lists the ranges that have arrived.
        let mut parts: Vec<_> = (offset..)
            .step_by(REQUEST_BYTES)
            .zip(buffer.chunks_mut(REQUEST_BYTES))
            .map(|(at, part)| (at, part, Vec::<Range<usize>>::new()))
            .collect();
        let requests =
            parts.iter().flat_map(|(at, part, _)| request(READ, *at, *at, part.len() as u32));
        self.stream.get_mut().write_all(&requests.collect::<Vec<u8>>())?;
        while !parts.is_empty() {
            let header = self.header()?;
            let index = parts.iter().position(|(at, ..)| *at == header.cookie);
            let index = index.ok_or_else(|| invalid("a reply to no request"))?;
            let (at, part, arrived) = &mut parts[index];
            arrived.extend(self.read_chunk(&header, *at, part)?);
            if header.is_last {
                arrived.sort_by_key(|range| range.start);
                let end = arrived.iter().try_fold(0, |end, r| (r.start == end).then_some(r.end));
                if end != Some(part.len()) {
                    return Err(invalid("incomplete or overlapping data"));
                }
                parts.swap_remove(index);
            } else if arrived.len() > part.len() {
                return Err(invalid("too many chunks"));
            }
        }
        Ok(())
    }

    /// Reads the content of a reply into `part`, which begins at `at`. Returns the filled range.
    fn read_chunk(
        &mut self,
        header: &Header,
        at: u64,
        part: &mut [u8],
    ) -> io::Result<Option<Range<usize>>> {
        let stream = &mut self.stream;
        let (offset, bytes) = match (header.kind, header.length) {
            (None, _) => (at, part.len() as u32),
            (Some(CHUNK_NONE), 0) if header.is_last => return Ok(None),
            (Some(CHUNK_DATA), 9..) => (u64::from_be_bytes(number(stream)?), header.length - 8),
            (Some(CHUNK_HOLE), 12) => {
                (u64::from_be_bytes(number(stream)?), u32::from_be_bytes(number(stream)?))
            }
            _ => return Err(invalid("an unexpected reply to a read")),
        };
        let start = offset.checked_sub(at).and_then(|start| usize::try_from(start).ok());
        let range = start.map(|start| start..start.saturating_add(bytes as usize));
        let range = range.filter(|range| range.end <= part.len());
        let range = range.ok_or_else(|| invalid("data outside the requested range"))?;
        match header.kind {
            Some(CHUNK_HOLE) => part[range.clone()].fill(0),
            _ => stream.read_exact(&mut part[range.clone()])?,
        }
        Ok(Some(range))
    }

    /// Replaces the map of each selected context with the server's: lengths and flags.
    fn read_maps(
        &mut self,
        offset: u64,
        bytes: u32,
        mut missing: [Option<u32>; 2],
        maps: &mut [Vec<(u64, u32)>; 2],
    ) -> io::Result<()> {
        self.stream.get_mut().write_all(&request(BLOCK_STATUS, offset, offset, bytes))?;
        loop {
            let header = self.header()?;
            let data = take(&mut self.stream, header.length, CHUNK_BYTES_MAX)?;
            let words: Vec<u32> =
                data.as_chunks().0.iter().map(|w| u32::from_be_bytes(*w)).collect();
            let index = missing.iter().position(|id| id.is_some() && id.as_ref() == words.first());
            match (header.kind, index) {
                _ if header.cookie != offset => return Err(invalid("a reply to no request")),
                (Some(CHUNK_NONE), _) if header.is_last => {}
                (Some(CHUNK_STATUS), Some(index)) => {
                    let pairs = words[1..].as_chunks().0.iter();
                    maps[index] = pairs.map(|[bytes, flags]| (u64::from(*bytes), *flags)).collect();
                    if maps[index].is_empty() || maps[index].iter().any(|(bytes, _)| *bytes == 0) {
                        return Err(invalid("an empty extent"));
                    }
                    missing[index] = None;
                }
                _ => return Err(invalid("an unexpected reply to a block status request")),
            }
            if header.is_last {
                let is_complete = missing == [None; 2];
                return is_complete.then_some(()).ok_or_else(|| invalid("incomplete block status"));
            }
        }
    }

    /// Reads the next header. An error reply is an error.
    fn header(&mut self) -> io::Result<Header> {
        let stream = &mut self.stream;
        let magic = u32::from_be_bytes(number(stream)?);
        let word = u32::from_be_bytes(number(stream)?);
        let cookie = u64::from_be_bytes(number(stream)?);
        let failed = |code: u32| {
            let error = io::Error::from_raw_os_error(code as i32);
            Err(io::Error::other(format!("the server failed at offset {cookie}: {error}")))
        };
        match (magic, word as u16) {
            (SIMPLE_MAGIC, _) if word != 0 => failed(word),
            (SIMPLE_MAGIC, _) => Ok(Header { cookie, kind: None, length: 0, is_last: true }),
            (STRUCTURED_MAGIC, kind) => {
                let length = u32::from_be_bytes(number(stream)?);
                if kind & CHUNK_ERROR != 0 {
                    return failed(u32::from_be_bytes(number(stream)?));
                }
                let is_last = (word >> 16) as u16 & FLAG_DONE != 0;
                Ok(Header { cookie, kind: Some(kind), length, is_last })
            }
            _ => Err(invalid("an unknown kind of reply")),
        }
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        if self.failure.is_none() {
            // The server also notices the closed socket.
            let _ = self.stream.get_mut().write_all(&request(DISCONNECT, 0, 0, 0));
        }
    }
}

/// Combines the allocation map and the bitmap, as far as both reach.
fn intersect(mut offset: u64, bytes: u64, maps: [Vec<(u64, u32)>; 2]) -> Vec<Status> {
    let end = offset + bytes;
    let [mut allocation, mut bitmap] = maps.map(|map| map.into_iter().peekable());
    let mut found = Vec::new();
    while let (Some(a), Some(b), true) = (allocation.peek_mut(), bitmap.peek_mut(), offset < end) {
        let bytes = a.0.min(b.0).min(end - offset);
        let (is_zero, is_dirty) = (a.1 & STATE_ZERO != 0, b.1 & STATE_DIRTY != 0);
        found.push(Status { offset, bytes, is_zero, is_dirty });
        (offset, a.0, b.0) = (offset + bytes, a.0 - bytes, b.0 - bytes);
        allocation.next_if(|(left, _)| *left == 0);
        bitmap.next_if(|(left, _)| *left == 0);
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::{fd::OwnedFd, unix::net::UnixStream};

    fn chunk(kind: u16, flags: u16, offset: u64, rest: &[u8]) -> Vec<u8> {
        let head = [STRUCTURED_MAGIC, u32::from(flags) << 16 | u32::from(kind), 0, 0];
        let head = head.into_iter().chain([8 + rest.len() as u32]).flat_map(u32::to_be_bytes);
        head.chain(offset.to_be_bytes()).chain(rest.iter().copied()).collect()
    }

    /// Reads four bytes from a server that sends these chunks.
    fn read(chunks: &[Vec<u8>]) -> Result<[u8; 4], String> {
        let (ours, mut server) = UnixStream::pair().unwrap();
        server.write_all(&chunks.concat()).unwrap();
        server.shutdown(std::net::Shutdown::Write).unwrap();
        let stream = BufReader::new(OwnedFd::from(ours).into());
        let mut buffer = [9; 4];
        let read = Connection::new(stream, 4, None, None).read(0, &mut buffer);
        read.map(|()| buffer).map_err(|error| error.to_string())
    }

    #[test]
    fn read_succeeds_only_if_the_chunks_cover_it_exactly() {
        let tail = chunk(CHUNK_DATA, 0, 2, &[1, 2]);
        let hole = |offset| chunk(CHUNK_HOLE, FLAG_DONE, offset, &2_u32.to_be_bytes());
        assert_eq!(read(&[tail.clone(), hole(0)]), Ok([0, 0, 1, 2]));
        for (chunks, expected) in [
            (vec![hole(0)], "incomplete"),
            (vec![tail.clone(), hole(2)], "overlapping"),
            (vec![hole(3)], "outside"),
            (vec![chunk(CHUNK_ERROR | 1, FLAG_DONE, 5 << 32, &[])], "Input/output error"),
            (vec![tail], "closed the connection"),
        ] {
            let error = read(&chunks).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn status_ends_with_the_shorter_map_and_a_hole_need_not_be_zero() {
        let found = intersect(10, 100, [vec![(4, 1), (200, 3)], vec![(6, 1), (2, 0)]]);
        let found: Vec<_> =
            found.iter().map(|s| (s.offset, s.bytes, s.is_zero, s.is_dirty)).collect();
        assert_eq!(found, [(10, 4, false, true), (14, 2, true, true), (16, 2, true, false)]);
    }
}
