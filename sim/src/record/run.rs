//! Runs one seed: a phase of faults, after which the cluster must recover.

use super::{
    clients::{self, propose},
    cluster::Cluster,
    faults, members,
    oracle::Violation,
};
use crate::{rng::Rng, scenario::Scenario, stats::Stats, threads::run_all, world};
use sempre_consensus::Consensus;
use sempre_model::{Command, NodeId, Policy, command::Change};
use std::time::Duration;
use tokio::time::sleep;

/// The duration of the fault phase, ms.
const STORM_MS: u64 = 15_000;

/// The time limit for recovery, ms. An unlucky election takes seconds, and a lagging member needs a
/// snapshot.
const HEAL_MS: u64 = 30_000;

/// Injected bugs, which show that the oracle detects them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    /// The disk acknowledges syncs without doing them.
    LyingDisk,
    /// A read is served from the member's local state.
    ReadWithoutAsking,
}

/// The parameters of a seed.
#[derive(Clone, Debug)]
pub struct Shape {
    /// The seed.
    pub seed: u64,
    /// Voters in the beginning.
    pub members: u64,
    /// The number of clients.
    pub clients: u64,
    /// Raft's heartbeat, ms; its election times follow.
    pub heartbeat_ms: u64,
    /// A snapshot every so many entries, and how many are kept after it.
    pub snapshots: (u64, u64),
    /// Mean time between faults, ms.
    pub fault_every_ms: u64,
    /// Mean time between changes of voters, ms; 0: none.
    pub change_every_ms: u64,
    /// The injected bug.
    pub bug: Option<Bug>,
}

impl Shape {
    /// Derives the parameters from a seed.
    pub fn new(seed: u64, bug: Option<Bug>) -> Self {
        let mut rng = Rng::new(seed.wrapping_mul(37) ^ 0x4ECC_04D5);
        Self {
            seed,
            members: [3, 3, 3, 4, 5][rng.index(5)],
            clients: 3,
            heartbeat_ms: [100, 200][rng.index(2)],
            snapshots: [(8, 3), (25, 10), (60, 1), (500, 200)][rng.index(4)],
            fault_every_ms: [250, 500, 1_000, 2_000][rng.index(4)],
            change_every_ms: [0, 1_500, 4_000][rng.index(3)],
            bug,
        }
    }
}

/// The outcome of a seed.
#[derive(Clone, Debug)]
pub struct Outcome {
    /// The seed.
    pub seed: u64,
    /// The first violation.
    pub violation: Option<Violation>,
    /// The hash of the whole trace.
    pub hash: u64,
    /// Its newest lines.
    pub newest: Vec<String>,
    /// Counts.
    pub stats: Stats,
}

fn runtime(seed: u64) -> tokio::runtime::Runtime {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    builder.enable_time().start_paused(true);
    #[cfg(tokio_unstable)]
    builder.rng_seed(tokio::runtime::RngSeed::from_bytes(&seed.to_le_bytes()));
    #[cfg(not(tokio_unstable))]
    let _ = seed;
    builder.build().expect("a runtime without IO needs nothing from the system")
}

/// Runs one seed. `print`: the whole trace.
pub fn run(seed: u64, bug: Option<Bug>, print: bool) -> Outcome {
    let runtime = runtime(seed);
    let outcome = runtime.block_on(live(Shape::new(seed, bug), print));
    drop(runtime);
    outcome
}

async fn live(shape: Shape, print: bool) -> Outcome {
    let cluster = Cluster::new(shape.clone(), print);
    begin(&cluster).await;
    let clients: Vec<_> =
        (0..shape.clients).map(|n| tokio::spawn(clients::live(cluster.clone(), n))).collect();
    let troubles = [
        tokio::spawn(faults::storm(cluster.clone())),
        tokio::spawn(members::surgeon(cluster.clone())),
    ];
    let over = cluster.now_ms() + STORM_MS;
    while cluster.now_ms() < over && cluster.lock().oracle.violation.is_none() {
        sleep(Duration::from_millis(100)).await;
    }
    cluster.lock().storm = false;
    cluster.log(|| "the storm is over".into());
    for task in clients.into_iter().chain(troubles) {
        if let Err(error) = task.await {
            cluster.lock().oracle.violated("no-panic", error.to_string());
        }
    }
    if cluster.lock().oracle.violation.is_none() {
        heal(&cluster).await;
    }
    // Break the reference cycle between the nodes and the cluster.
    let nodes = std::mem::take(&mut cluster.lock().nodes);
    drop(nodes);
    let shared = &mut *cluster.lock();
    shared.oracle.finish();
    if let Some(violation) = shared.oracle.violation.clone() {
        shared.trace.line(0, || format!("VIOLATED {}: {}", violation.invariant, violation.what));
    }
    Outcome {
        seed: shape.seed,
        violation: shared.oracle.violation.clone(),
        hash: shared.trace.hash(),
        newest: shared.trace.newest(),
        stats: shared.stats.clone(),
    }
}

