//! A client sees the same bytes with and without routing.
//!
//! Seeded scripts of messages run against a server directly and through the proxy, and the
//! responses are compared. `SEMPRE_ROUTE_SCRIPTS` sets the number of scripts, and
//! `SEMPRE_ROUTE_SEED` the first seed. A failure names its seed.

use crate::common::{
    tls::{Wire, dial},
    *,
};
use crate::script::{Allows, PREPARE, Script, Step, TABLES};
use sempre_proxy_postgres::ProxySettings;
use sempre_route::{Mode, PoolMode, PoolSettings};
use std::net::SocketAddr;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, ReadHalf, WriteHalf, split},
    time::timeout,
};

/// The number of attempts for a script whose last responses are lost to a connection reset.
const PLAYS: usize = 30;
/// The default number of scripts for each pool mode.
const SCRIPTS: u64 = 40;

fn number(name: &str, otherwise: u64) -> u64 {
    std::env::var(name).map_or(otherwise, |text| text.parse().unwrap())
}

/// One connection and the messages received on it.
struct Play {
    read: ReadHalf<Box<dyn Wire>>,
    write: WriteHalf<Box<dyn Wire>>,
    rest: Vec<u8>,
    messages: Vec<Vec<u8>>,
    ready: usize,
    over: bool,
}

impl Play {
    async fn begin(stream: Box<dyn Wire>, startup: &[u8]) -> Self {
        let (read, mut write) = split(stream);
        write.write_all(startup).await.unwrap();
        let (rest, messages) = (Vec::new(), Vec::new());
        let mut play = Self { read, write, rest, messages, ready: 0, over: false };
        play.hear(1).await;
        play
    }

    /// Reads until this many ReadyForQuery messages have arrived in total, or the connection ends.
    async fn hear(&mut self, ready: usize) {
        let mut buffer = vec![0; 65_536];
        while self.ready < ready && !self.over {
            // A server that closes with unread input resets the connection.
            let read = self.read.read(&mut buffer).await.unwrap_or(0);
            self.over = read == 0;
            self.rest.extend_from_slice(&buffer[..read]);
            self.cut();
        }
    }

    fn cut(&mut self) {
        let mut at = 0;
        while let Some(header) = self.rest.get(at..at + 5) {
            let size = 1 + u32::from_be_bytes(header[1..].try_into().unwrap()) as usize;
            let Some(message) = self.rest.get(at..at + size) else { break };
            self.ready += usize::from(message[0] == b'Z');
            self.messages.push(message.to_vec());
            at += size;
        }
        self.rest.drain(..at);
    }

    async fn play(&mut self, step: &Step, chunk: usize, last: bool) -> Result<(), String> {
        let want = if last { usize::MAX } else { self.ready + step.ready };
        let (read, write) = (&mut self.read, &mut self.write);
        let (mut heard, mut buffer) = (Vec::new(), vec![0; 65_536]);
        let mut say = Box::pin(async {
            for bytes in step.bytes.chunks(chunk) {
                // The peer may have closed the connection.
                if write.write_all(bytes).await.is_err() {
                    break;
                }
            }
            // TLS may buffer part of the data.
            let _ = write.flush().await;
        });
        // Responses must be read meanwhile, or both sides would block.
        let said = timeout(PATIENCE, async {
            loop {
                tokio::select! {
                    () = &mut say => break,
                    count = read.read(&mut buffer) => match count {
                        Ok(count) if count > 0 => heard.extend_from_slice(&buffer[..count]),
                        _ => break,
                    },
                }
            }
        });
        said.await.map_err(|_| "what was said was not taken".to_owned())?;
        drop(say);
        self.rest.append(&mut heard);
        self.cut();
        let heard = timeout(PATIENCE, self.hear(want)).await;
        heard.map_err(|_| format!("{} of {want} answers came", self.ready))
    }

