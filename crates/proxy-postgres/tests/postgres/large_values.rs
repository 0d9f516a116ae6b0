//! Values of PostgreSQL's maximum size pass in both directions while the router's memory stays
//! flat. The test measures its process, so it must run alone in it.

use crate::common::*;
use sempre_wire::pg::write;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{
        TcpStream,
        tcp::{OwnedReadHalf, OwnedWriteHalf},
    },
};

/// The text that values repeat.
const PART: &str = "0123456789abcdef";
/// The number of repetitions. A message is limited to 1 GiB - 1 byte, and needs room for its other
/// fields.
const PARTS: usize = (1 << 30) / PART.len() - 64;
const SIZE: usize = PARTS * PART.len();
/// The allowed growth of the router's memory, in bytes.
const GROWTH_MAX: usize = 16 << 20;

fn resident_bytes() -> usize {
    let statm = std::fs::read_to_string("/proc/self/statm").unwrap();
    statm.split(' ').nth(1).unwrap().parse::<usize>().unwrap() * 4096
}

/// The next message: its type, and its body's length.
async fn head(from: &mut OwnedReadHalf) -> (u8, usize) {
    let mut head = [0; 5];
    from.read_exact(&mut head).await.unwrap();
    (head[0], u32::from_be_bytes(head[1..].try_into().unwrap()) as usize - 4)
}

/// The body of the next message of this type.
async fn next(from: &mut OwnedReadHalf, wanted: u8) -> Vec<u8> {
    loop {
        let (tag, length) = head(from).await;
        let mut body = vec![0; length];
        from.read_exact(&mut body).await.unwrap();
        assert!(tag != b'E', "{}", String::from_utf8_lossy(&body));
        if tag == wanted {
            return body;
        }
    }
}

/// Reads the value from the next message.
async fn reads(from: &mut OwnedReadHalf) {
    assert_eq!(head(from).await, (b'D', 2 + 4 + SIZE));
    let mut lengths = [0; 6];
    from.read_exact(&mut lengths).await.unwrap();
    assert_eq!(lengths[2..], (SIZE as u32).to_be_bytes());
    let (pattern, mut buffer) = (PART.repeat(4096), vec![0; PART.len() * 4096]);
    let mut left = SIZE;
    while left > 0 {
        let part = &mut buffer[..left.min(pattern.len())];
        from.read_exact(part).await.unwrap();
        assert!(part == &pattern.as_bytes()[..part.len()], "{left} bytes before its end");
        left -= part.len();
    }
}

/// A Bind of the unnamed statement with the value.
async fn binds(to: &mut OwnedWriteHalf) {
    let mut begin = Vec::new();
    // Empty names, text format, one parameter. The result formats follow the value.
    begin.extend([0, 0, 0, 0, 0, 1]);
    begin.extend((SIZE as u32).to_be_bytes());
    let length = (4 + begin.len() + SIZE + 2) as u32;
    to.write_all(&[&b"B"[..], &length.to_be_bytes(), &begin].concat()).await.unwrap();
    let pattern = PART.repeat(4096);
    let mut left = SIZE;
    while left > 0 {
        let part = &pattern.as_bytes()[..left.min(pattern.len())];
        to.write_all(part).await.unwrap();
        left -= part.len();
    }
    to.write_all(&[0, 0]).await.unwrap();
}

mod full {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_value_of_1_gb_passes_both_ways() {
        let server = tokio::task::spawn_blocking(|| Server::new("large")).await.unwrap();
        let routed = Routed::proxy(table(1, Some(server.target())));
        let mut stream = TcpStream::connect(routed.address).await.unwrap();
        stream.write_all(&startup()).await.unwrap();
        let (mut from, mut to) = stream.into_split();
        next(&mut from, b'Z').await;
        let before = resident_bytes();

        let mut says = Vec::new();
        write::parse(&mut says, b"", b"select $1::text", &[]);
        to.write_all(&says).await.unwrap();
        binds(&mut to).await;
        says.clear();
        write::execute(&mut says, b"", 0);
        write::sync(&mut says);
        to.write_all(&says).await.unwrap();
        for answers in *b"12" {
            assert_eq!(head(&mut from).await, (answers, 0));
        }
        reads(&mut from).await;
        next(&mut from, b'Z').await;

        let growth = resident_bytes().saturating_sub(before);
        assert!(growth < GROWTH_MAX, "{growth} bytes");
    }
}
