//! Networks that come up late, drop packets and recover. Each test runs in its own network
//! namespace (`unshare`, `ip` and `nft`), which does not require root.

use crate::common::{Cluster, Node, PATIENCE, until};
use bytes::Bytes;
use sempre_model::Path;
use sempre_net::Link;
use std::{
    os::unix::fs::MetadataExt,
    process::Command,
    time::{Duration, Instant},
};

const INSIDE: &str = "SEMPRE_NET_TEST_INSIDE";
const HEARTBEAT: Duration = Duration::from_millis(200);

/// Returns true inside the namespace. Outside, it runs the test in a new namespace and returns
/// false.
fn inside(test: &str) -> bool {
    if std::env::var_os(INSIDE).is_some() {
        run("ip", "link set lo up");
        return true;
    }
    let root = std::fs::metadata("/proc/self").unwrap().uid() == 0;
    let outcome = Command::new("unshare")
        .arg(if root { "-n" } else { "-rn" })
        .arg(std::env::current_exe().unwrap())
        .args(["--exact", &format!("namespace::{test}"), "--nocapture"])
        .env(INSIDE, "1")
        .output()
        .unwrap();
    // Use `print!`, so that the output is captured with this test's and not parsed as another test
    // run.
    print!("{}", String::from_utf8_lossy(&outcome.stdout));
    eprint!("{}", String::from_utf8_lossy(&outcome.stderr));
    assert!(outcome.status.success(), "inside the namespace: {}", outcome.status);
    let ran = String::from_utf8_lossy(&outcome.stdout).contains(" 1 passed");
    assert!(ran, "there is no test named {test}");
    false
}

fn run(program: &str, arguments: &str) {
    let outcome = Command::new(program).args(arguments.split(' ')).status().unwrap();
    assert!(outcome.success(), "{program} {arguments}: {outcome}");
}

/// Two members on the networks 10.77.1.0/24 and 10.77.2.0/24.
fn two_members(cluster: &Cluster) -> [Node; 2] {
    [("a", 1), ("b", 2)].map(|(name, host)| {
        let mut node = cluster.member(name);
        node.member.paths = [1, 2].map(|net| Path { host: format!("10.77.{net}.{host}") }).into();
        node
    })
}

fn add_addresses(node: &Node, path: usize) {
    run("ip", &format!("addr add {}/32 dev lo", node.member.paths[path].host));
}

#[tokio::test]
async fn late_address_is_bound_when_it_appears() {
    if !inside("late_address_is_bound_when_it_appears") {
        return;
    }
    let cluster = Cluster::new();
    let [a, b] = two_members(&cluster);
    for path in [0, 1] {
        add_addresses(&a, path);
    }
    add_addresses(&b, 1);
    let server = b.listen(&[0, 1]).await;
    let peers = a.peers(&[&b]);
    peers.call(b.name(), "echo", "x".into(), PATIENCE).await.unwrap();
    assert_eq!(server.local_addresses(), [b.address(1)]);

    add_addresses(&b, 0);
    until("the late address", || server.local_addresses().contains(&b.address(0))).await;
    peers.call_on(b.name(), 0, "echo", "x".into(), PATIENCE).await.unwrap();
}

#[tokio::test]
async fn streamed_request_outlasts_an_outage_of_the_only_network() {
    if !inside("streamed_request_outlasts_an_outage_of_the_only_network") {
        return;
    }
    let cluster = Cluster::new();
    let [a, b] = two_members(&cluster);
    add_addresses(&b, 0);
    let (_server, tls) = (b.listen(&[0]).await, tempfile::tempdir().unwrap());
    a.identity.save(tls.path()).unwrap();
    let (hosts, port) = (vec![b.member.paths[0].host.clone()], b.member.ports.peer);
    let link = Link::new(b.name().clone(), hosts, port, tls.path().to_owned());
    let connection = link.connection().await.unwrap();
    let echo = async || connection.ask("echo", "{}", "x".into(), 1).await.unwrap().body;
    assert_eq!(echo().await, "x");

    // The request is lost first, and then the response, which the server must repeat.
    run("nft", "add table ip cut");
    run("nft", "add chain ip cut in { type filter hook input priority 0 ; }");
    for direction in ["dport", "sport"] {
        run("nft", &format!("add rule ip cut in tcp {direction} {port} drop"));
        let outage = async {
            tokio::time::sleep(Duration::from_millis(1_500)).await;
            run("nft", "flush chain ip cut in");
        };
        assert_eq!(tokio::join!(echo(), outage).0, "x");
    }
}

#[tokio::test]
async fn calls_continue_when_one_network_drops_packets() {
    if !inside("calls_continue_when_one_network_drops_packets") {
        return;
    }
    let cluster = Cluster::new();
    let [a, b] = two_members(&cluster);
    for path in [0, 1] {
        add_addresses(&a, path);
        add_addresses(&b, path);
    }
    let _server = b.listen(&[0, 1]).await;
    let peers = std::sync::Arc::new(a.peers(&[&b]));
    // Heartbeats on both paths, as an agent sends them.
    for path in [0, 1] {
        let (peers, to) = (peers.clone(), b.name().clone());
        tokio::spawn(async move {
            let mut tick = tokio::time::interval(HEARTBEAT);
            loop {
                tick.tick().await;
                let _ = peers.call_on(&to, path, "echo", Bytes::new(), 2 * HEARTBEAT).await;
            }
        });
    }
    until("both paths", || peers.paths(b.name()).iter().all(|p| p.connected)).await;

    run("nft", "add table ip cut");
    run("nft", "add chain ip cut in { type filter hook input priority 0 ; }");
    for (index, net) in [(0, "10.77.1.0/24"), (1, "10.77.2.0/24")] {
        run("nft", &format!("add rule ip cut in ip daddr {net} drop"));
        let mut longest = Duration::ZERO;
        let lost = || {
            let state = &peers.paths(b.name())[index];
            state.failures > 2 && !state.connected
        };
        let began = Instant::now();
        while !lost() {
            assert!(began.elapsed() < PATIENCE, "the loss was not noticed");
            let since = Instant::now();
            peers.call(b.name(), "echo", "x".into(), PATIENCE).await.unwrap();
            longest = longest.max(since.elapsed());
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        println!(
            "path {index} cut: longest call {longest:?}, noticed within {:?}",
            began.elapsed()
        );
        run("nft", "flush chain ip cut in");
        let healed = || peers.paths(b.name()).iter().all(|p| p.connected && p.failures == 0);
        until("the path to be found again", healed).await;
    }
}