    /// The messages that must be equal. Only whole messages count, because a server sends unflushed
    /// responses only as its buffer overflows. The process id in BackendKeyData and in the
    /// session's own notifications differs per connection. With shared connections, an inserted
    /// Parse may fail instead of the client's message, so the source location of the error differs.
    fn comparable(mut self, shared: bool) -> Vec<Vec<u8>> {
        let mut own = Vec::new();
        for message in &mut self.messages {
            match message[0] {
                b'K' => own = message.drain(5..).take(4).collect(),
                b'E' => {
                    if shared {
                        let fields = message[5..].split_inclusive(|byte| *byte == 0);
                        *message =
                            fields.filter(|f| !b"FLR".contains(&f[0])).flatten().copied().collect();
                        message.insert(0, b'E');
                        // The error may use any of several names for one text.
                        cut_out(message, "prepared statement \"", b'"');
                    }
                    // The unexpected message during a COPY may be one that the router inserted.
                    cut_out(message, "unexpected message type ", b' ');
                }
                b'A' if message[5..9] == own => message[5..9].fill(0),
                _ => {}
            }
        }
        self.messages
    }
}

/// Removes the bytes between `before` and `end`.
fn cut_out(message: &mut Vec<u8>, before: &str, end: u8) {
    let found = message.windows(before.len()).position(|part| part == before.as_bytes());
    if let Some(from) = found.map(|at| at + before.len()) {
        let said = message[from..].iter().take_while(|byte| **byte != end).count();
        message.drain(from..from + said);
    }
}

/// A server that closes with input in flight may lose its own final messages. The responses of that
/// run are then a prefix of those of the other.
fn is_cut_off(answers: &[Vec<Vec<u8>>; 2]) -> bool {
    let [a, b] = answers;
    a.len() != b.len() && a.iter().zip(b).all(|(a, b)| a == b)
}

async fn play(
    stream: Box<dyn Wire>,
    startup: &[u8],
    script: &Script,
    shared: bool,
) -> Vec<Vec<u8>> {
    let mut play = Play::begin(stream, startup).await;
    for (at, step) in script.steps.iter().enumerate() {
        if let Err(why) = play.play(step, script.chunk, at + 1 == script.steps.len()).await {
            play.messages.push(format!("[step {at}: {why}]").into_bytes());
            break;
        }
    }
    play.comparable(shared)
}

fn show(message: &[u8]) -> String {
    String::from_utf8_lossy(&message[..message.len().min(300)]).replace('\0', "|")
}

fn compare(seed: u64, script: &Script, direct: &[Vec<u8>], routed: &[Vec<u8>]) {
    // If a script hangs in both runs, nothing after that point is compared.
    let hung = direct.last().is_some_and(|last| last.starts_with(b"[step "));
    if direct == routed && !hung {
        return;
    }
    for (number, step) in script.steps.iter().enumerate() {
        eprintln!("step {number}, {} answers: {:#?}", step.ready, step.says);
    }
    let at = direct.iter().zip(routed).take_while(|(a, b)| a == b).count();
    for (originator, all) in [("the server", direct), ("the proxy", routed)] {
        eprintln!("--- {originator}, {} messages:", all.len());
        for (number, message) in all.iter().enumerate().skip(at.saturating_sub(8)).take(20) {
            eprintln!("{number}: {}", show(message));
        }
    }
    panic!("SEMPRE_ROUTE_SEED={seed} SEMPRE_ROUTE_SCRIPTS=1: message {at} differs or is missing");
}

fn pooled(mode: PoolMode) -> ProxySettings {
    let pool = PoolSettings { mode: Some(mode), ..PoolSettings::default() };
    ProxySettings { pool, ..ProxySettings::default() }
}

