//! Routed transactions while databases are killed. Every COMMIT reports its true outcome.

use crate::mariadb::rig::{
    EngineSetup, MARIADB, administer, cluster, connect, routed, signal_database, trust,
};
use nix::sys::signal::Signal;
use sempre_mysql::{Error, Session};
use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
};

/// The number of concurrent clients.
const CLIENTS: u64 = 30;
/// The range of row numbers per client.
const ROWS: u64 = 1_000_000;
/// The number of databases that are killed in sequence.
const KILLS: usize = 4;
/// The error code of a transaction that was rolled back.
const ROLLED_BACK: u16 = 1213;

#[test]
fn in_flight_mariadb_commit_outcome_is_resolved() {
    found_out(&MARIADB);
}

/// The outcomes that one client received.
#[derive(Default)]
struct Outcomes {
    committed: Vec<u64>,
    /// Rows whose COMMIT was answered with a rollback.
    rolled_back: Vec<u64>,
}

pub fn found_out(make: &EngineSetup) {
    let cluster = cluster(make, &["a", "b", "c"]);
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let (stop, count) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
    let clients = (0..CLIENTS).map(|number| {
        let (stop, count) = (stop.clone(), count.clone());
        let (address, trust) = (routed(&cluster, "b"), trust(&cluster));
        runtime.spawn(async move {
            let session = connect(&address, &trust).await.unwrap();
            commit(session, number * ROWS, &stop, &count).await
        })
    });
    let clients: Vec<_> = clients.collect();
    let goes_on = || {
        let until = count.load(Relaxed) + 20 * CLIENTS;
        crate::common::until("clients commit", || (count.load(Relaxed) >= until).then_some(()));
    };
    for _ in 0..KILLS {
        goes_on();
        let primary = cluster.until_healthy()["primary"].as_str().unwrap().to_owned();
        goes_on();
        signal_database(&cluster, &primary, Signal::SIGKILL);
    }
    goes_on();
    stop.store(true, Relaxed);
    let told = clients.into_iter().map(|client| runtime.block_on(client).unwrap());
    let told: Vec<Outcomes> = told.collect();
    // A standby may not have applied everything yet.
    let primary = cluster.until_healthy()["primary"].as_str().unwrap().to_owned();
    let there = administer(&cluster, &primary, "SELECT id FROM t.w");
    let there: BTreeSet<u64> = there.lines().map(|line| line.parse().unwrap()).collect();
    let sum =
        |of: fn(&Outcomes) -> &Vec<u64>| told.iter().map(|told| of(told).len()).sum::<usize>();
    let (committed, rolled_back) = (sum(|told| &told.committed), sum(|told| &told.rolled_back));
    eprintln!("{committed} committed, {rolled_back} COMMITs rolled back");
    for told in &told {
        assert!(told.committed.iter().all(|row| there.contains(row)), "a commit is lost");
        assert!(told.rolled_back.iter().all(|row| !there.contains(row)), "it was committed");
    }
    assert_eq!(there.len(), committed);
}

async fn commit(mut session: Session, from: u64, stop: &AtomicBool, count: &AtomicU64) -> Outcomes {
    let mut told = Outcomes::default();
    for row in from.. {
        if stop.load(Relaxed) {
            break;
        }
        let insert = format!("INSERT INTO t.w VALUES ({row})");
        match session.run(["BEGIN", &insert]).await {
            Ok(()) => {}
            Err(Error::Server { code: ROLLED_BACK, .. }) => continue,
            Err(other) => panic!("{insert}: {other}"),
        }
        match session.run(["COMMIT"]).await {
            Ok(()) => told.committed.push(row),
            Err(Error::Server { code: ROLLED_BACK, .. }) => told.rolled_back.push(row),
            // In particular, no outcome may be reported as unknown.
            Err(other) => panic!("COMMIT: {other}"),
        }
        count.fetch_add(1, Relaxed);
    }
    told
}
