//! A group member is partitioned while local clients commit on it. A transaction that the group has
//! committed is never reported as rolled back.

use crate::mariadb::rig::mysql;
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

/// The number of concurrent clients.
const CLIENTS: u64 = 20;
/// The range of row numbers per client.
const ROWS: u64 = 1_000_000;
/// The number of partitions.
const CUTS: usize = 2;
/// How long MySQL may take to notice that a member was away and must rejoin. Until then the member
/// appears online, and losing another would cost the quorum.
const NOTICED_WITHIN: Duration = Duration::from_secs(12);
/// The members' read-write port.
const ROUTED_PORT: u16 = 6432;
/// Longer than either engine takes to abandon a COMMIT.
const ANSWER_WITHIN: Duration = Duration::from_secs(20);
const DEADLINE: Duration = Duration::from_secs(120);

#[test]
#[ignore = "needs root: makes network namespaces"]
fn partitioned_galera_member_reports_no_false_rollback() {
    scope::run(cut_off(Engine::Mariadb)).unwrap();
}

#[test]
#[ignore = "needs MySQL, and root: makes network namespaces"]
fn partitioned_mysql_member_reports_no_false_rollback() {
    mysql();
    scope::run(cut_off(Engine::Mysql)).unwrap();
}

/// The outcomes of one client's COMMITs.
#[derive(Default)]
struct Outcomes {
    committed: Vec<u64>,
    /// Failed rows with their errors. A client may retry unless the error says that the outcome is
    /// unknown.
    failed: Vec<(u64, String)>,
    unknown: usize,
}

async fn cut_off(engine: Engine) -> Result<()> {
    let binary = PathBuf::from(crate::common::binary());
    let options = Options {
        engine,
        group: true,
        binary,
        members: 3,
        settings: vec![],
        disks: false,
        zones: false,
        witness: false,
        tie_breaker: None,
    };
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
        let clients: Vec<Task<Outcomes>> = (0..CLIENTS)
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
        // The first partition heals while clients may still be waiting. Later ones heal after every
        // client has a response.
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

/// Commits rows until the `cut`, and waits for the outcome of the last one.
async fn commit(
    target: Target,
    from: u64,
    count: Arc<AtomicU64>,
    cut: Arc<AtomicBool>,
) -> Outcomes {
    let mut told = Outcomes::default();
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

/// Returns false after an error.
async fn commit_one(session: &mut Session, rows: &mut RangeFrom<u64>, told: &mut Outcomes) -> bool {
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