/// `encrypted`: the client uses TLS to the proxy. `kept`: seeds that are regression tests.
async fn compare_all(settings: ProxySettings, encrypted: bool, from: u64, kept: &[u64]) {
    let server = tokio::task::spawn_blocking(|| Server::new("same")).await.unwrap();
    let admin = direct(&server).await;
    admin.batch_execute(TABLES).await.unwrap();
    if settings.prepare_threshold > 0 {
        // After five executions the server uses a generic plan, and some errors move from Bind to
        // Execute.
        let set = "alter system set plan_cache_mode = force_custom_plan";
        admin.batch_execute(set).await.unwrap();
        admin.batch_execute("select pg_reload_conf()").await.unwrap();
        until_answers(&admin, "show plan_cache_mode", "force_custom_plan").await;
    }
    let shared =
        settings.pool.mode == Some(PoolMode::Transaction) || settings.prepare_threshold > 0;
    let (ProxySettings { client_tls, server_tls, .. }, tls) = tls::settings(encrypted);
    let style = ProxySettings { client_tls, server_tls, ..settings };
    let routed = Routed::start_in(style, Mode::ReadWrite, table(1, Some(server.target())));
    let address = SocketAddr::from(([127, 0, 0, 1], server.port));
    let from = number("SEMPRE_ROUTE_SEED", from);
    let usual = from..from + number("SEMPRE_ROUTE_SCRIPTS", SCRIPTS);
    for seed in kept.iter().copied().chain(usual) {
        let allows = Allows {
            same_name: !shared,
            reuse: !shared || seed % 2 == 0,
            blocks: !shared || seed % 2 == 1,
        };
        let script = Script::new(seed, allows);
        let mut answers = [Vec::new(), Vec::new()];
        for _ in 0..PLAYS {
            let ways = [(address, None), (routed.address, tls.as_ref())];
            for ((to, tls), longest) in ways.into_iter().zip(&mut answers) {
                // A session of the previous script may still hold locks that this one needs.
                let sessions = "select count(*) from pg_stat_activity where backend_type = 'client backend' \
                                and pid <> pg_backend_pid() and state <> 'idle'";
                until_answers(&admin, sessions, "0").await;
                admin.batch_execute(PREPARE).await.unwrap();
                let heard = play(dial(to, tls).await, &startup(), &script, shared).await;
                if heard.len() > longest.len() {
                    *longest = heard;
                }
            }
            if !is_cut_off(&answers) {
                break;
            }
        }
        compare(seed, &script, &answers[0], &answers[1]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn proxied_responses_match_the_server() {
    let kept = [3_000_014, 10_000_225, 10_000_253, 21_000_149];
    compare_all(pooled(PoolMode::Off), false, 1, &kept).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pooled_responses_match_the_server() {
    let kept = [21_000_278, 22_000_282];
    compare_all(pooled(PoolMode::Transaction), false, 1_000_001, &kept).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn responses_with_resolve_autocommit_match_the_server() {
    let kept = [
        2_000_011, 2_000_015, 2_000_088, 2_000_098, 2_000_109, 2_000_248, 2_000_297, 3_000_011,
        3_000_014, 10_000_253, 32_000_567,
    ];
    for (mode, from) in [(PoolMode::Session, 2_000_001), (PoolMode::Transaction, 3_000_001)] {
        let settings = ProxySettings { resolve_autocommit: true, ..pooled(mode) };
        compare_all(settings, false, from, &kept).await;
    }
}

mod full {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn encrypted_responses_match_the_server() {
        compare_all(pooled(PoolMode::Session), true, 4_000_001, &[]).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn responses_without_resolve_autocommit_match_the_server() {
        let settings = ProxySettings { resolve_autocommit: false, ..pooled(PoolMode::Transaction) };
        compare_all(settings, false, 7_000_001, &[21_000_278, 22_000_282]).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn responses_with_prepare_threshold_match_the_server() {
        for (mode, from) in [(PoolMode::Session, 5_000_001), (PoolMode::Transaction, 6_000_001)] {
            let settings = ProxySettings { prepare_threshold: 1, ..pooled(mode) };
            compare_all(settings, false, from, &[6_000_106]).await;
        }
    }
}
