//! A buffered client or server connection.
//!
//! An idle connection holds no large buffer, because bytes are first read into a thread-local
//! buffer.

use sempre_route::stream::Stream;
use sempre_wire::my::{Head, packet};
use std::{
    cell::RefCell,
    future::poll_fn,
    io,
    pin::Pin,
    task::{Context, Poll, ready},
};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf},
    net::TcpStream,
};
use tokio_rustls::TlsStream;

/// Maximum size of one read. It is large enough that bulk data needs few system calls.
const SCRATCH: usize = 128 * 1024;
/// An idle connection frees buffers larger than this. Short responses fit, so they need no new
/// allocation.
const KEEP: usize = 1024;

thread_local! {
    static BUFFER: RefCell<Box<[u8]>> = RefCell::new(vec![0; SCRATCH].into_boxed_slice());
}

pub(crate) struct Channel {
    pub stream: Stream,
    /// `input[taken..]` is not yet consumed.
    input: Vec<u8>,
    taken: usize,
    /// `output[given..]` is not yet written.
    output: Vec<u8>,
    given: usize,
    /// The next sequence number, for code that reads and writes single packets.
    pub sequence: u8,
    /// The peer has closed the connection or announced that it will. A timeout does not set this.
    pub is_closed: bool,
    /// The first error of a read or a write.
    pub failure: Option<io::ErrorKind>,
}

impl Channel {
    pub fn new(stream: Stream) -> Self {
        let (input, output) = (Vec::new(), Vec::new());
        Self {
            stream,
            input,
            taken: 0,
            output,
            given: 0,
            sequence: 0,
            is_closed: false,
            failure: None,
        }
    }

    /// Upgrades the connection to TLS.
    pub async fn encrypt<F>(self, handshake: impl FnOnce(TcpStream) -> F) -> io::Result<Self>
    where
        F: Future<Output = io::Result<TlsStream<TcpStream>>>,
    {
        let stream = handshake(self.stream.into_tcp()?).await?;
        Ok(Self { stream: Stream::encrypted(stream), ..self })
    }

    /// The unconsumed input.
    pub fn input(&self) -> &[u8] {
        &self.input[self.taken..]
    }

    /// Consumes `count` bytes.
    pub fn take(&mut self, count: usize) {
        self.taken += count;
        if self.taken >= self.input.len() {
            self.input.clear();
            self.taken = 0;
        }
    }

    /// Frees the buffers that an idle connection does not need.
    pub fn rest(&mut self) {
        for buffer in [&mut self.input, &mut self.output] {
            if buffer.is_empty() && buffer.capacity() > KEEP {
                *buffer = Vec::new();
            }
        }
    }

    /// Queues bytes for the next [`Channel::flush`].
    pub fn put(&mut self, bytes: &[u8]) {
        self.output.extend_from_slice(bytes);
    }

    /// Queues a packet with the next sequence number.
    pub fn put_packet(&mut self, payload: &[u8]) {
        packet::write(&mut self.output, &mut self.sequence, payload);
    }

    /// Reads more input. This is cancellation safe. End of file is an error.
    pub async fn fill(&mut self) -> io::Result<()> {
        let result = poll_fn(|context| self.poll_fill(context)).await;
        self.noting_close(result)
    }

    fn noting_close(&mut self, result: io::Result<()>) -> io::Result<()> {
        use io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
        result.inspect_err(|error| {
            self.failure.get_or_insert(error.kind());
            self.is_closed |= matches!(error.kind(), UnexpectedEof | ConnectionReset | BrokenPipe);
        })
    }

    fn poll_fill(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        BUFFER.with_borrow_mut(|scratch| {
            let mut buffer = ReadBuf::new(scratch);
            ready!(Pin::new(&mut self.stream).poll_read(context, &mut buffer))?;
            if buffer.filled().is_empty() {
                return Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into()));
            }
            self.input.drain(..std::mem::take(&mut self.taken));
            self.input.extend_from_slice(buffer.filled());
            Poll::Ready(Ok(()))
        })
    }

    /// Writes all queued bytes. This is cancellation safe.
    pub async fn flush(&mut self) -> io::Result<()> {
        let result = poll_fn(|context| {
            while self.given < self.output.len() {
                let rest = &self.output[self.given..];
                let written = ready!(Pin::new(&mut self.stream).poll_write(context, rest))?;
                if written == 0 {
                    return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
                }
                self.given += written;
            }
            if self.stream.buffers() {
                ready!(Pin::new(&mut self.stream).poll_flush(context))?;
            }
            self.output.clear();
            self.given = 0;
            Poll::Ready(Ok(()))
        })
        .await;
        self.noting_close(result)
    }

    /// Takes the queued bytes that are not yet written.
    pub fn unwritten(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.output).split_off(std::mem::take(&mut self.given))
    }

    /// Reads until `count` bytes are buffered.
    pub async fn fill_to(&mut self, count: usize) -> io::Result<()> {
        while self.input().len() < count {
            self.fill().await?;
        }
        Ok(())
    }

    /// Reads one packet and returns its payload, which may have at most `most` bytes.
    pub async fn read_packet(&mut self, most: usize) -> io::Result<Vec<u8>> {
        self.fill_to(packet::HEAD).await?;
        let head = self.check_header(Head::read(self.input()), most)?;
        self.fill_to(head.size()).await?;
        let payload = self.input()[packet::HEAD..head.size()].to_vec();
        self.take(head.size());
        Ok(payload)
    }

    /// Like `read_packet`, but reads no further bytes, because a TLS handshake may follow.
    pub async fn read_packet_exactly(&mut self, most: usize) -> io::Result<Vec<u8>> {
        let mut bytes = [0; packet::HEAD];
        self.stream.read_exact(&mut bytes).await?;
        let mut payload = vec![0; self.check_header(Head::read(&bytes), most)?.length];
        self.stream.read_exact(&mut payload).await?;
        Ok(payload)
    }

    fn check_header(&mut self, head: Option<Head>, most: usize) -> io::Result<Head> {
        let head = head.filter(|head| head.length <= most);
        let head = head.ok_or_else(|| io::Error::other("a packet is too long"))?;
        self.sequence = head.sequence.wrapping_add(1);
        Ok(head)
    }

    /// Writes one packet.
    pub async fn write_packet(&mut self, payload: &[u8]) -> io::Result<()> {
        self.put_packet(payload);
        self.flush().await
    }
}
