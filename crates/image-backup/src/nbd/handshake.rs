//! Connects to an NBD server and negotiates an export ("fixed newstyle").

use super::{
    connection::{Connection, Stream, invalid, number, take},
    url::{Server, Url},
};
use std::{
    io::{self, BufReader, ErrorKind, Write},
    net::{TcpStream, ToSocketAddrs},
    os::{fd::OwnedFd, unix::net::UnixStream},
    time::Duration,
};

/// The longest wait for a connection, and for each step of the handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(15);
/// The longest silence of a server that owes a reply.
const REPLY_TIMEOUT: Duration = Duration::from_secs(120);
/// The limits on the length and the number of the replies to one option.
const REPLY_BYTES_MAX: u32 = 16 << 10;
const REPLIES_MAX: usize = 64;

const OPTION_MAGIC: &[u8; 8] = b"IHAVEOPT";
const REPLY_MAGIC: u64 = 0x3_e889_0455_65a9;
const FIXED_NEWSTYLE: u16 = 1;
const GO: u32 = 7;
const STRUCTURED_REPLY: u32 = 8;
const SET_META_CONTEXT: u32 = 10;
const ACK: u32 = 1;
const INFO: u32 = 3;
const META_CONTEXT: u32 = 4;
const ERROR: u32 = 1 << 31;
const TLS_REQUIRED: u32 = ERROR | 5;
const UNKNOWN_EXPORT: u32 = ERROR | 6;
const ALLOCATION: &str = "base:allocation";

/// The types and contents of the replies to an option, or the server's refusal.
type Replies = Result<Vec<(u32, Vec<u8>)>, String>;

/// Opens an export. The bitmap is selected if the server offers it.
pub(super) fn connect(url: &Url, bitmap: Option<&str>) -> io::Result<Connection> {
    let mut stream = BufReader::new(dial(&url.server)?.into());
    set_timeout(&stream, HANDSHAKE_TIMEOUT)?;
    greet(&mut stream)?;
    let bitmap = bitmap.map(|name| format!("qemu:dirty-bitmap:{name}"));
    let mut contexts = Vec::new();
    if negotiate(&mut stream, STRUCTURED_REPLY, &[])?.is_ok() {
        let queries: Vec<&str> = [ALLOCATION].into_iter().chain(bitmap.as_deref()).collect();
        let mut data = [string(&url.export), (queries.len() as u32).to_be_bytes().into()].concat();
        data.extend(queries.into_iter().flat_map(string));
        contexts = negotiate(&mut stream, SET_META_CONTEXT, &data)?.unwrap_or_default();
    }
    let context = |name: &str| {
        let mut selected = contexts.iter().filter(|(kind, _)| *kind == META_CONTEXT);
        let (_, data) = selected.find(|(_, data)| data.get(4..) == Some(name.as_bytes()))?;
        Some(u32::from_be_bytes(*data.first_chunk()?))
    };
    let request = [string(&url.export), vec![0, 0]].concat();
    let replies = negotiate(&mut stream, GO, &request)?.map_err(io::Error::other)?;
    let mut infos = replies.iter().filter(|(kind, _)| *kind == INFO);
    let size = infos.find_map(|(_, data)| data.strip_prefix(&[0, 0])?.first_chunk());
    let bytes = u64::from_be_bytes(*size.ok_or_else(|| invalid("no size of the export"))?);
    set_timeout(&stream, REPLY_TIMEOUT)?;
    Ok(Connection::new(stream, bytes, context(ALLOCATION), bitmap.as_deref().and_then(context)))
}

fn dial(server: &Server) -> io::Result<OwnedFd> {
    let (host, port) = match server {
        Server::Unix(path) => return Ok(UnixStream::connect(path)?.into()),
        Server::Tcp(host, port) => (host.as_str(), *port),
    };
    let mut failure = io::Error::other("the host has no address");
    for address in (host, port).to_socket_addrs()? {
        match TcpStream::connect_timeout(&address, HANDSHAKE_TIMEOUT) {
            Ok(stream) => return stream.set_nodelay(true).map(|()| stream.into()),
            Err(error) => failure = error,
        }
    }
    Err(failure)
}

fn set_timeout(stream: &Stream, timeout: Duration) -> io::Result<()> {
    use rustix::net::sockopt::{Timeout, set_socket_timeout};
    set_socket_timeout(stream.get_ref(), Timeout::Recv, Some(timeout))?;
    Ok(set_socket_timeout(stream.get_ref(), Timeout::Send, Some(timeout))?)
}

fn greet(stream: &mut Stream) -> io::Result<()> {
    let magic: [u8; 8] = number(stream).map_err(|error| match error.kind() {
        ErrorKind::WouldBlock => io::Error::other(
            "the server sent no greeting; it is not an NBD server, or it serves one client at a time (see `qemu-nbd --shared`)",
        ),
        _ => error,
    })?;
    if magic != *b"NBDMAGIC" {
        return Err(io::Error::other("the server is not an NBD server"));
    }
    if number(stream)? != *OPTION_MAGIC || u16::from_be_bytes(number(stream)?) & FIXED_NEWSTYLE == 0
    {
        return Err(io::Error::other("the server does not support the fixed newstyle handshake"));
    }
    stream.get_mut().write_all(&u32::from(FIXED_NEWSTYLE).to_be_bytes())
}

/// A string with its length in front.
fn string(text: &str) -> Vec<u8> {
    [&(text.len() as u32).to_be_bytes(), text.as_bytes()].concat()
}

fn negotiate(stream: &mut Stream, option: u32, data: &[u8]) -> io::Result<Replies> {
    let length = (data.len() as u32).to_be_bytes();
    stream
        .get_mut()
        .write_all(&[OPTION_MAGIC, &option.to_be_bytes()[..], &length, data].concat())?;
    let mut replies = Vec::new();
    while replies.len() < REPLIES_MAX {
        if u64::from_be_bytes(number(stream)?) != REPLY_MAGIC
            || u32::from_be_bytes(number(stream)?) != option
        {
            return Err(invalid("an unexpected reply to an option"));
        }
        let kind = u32::from_be_bytes(number(stream)?);
        let length = u32::from_be_bytes(number(stream)?);
        let data = take(stream, length, REPLY_BYTES_MAX)?;
        match kind {
            ACK => return Ok(Ok(replies)),
            TLS_REQUIRED => {
                return Err(io::Error::other(
                    "the server requires TLS, which sempre does not support",
                ));
            }
            UNKNOWN_EXPORT => return Ok(Err("the server has no export of that name".into())),
            ERROR.. => {
                let message = String::from_utf8_lossy(&data);
                return Ok(Err(format!("the server refused the export: {message:?}")));
            }
            _ => replies.push((kind, data)),
        }
    }
    Err(invalid("too many replies to an option"))
}
