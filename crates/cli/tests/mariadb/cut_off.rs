//! A member of a group is cut off from the others while clients on its own machine commit there. Whatever they are told,
//! nobody is told "rolled back" of what the group has committed.

use crate::rig::mysql;
use anyhow::{Context, Result, ensure};
use sempre_lab::{
    client::{self, CONNECT_TIMEOUT, OUTCOME_UNKNOWN, Session, Target},
    engine::Engine,
    rig::{self, Rig},
    scope,
    sempre::{Cluster, Options},
    station::Task,
};
use std::{
    collections::BTreeSet,
    ops::RangeFrom,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};
use tokio::time::{sleep, timeout};

/// Clients that commit at the same time.
const CLIENTS: u64 = 20;
/// Rows of one of them.
const ROWS: u64 = 1_000_000;
/// The member is cut off so often.
const CUTS: usize = 2;
/// MySQL's members notice so late that one was away, and is to come in anew. Until then it looks as if it were in,
/// and the loss of another one would be one too many.
const NOTICED_WITHIN: Duration = Duration::from_secs(12);
/// Where members lead clients to the primary.
const ROUTED_PORT: u16 = 6432;
/// Longer than either database takes to give a COMMIT up.
const ANSWER_WITHIN: Duration = Duration::from_secs(20);
const DEADLINE: Duration = Duration::from_secs(120);

#[test]
#[ignore = "needs root: makes network namespaces"]
fn nobody_is_told_rolled_back_of_what_a_galera_group_has() {
    scope::run(cut_off(Engine::Mariadb)).unwrap();
}

#[test]
#[ignore = "needs MySQL, and root: makes network namespaces"]
fn nobody_is_told_rolled_back_of_what_a_mysql_group_has() {
    mysql();
    scope::run(cut_off(Engine::Mysql)).unwrap();
}

/// What one client was told of its COMMITs.
#[derive(Default)]
struct Told {
    committed: Vec<u64>,
    /// With the error: whoever gets one that does not call the outcome unknown may run it again.
    failed: Vec<(u64, String)>,
    unknown: usize,
}

async fn cut_off(engine: Engine) -> Result<()> {
    let binary = PathBuf::from(env!("CARGO_BIN_EXE_sempre"));
    let options =
        Options { engine, group: true, binary, members: 3, settings: vec![], disks: false };
    let cluster = Cluster::start(&options).await?;
    let base = cluster.base();
    let create = "create table w (id bigint primary key)";
    let target = cluster.endpoint();
    base.app.run(async move { open(&target).await?.query(create).await }).await?;

    let mut told = Vec::new();
    for cut in 0..CUTS {
        if cut > 0 && engine == Engine::Mysql {
            sleep(NOTICED_WITHIN).await;
        }
        let primary = rig::wait_whole(&cluster, DEADLINE).await?;
        let mut target = cluster.direct(&primary);
        target.address.set_port(ROUTED_PORT);
        let count = Arc::new(AtomicU64::new(0));
        let is_cut = Arc::new(AtomicBool::new(false));
        let clients: Vec<Task<Told>> = (0..CLIENTS)
            .map(|client| {
                let from = (cut as u64 * CLIENTS + client) * ROWS;
                let client = commit(target.clone(), from, count.clone(), is_cut.clone());
                base.stations[&primary].spawn(client)
            })
            .collect();
        rig::wait_until("clients commit", DEADLINE, async || count.load(Relaxed) > 20 * CLIENTS)
            .await?;
        base.topology.cut(&primary)?;
        is_cut.store(true, Relaxed);
        eprintln!("{primary} is cut off");
        let others = cluster.endpoint();
        let row = (cut as u64 + 1) * CLIENTS * ROWS - 1;
        rig::wait_until("the others go on", DEADLINE, async || {
            let (others, row) = (others.clone(), format!("insert ignore into w values ({row})"));
            let goes_on =
                async move { timeout(ANSWER_WITHIN, open(&others).await?.query(&row)).await? };
            base.app.run(goes_on).await.is_ok()
        })
        .await?;
        eprintln!("the others go on");
        // The first time it is back while clients may still wait; then not before all have been told something.
        if cut == 0 {
            base.topology.restore(&primary)?;
        }
        for client in clients {
            told.push(client.join().await?);
        }
        base.topology.restore(&primary)?;
    }

    rig::wait_whole(&cluster, DEADLINE).await?;
    let target = cluster.endpoint();
    let there =
        base.app.run(async move { open(&target).await?.query("select id from w").await }).await?;
    let there = there.iter().flatten().flatten().map(|id| Ok(id.parse()?));
    let there: BTreeSet<u64> = there.collect::<Result<_>>()?;
    let committed = told.iter().map(|told| told.committed.len()).sum::<usize>();
    let unknown = told.iter().map(|told| told.unknown).sum::<usize>();
    let failed: Vec<_> = told.iter().flat_map(|told| &told.failed).collect();
    eprintln!("{committed} committed, {} failed, {unknown} unknown", failed.len());
    ensure!(
        told.iter().flat_map(|t| &t.committed).all(|row| there.contains(row)),
        "a commit is lost"
    );
    let wrong: Vec<_> = failed.into_iter().filter(|(row, _)| there.contains(row)).collect();
    ensure!(wrong.is_empty(), "these were committed: {wrong:?}");
    Ok(())
}

async fn open(target: &Target) -> Result<Session> {
    target.connect("test", CONNECT_TIMEOUT).await.context("no session")
}

/// Commits row after row until the `cut`, and hears what became of the last one.
async fn commit(target: Target, from: u64, count: Arc<AtomicU64>, cut: Arc<AtomicBool>) -> Told {
    let mut told = Told::default();
    let mut rows = from..;
    while !cut.load(Relaxed) {
        if let Ok(mut session) = open(&target).await {
            while !cut.load(Relaxed) && commit_one(&mut session, &mut rows, &mut told).await {
                count.fetch_add(1, Relaxed);
            }
        }
    }
    told
}

/// False: something failed.
async fn commit_one(session: &mut Session, rows: &mut RangeFrom<u64>, told: &mut Told) -> bool {
    let Some(row) = rows.next() else { return false };
    let insert = format!("insert into w values ({row})");
    for statement in ["begin", &insert] {
        if !matches!(timeout(ANSWER_WITHIN, session.query(statement)).await, Ok(Ok(_))) {
            return false;
        }
    }
    match timeout(ANSWER_WITHIN, session.query("commit")).await {
        Ok(Ok(_)) => {
            told.committed.push(row);
            return true;
        }
        Ok(Err(error)) => {
            let is_answer = error.downcast_ref::<mysql_async::Error>();
            let is_answer = matches!(is_answer, Some(mysql_async::Error::Server(_)));
            if is_answer && !client::is(&error, OUTCOME_UNKNOWN) {
                told.failed.push((row, client::one_line(&error)));
            } else {
                told.unknown += 1;
            }
        }
        Err(_) => told.unknown += 1,
    }
    false
}
