//! A router whose table a test writes, for any wire protocol.

pub use crate::{poll::PATIENCE, tls};

use sempre_model::{
    Generation, MemberId,
    replay::{Claim, Declaration, SequenceValue},
};
use sempre_route::{
    Frontend, Limits, Listen, LostCommit, Mode, RouteStats, Router, Table, Target, Threads,
    Verifier, replay::Barrier,
};
use std::{
    net::SocketAddr,
    path::Path,
    process::Output,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    time::{Duration, Instant},
};
use tokio::{net::TcpSocket, sync::watch};

/// Waits for a condition.
pub async fn until(what: &str, mut holds: impl FnMut() -> bool) {
    crate::poll::until_async(what, async || holds()).await;
}

/// A server on 127.0.0.1.
pub fn target(name: &str, port: u16) -> Target {
    let member = MemberId::new(name).unwrap();
    Target { member, hosts: vec!["127.0.0.1".into()], port, rest_port: None }
}

/// The `detect_ms` of [`table`], which a starved machine does not miss.
const DETECT_MS: u64 = 5_000;

/// A verifier with fixed results for verification and for lost commits, and with a real barrier.
pub struct Switch(pub AtomicBool, pub Mutex<Option<bool>>, pub Barrier);

#[async_trait::async_trait]
impl Verifier for Switch {
    async fn verify(&self, _: &MemberId, generation: Generation) -> bool {
        if self.0.load(SeqCst) {
            self.2.pass(generation, Duration::from_millis(DETECT_MS)).await;
        }
        self.0.load(SeqCst)
    }

    async fn verify_replay(&self, _: &MemberId, _: Generation) -> bool {
        self.0.load(SeqCst)
    }

    async fn declare(&self, declaration: &Declaration) {
        self.2.declare(*declaration);
    }

    async fn confirm(&self, _: &MemberId, claim: &Claim) -> bool {
        self.2.is_closed(claim.lost.next())
    }

    async fn has_committed(&self, _: &MemberId, _: &LostCommit) -> Option<bool> {
        *self.1.lock().unwrap()
    }

    async fn is_reserved(&self, _: &MemberId, _: &SequenceValue) -> bool {
        true
    }
}

/// A router whose table the test writes.
pub struct Routed {
    pub router: Router,
    pub table: watch::Sender<Arc<Table>>,
    pub verifier: Arc<Switch>,
    pub address: SocketAddr,
}

impl Routed {
    pub fn start_in(style: impl Frontend, mode: Mode, table: Table) -> Self {
        Self::start_on(&Threads::current(), style, mode, table)
    }

    /// Starts a router whose sessions run on `threads`.
    pub fn start_on(threads: &Threads, style: impl Frontend, mode: Mode, table: Table) -> Self {
        Self::start_with(None, threads, style, mode, table)
    }

    pub fn start_with(
        sockets: Option<&Path>,
        threads: &Threads,
        style: impl Frontend,
        mode: Mode,
        table: Table,
    ) -> Self {
        let barrier = Barrier::new(table.generation);
        let (table, seen) = watch::channel(Arc::new(table));
        let verifier = Arc::new(Switch(AtomicBool::new(true), Mutex::new(None), barrier));
        let addresses = vec!["127.0.0.1:0".parse().unwrap()];
        let listen =
            Listen { addresses, unix_socket_dir: sockets.map(Path::to_owned), ..Listen::default() };
        let router = Router::start(&style, threads, listen, mode, seen, verifier.clone()).unwrap();
        let address = router.addresses()[0];
        Self { router, table, verifier, address }
    }

    pub fn change(&self, change: impl FnOnce(&mut Table)) {
        self.table.send_modify(|table| {
            let table = Arc::make_mut(table);
            change(table);
            table.version += 1;
        });
    }

    pub fn stats(&self) -> RouteStats {
        self.router.stats()
    }
}

/// A table of `generation` whose primary is `primary`.
pub fn table(generation: u64, primary: Option<Target>) -> Table {
    Table {
        version: 1,
        generation: Generation(generation),
        cut_below: Generation(generation),
        primary,
        why_no_primary: "a standby is being promoted".into(),
        limits: Limits {
            hold_timeout_ms: 60_000,
            client_tls: true,
            detect_ms: DETECT_MS,
            ..Limits::default()
        },
        ..Table::default()
    }
}

pub fn stdout(output: &Output) -> String {
    assert!(output.status.success(), "{output:?}");
    String::from_utf8_lossy(&output.stdout).trim().to_owned()
}

pub fn stderr(output: &Output) -> String {
    assert!(!output.status.success(), "{output:?}");
    String::from_utf8_lossy(&output.stderr).trim().to_owned()
}

/// Makes `target` the primary of the next generation, and waits until a session has noticed.
pub fn fail_over_to(routed: &Routed, target: Target) {
    let before = routed.stats().cut;
    routed.change(|table| {
        let generation = table.generation.next();
        table.generation = generation;
        table.cut_below = generation;
        table.primary = Some(target);
    });
    let start = Instant::now();
    while routed.stats().cut == before {
        assert!(start.elapsed() < PATIENCE, "no session was cut");
        std::thread::yield_now();
    }
}

/// A relay on 127.0.0.2 that simulates a network which fails silently: the server's side stays
/// open. The server sees the clients' ports, as on any other network.
pub async fn start_silent_relay(port: u16) {
    let way = tokio::net::TcpListener::bind(("127.0.0.2", port)).await.unwrap();
    tokio::spawn(async move {
        loop {
            let (mut client, from) = way.accept().await.unwrap();
            let socket = TcpSocket::new_v4().unwrap();
            socket.bind(([127, 0, 0, 2], from.port()).into()).unwrap();
            let mut server = socket.connect(([127, 0, 0, 1], port).into()).await.unwrap();
            tokio::spawn(async move {
                let ((mut heard, mut said), (mut answers, mut asked)) =
                    (client.split(), server.split());
                let to_server = tokio::io::copy(&mut heard, &mut asked);
                let _ = tokio::join!(to_server, tokio::io::copy(&mut answers, &mut said));
                std::future::pending::<()>().await;
            });
        }
    });
}
