//! `sempre drill failover`: writes through routing while the primary changes, and counts the effects.

use crate::{
    arguments::cluster::FailoverArgs,
    cluster::{change, wait},
    connect::{self, GlobalOptions},
    engines,
    member::{daemon, random_password},
    terminal::{self, fail::Fail},
};
use sempre_api::{
    Action, Client, Details, Status,
    application::{Account, ApplicationRequest, DRILL, crash_obstacle},
    codes,
    replays::ReplayCounts,
    units::show_ms,
};
use sempre_engine::applications::{Applications, DrillSession};
use sempre_model::{MemberId, host_port};
use serde::Serialize;
use std::{
    collections::BTreeSet,
    net::{SocketAddr, ToSocketAddrs},
    time::Duration,
};
use tokio::{
    sync::watch,
    task::JoinSet,
    time::{Instant, sleep},
};

const SESSIONS: usize = 4;
/// The pause between two writes of a session.
const PAUSE: Duration = Duration::from_millis(10);
/// The rows that each session writes before the change, and again after it.
const ROWS: usize = 50;
/// How long the drill waits while the cluster makes no progress.
const STALL_LIMIT: Duration = Duration::from_secs(120);
const NOT_STARTED: &str = "no drill was started";

/// What one session has seen.
#[derive(Clone, Default)]
struct Tally {
    acknowledged: Vec<i64>,
    stall: Duration,
    errors: usize,
    has_ended: bool,
}

#[derive(Serialize)]
struct Report {
    from: Option<MemberId>,
    to: Option<MemberId>,
    stall_ms: u64,
    rows_acknowledged: usize,
    rows_lost: usize,
    sessions: usize,
    sessions_ended: usize,
    statements_failed: usize,
    /// The interrupted transactions of all clients of the members' routers, if they were reported.
    transactions: Option<ReplayCounts>,
    /// The clients that `transactions` leaves out.
    not_counted: Option<String>,
}

#[derive(Clone)]
struct Target {
    engine: &'static dyn Applications,
    address: SocketAddr,
    account: Account,
}

impl Target {
    async fn open(&self) -> anyhow::Result<Box<dyn DrillSession>> {
        self.engine.drill_session(self.address, &self.account).await
    }

    /// Writes rows with new IDs until the task is aborted.
    async fn write(
        self,
        mut session: Box<dyn DrillSession>,
        index: usize,
        all: watch::Sender<Vec<Tally>>,
    ) {
        let mut last = Instant::now();
        for id in (index as i64..).step_by(SESSIONS) {
            if session.insert(id).await.is_ok() {
                all.send_modify(|all| {
                    all[index].acknowledged.push(id);
                    all[index].stall = all[index].stall.max(last.elapsed());
                });
                last = Instant::now() + PAUSE;
            } else {
                all.send_modify(|all| all[index].errors += 1);
                if !session.is_open().await {
                    all.send_modify(|all| all[index].has_ended = true);
                    session = self.open().await.unwrap_or(session);
                }
            }
            sleep(PAUSE).await;
        }
    }
}

/// Runs the command.
pub async fn run(global: &GlobalOptions, how: &FailoverArgs) -> Result<(), Fail> {
    let (client, end) =
        (connect::private_client(global)?, Action::Application(ApplicationRequest::EndDrill {}));
    if how.clean_up {
        crate::cluster::act::say(global, &client.act(&end).await?);
        return Ok(());
    }
    let (before, address) = (client.status().await?, address(global, how)?);
    let refused = |why: &str| Fail::coded(codes::REFUSED, NOT_STARTED, why);
    let primary = before.primary.as_ref().filter(|_| before.writable);
    let primary = primary.ok_or_else(|| refused("the cluster is not writable"))?;
    if let Some(why) = crash_obstacle(&before).filter(|_| how.crash) {
        return Err(refused(&why));
    }
    terminal::warn_before_promotion(&before);
    let step = if how.crash { "Kill the database of" } else { "Switch over from" };
    terminal::confirm(how.yes, &format!("{step} {primary}? Applications are affected too"))?;
    let account = Account {
        user: DRILL.into(),
        database: DRILL.into(),
        password: random_password(),
        networks: Vec::new(),
    };
    let create = Action::Application(ApplicationRequest::Create(account.clone()));
    if client.act(&create).await?.data != Some(Details::Account { created: true }) {
        let next = "If no other drill is running, run `sempre drill failover --clean-up`.";
        return Err(refused(&format!("the user {DRILL} exists")).next(next));
    }
    let target = Target {
        engine: engines::driver(before.engine).required()?.applications(),
        address,
        account,
    };
    let measured =
        wait::while_advancing(&client, STALL_LIMIT, measure(&client, &before, how, &target));
    let report = tokio::select! {
        report = measured => report.unwrap_or_else(|| Err(wait::too_long("writes have not resumed"))),
        () = daemon::signalled() => Err(Fail::new("the drill has no result", "it was interrupted", "")),
    };
    if let Err(error) = client.act(&end).await {
        eprintln!(
            "warning: {DRILL} remains; run `sempre drill failover --clean-up` later: {error}"
        );
    }
    print(global, &report?, before.engine.default_topology().clients_find_primary())
}