/// The first member forms a cluster, the others join.
async fn begin(cluster: &Cluster) {
    let size = cluster.lock().shape.members;
    for node in 1..=size {
        cluster.add(node);
        cluster.start(node).await;
    }
    let Some((boot, first)) = cluster.running(1) else { return };
    let init = init(&cluster.lock().shape);
    // Neither `Init` nor the raise of the feature level sets a parameter.
    (0..2).for_each(|_| cluster.lock().oracle.gives_policy());
    let wrong = boot.spawn(async move {
        first.form().await.map_err(|error| error.to_string())?;
        let created = first.propose(init).await.map_err(|error| error.to_string())?;
        if let Some(change) = created.raise_to_oldest_level() {
            first
                .propose(Command { at_unix_ms: 1, change })
                .await
                .map_err(|error| error.to_string())?;
        }
        for node in 2..=size {
            first.add_learner(node).await.map_err(|error| error.to_string())?;
        }
        first.set_voters((1..=size).collect()).await.map_err(|error| error.to_string())
    });
    match wrong.await {
        Ok(Ok(())) => {}
        wrong => cluster.lock().oracle.violated("begins", format!("{wrong:?}")),
    }
}

/// The first command of every run.
fn init(shape: &Shape) -> Command {
    let policy = Policy {
        election_min_ms: shape.heartbeat_ms * 5 / 2,
        election_max_ms: shape.heartbeat_ms * 5,
        heartbeat_ms: 100,
        ..Policy::default()
    };
    let change = Change::Init {
        cluster: Box::new(world::identity(None)),
        policy: Box::new(policy),
        member: Box::new(world::member(&Scenario::new(shape.seed, None), 0, 1)),
    };
    Command { at_unix_ms: 1, change }
}

/// Ends the faults, and checks that all members converge and accept commands.
async fn heal(cluster: &Cluster) {
    // Wait until all temporary faults have ended.
    sleep(Duration::from_millis(7_000)).await;
    let until = cluster.now_ms() + HEAL_MS;
    let mut tries = 0;
    loop {
        members::retire(cluster);
        let down: Vec<_> = {
            let shared = cluster.lock();
            let down = shared.nodes.iter().filter(|(_, n)| !n.gone && n.boot.is_none());
            down.map(|(node, _)| *node).collect()
        };
        for node in down {
            cluster.start(node).await;
        }
        tries += 1;
        let acknowledged = propose(cluster, &format!("end.{tries}")).await;
        if acknowledged && whole(cluster).await {
            return;
        }
        if cluster.lock().oracle.violation.is_some() {
            return;
        }
        if cluster.now_ms() > until {
            let what = picture(cluster);
            cluster.lock().oracle.violated("heals", what);
            return;
        }
        sleep(Duration::from_millis(200)).await;
    }
}

/// Whether every voter soon has all acknowledged commands.
async fn whole(cluster: &Cluster) -> bool {
    sleep(Duration::from_millis(1_000)).await;
    let floor = cluster.lock().oracle.floor();
    let has_all = |voter: &NodeId| {
        cluster.running(*voter).is_some_and(|(_, m)| m.record().borrow().version >= floor)
    };
    members::voters(cluster).is_some_and(|voters| voters.iter().all(has_all))
}

fn picture(cluster: &Cluster) -> String {
    let nodes: Vec<_> = cluster.lock().nodes.keys().copied().collect();
    let mut lines = vec![format!("not whole in {HEAL_MS} ms")];
    for node in nodes {
        match cluster.running(node) {
            None => lines.push(format!("{node} is down")),
            Some((_, m)) => {
                let version = m.record().borrow().version;
                lines.push(format!("{node} v{version} {:?}", *m.standing().borrow()));
            }
        }
    }
    lines.join("; ")
}

/// Runs `count` seeds from `from` on `threads` threads; as [`crate::run_many`].
pub fn run_many(
    from: u64,
    count: u64,
    threads: usize,
    bug: Option<Bug>,
    done: impl FnMut(Outcome) -> bool,
) {
    run_all(from..from + count, threads, |seed| run(seed, bug, false), done);
}