fn address(global: &GlobalOptions, how: &FailoverArgs) -> Result<SocketAddr, Fail> {
    let text = match &how.through {
        Some(text) => text.clone(),
        None => global
            .read_config()
            .map(|it| host_port::join(&it.local_addresses()[0], it.ports.read_write))?,
    };
    text.to_socket_addrs().into_iter().flatten().next().ok_or_else(|| {
        Fail::usage(NOT_STARTED, format!("`{text}` is not a known HOST:PORT"), "Correct --through.")
    })
}

async fn measure(
    client: &Client,
    before: &Status,
    how: &FailoverArgs,
    target: &Target,
) -> Result<Report, Fail> {
    let failed = |error| Fail::agent(format!("the drill could not use {}", target.address), &error);
    target.open().await.map_err(failed)?.create_table().await.map_err(failed)?;
    let (tallies, mut writers) =
        (watch::Sender::new(vec![Tally::default(); SESSIONS]), JoinSet::new());
    for index in 0..SESSIONS {
        let session = target.open().await.map_err(failed)?;
        writers.spawn(target.clone().write(session, index, tallies.clone()));
    }
    more_rows(&tallies).await;
    let began_unix_ms = sempre_member::clock::now_unix_ms();
    if how.crash {
        crash(client, before).await?;
    } else {
        let action = Action::Switchover {
            to: how.to.clone(),
            at_unix_ms: None,
            patience: Default::default(),
        };
        change::request(client, before, action, "switchover").await?;
    }
    more_rows(&tallies).await;
    writers.shutdown().await;
    let stored =
        BTreeSet::from_iter(target.open().await.map_err(failed)?.ids().await.map_err(failed)?);
    let replays = client.replays(began_unix_ms).await.ok();
    let all = tallies.borrow().clone();
    let acknowledged = all.iter().flat_map(|tally| &tally.acknowledged);
    Ok(Report {
        from: before.primary.clone(),
        to: client.status().await?.primary,
        stall_ms: all.iter().map(|tally| tally.stall.as_millis() as u64).max().unwrap_or(0),
        rows_acknowledged: acknowledged.clone().count(),
        rows_lost: acknowledged.filter(|id| !stored.contains(id)).count(),
        sessions: SESSIONS,
        sessions_ended: all.iter().filter(|tally| tally.has_ended).count(),
        statements_failed: all.iter().map(|tally| tally.errors).sum(),
        transactions: replays.as_ref().map(|it| it.total()),
        not_counted: replays.map(|it| it.not_counted()),
    })
}

/// Waits until each session has written [`ROWS`] further rows.
async fn more_rows(tallies: &watch::Sender<Vec<Tally>>) {
    let goals: Vec<_> = tallies.borrow().iter().map(|it| it.acknowledged.len() + ROWS).collect();
    let is_done =
        |all: &Vec<Tally>| all.iter().zip(&goals).all(|(it, goal)| it.acknowledged.len() >= *goal);
    // The caller holds a sender, so the channel stays open.
    let _ = tallies.subscribe().wait_for(is_done).await;
}

/// Kills the primary's database, and waits until another process serves.
async fn crash(client: &Client, before: &Status) -> Result<(), Fail> {
    let server = |status: &Status| {
        let primary = status.members.iter().find(|it| Some(&it.name) == status.primary.as_ref())?;
        Some((primary.name.clone(), primary.database.as_ref()?.pid))
    };
    let request = ApplicationRequest::CrashPrimary { generation: before.generation };
    let _progress =
        terminal::Progress::start(client.act(&Action::Application(request)).await?.message);
    let serves =
        async |now: Status| Ok((now.writable && server(&now) != server(before)).then_some(()));
    // The caller limits the whole drill.
    wait::Wait::new(client, wait::Limit::None).until_status(0, serves).await.map(drop)
}

fn print(global: &GlobalOptions, report: &Report, drivers_reconnect: bool) -> Result<(), Fail> {
    let Report { rows_lost, rows_acknowledged, sessions_ended, statements_failed, .. } = report;
    let [from, to] =
        [&report.from, &report.to].map(|it| it.as_ref().map_or("none", |it| it.as_str()));
    let change = if from == to {
        format!("{from} was restarted in place")
    } else {
        format!("{from} to {to}")
    };
    let note = if drivers_reconnect { " (a driver reconnects and retries by itself)" } else { "" };
    let mut text = format!(
        "primary:           {change}\nlongest stall:     {}\n\
             rows lost:         {rows_lost} of {rows_acknowledged} acknowledged\n\
             sessions ended:    {sessions_ended} of {SESSIONS}{note}\n\
             statements failed: {statements_failed}\n",
        show_ms(report.stall_ms)
    );
    if !drivers_reconnect {
        text += &match (&report.transactions, &report.not_counted) {
            (Some(counts), Some(note)) => {
                format!("transactions:      {counts}, including those of applications\n{note}\n")
            }
            _ => "transactions:      the member did not report them\n".to_owned(),
        };
    }
    global.print(report, &text);
    match rows_lost {
        0 => Ok(()),
        _ => Err(Fail::new(
            "the drill failed",
            "acknowledged rows were lost",
            "Read `sempre history`.",
        )),
    }
}
