//! `sempre demo`: a real cluster on the local host, for trying out failover.
//!
//! This process supervises the agents as systemd would, and routes clients as `sempre route run`
//! would. The guards supervise the databases, as in production. However this process exits, the
//! cluster stops with it: each agent stops its database and exits when its standard input closes.

mod agents;
mod client;
mod commands;
mod directory;
mod hangup;
mod ndb;
mod plan;
mod primary;
mod standby_site;
mod story;
mod tie_breaker;

use crate::{
    arguments::DemoArgs,
    connect::{self, GlobalOptions},
    logs,
    member::daemon,
    route::Routing,
    terminal::{Progress, fail::Fail, notice, output},
};
use agents::Agents;
use client::Login;
use commands::Programs;
use directory::Directory;
use plan::{DemoMember, Plan};
use sempre_agent::setup;
use sempre_api::{
    Action, ActionError, Client, Status,
    status::{MemberState, Warning},
};
use sempre_engine::{member_settings::Parameters, server_settings::NewCluster};
use std::time::Duration;
use tokio::time::Instant;

/// Timeout of each startup step. It allows for a slow and busy host.
const STEP_TIMEOUT: Duration = Duration::from_secs(120);
/// Interval between status polls.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Startup fails when an agent has exited this many times.
const EXITS_MAX: usize = 3;

/// `sempre demo`.
pub fn run(global: &GlobalOptions, how: &DemoArgs) -> Result<(), Fail> {
    if let (Some(fact), Some(dir)) = (how.primary, &how.dir) {
        return connect::block_on(primary::print(global, dir, fact));
    }
    standby_site::check(how)?;
    tie_breaker::check(how)?;
    ndb::check(how)?;
    // The members' user may have no access to the directories of these programs.
    let programs = Programs::find(how.engine)?;
    let directory = Directory::prepare(how.dir.as_deref())?;
    let plan = match plan(&directory, how) {
        Ok(plan) => plan,
        Err(error) => {
            // The directory contains nothing worth inspecting.
            let _ = directory.remove();
            return Err(error);
        }
    };
    logs::start_with(crate::arguments::LogFormat::Text, logs::QUIET);
    let done = connect::block_on_threads(async {
        let mut agents = Agents::default();
        let ended = tokio::select! {
            biased;
            () = daemon::signalled() => Ok(()),
            () = hangup::received() => Ok(()),
            ended = run_cluster(global, how, &plan, &programs, &mut agents) => ended,
        };
        notice("stopping");
        agents.stop(&plan).await?;
        ended
    });
    // After a failure the directory is kept for inspection.
    match done {
        Ok(()) => directory.remove(),
        Err(error) => {
            directory.keep();
            Err(error)
        }
    }
}

/// Plans the members and writes their config files.
fn plan(directory: &Directory, how: &DemoArgs) -> Result<Plan, Fail> {
    let plan = Plan::new(directory.path(), how.base_port, how.members * how.sites, &how.route)?;
    let mut plan = plan.in_sites(how.sites);
    if how.engine.default_topology().forms_with_all_members() {
        plan.make_last_a_witness();
    }
    plan.check_ports()?;
    check_server(how, &plan.members[0])?;
    plan.write()?;
    Ok(plan)
}

/// Checks that the members' user can run the database server.
fn check_server(how: &DemoArgs, member: &DemoMember) -> Result<(), Fail> {
    let name = how.engine.name();
    let found = crate::engines::driver(how.engine).required()?.installation(&member.config, None);
    found.map(drop).map_err(|error| {
        let what = format!("the demo cannot run {name}");
        let next = format!("Install {name}. In the source tree, `make demo` fetches it.");
        match error.downcast_ref::<ActionError>() {
            Some(error) => Fail::new(what, &error.why, &error.next),
            None => Fail::new(what, format!("{error:#}"), next),
        }
    })
}

/// Starts the cluster, prints how to use it, and runs until the future is dropped.
async fn run_cluster(
    global: &GlobalOptions,
    how: &DemoArgs,
    plan: &Plan,
    programs: &Programs,
    agents: &mut Agents,
) -> Result<(), Fail> {
    let progress = Progress::start("creating the first member (m1)");
    let sites = plan.sites();
    let (first, mut others) =
        sites[0].members.split_first().ok_or_else(|| Fail::new("no members", "", ""))?;
    let cluster = (sites[0].name, setup::new_cluster_id());
    let engine = (crate::engines::driver(how.engine), how.topology);
    let policy = crate::member::policy(how.engine, &[])?;
    let failed = |error: anyhow::Error| Fail::agent("cannot create the first member", &error);
    let (driver, chosen) = (engine.0.required()?, Parameters::new());
    let new = NewCluster {
        config: &first.config,
        topology: how.topology,
        policy: &policy,
        chosen: &chosen,
    };
    let mut parameters = driver.plan_settings(&new).await.map_err(failed)?.kept;
    driver.demo().reduce_memory(&mut parameters);
    let changes = Vec::from_iter(crate::member::init::parameter_change(&parameters));
    let secrets =
        setup::init(&first.config, cluster, engine, policy, changes).await.map_err(failed)?;
    agents.start(first)?;
    if how.engine.default_topology().forms_with_all_members() {
        progress.step("starting the NDB nodes");
        ndb::form(plan, agents).await?;
        others = &[];
    }
    wait((plan, first), agents, "the first member did not become writable", |status| {
        status.writable
    })
    .await?;
    progress.step("creating a user and a database");
    let login = Login::new(how.engine, &first.config)?;
    if let Some(hba) = login.hba() {
        client(first)?.act(&Action::SetHba(hba)).await?;
    }
    login.create(&first.config, &secrets.admin).await?;
    for member in others {
        progress.step(format!("joining {}", member.config.name));
        join(first, member).await?;
        agents.start(member)?;
    }
    if !others.is_empty() {
        progress.step("cloning the standbys and starting replication");
        let standbys = others.len();
        let ready = |status: &Status| is_ready(status, standbys);
        wait((plan, first), agents, "the standbys did not start streaming", ready).await?;
    }
    if how.tie_breaker {
        progress.step("setting the tie-breaker");
        tie_breaker::set(plan).await?;
    }
    if let Some(site) = sites.get(1) {
        standby_site::start(how, (plan, *site), agents, &progress).await?;
    }
    progress.step("starting the router");
    let (read_write, read_only) = (plan.read_write(), plan.read_only());
    let sessions = login.sessions();
    let members = plan.rest_addresses();
    let _routing =
        Routing::start(members, read_write, read_only, &Default::default(), None, sessions)?;
    // The printed connection strings must work immediately.
    for address in [read_write, read_only] {
        login.reach(address, STEP_TIMEOUT).await?;
    }
    let status = client(first)?.status().await?;
    drop(progress);
    let commands = commands::suggested(plan, programs, &login, how.tie_breaker);
    if global.json {
        output::print_json(&story::ready(plan, agents, &login, &commands).await);
    } else {
        output::print(&story::instructions(plan, &status, programs, &commands));
    }
    // Agents are restarted by their own tasks.
    std::future::pending().await
}

fn client(member: &DemoMember) -> Result<Client, Fail> {
    Ok(connect::client_of(&member.config)?)
}

async fn join(first: &DemoMember, member: &DemoMember) -> Result<(), Fail> {
    let done = client(first)?.act(&Action::IssueToken { ttl_seconds: 600 }).await?;
    let token = done
        .token()
        .unwrap_or_default()
        .parse()
        .map_err(|error: sempre_net::BadToken| Fail::caused("no token was issued", error))?;
    setup::join(&member.config, &token, None)
        .await
        .map(drop)
        .map_err(|error| Fail::agent(format!("{} could not join", member.config.name), &error))
}

/// Whether the cluster is writable, all standbys stream and vote, and the sync set is complete.
fn is_ready(status: &Status, standbys: usize) -> bool {
    let streaming =
        status.members.iter().filter(|member| member.state == MemberState::Streaming).count();
    // A secondary becomes electable some time after it has begun to stream.
    let is_expected = |warning: &Warning| !warning.is(sempre_model::Condition::NotElectable);
    status.writable
        && streaming == standbys
        && status.raft.voters == standbys + 1
        && status.sync.record.members.len() >= status.sync.wished.min(standbys)
        && (!status.engine.default_topology().elects_primary()
            || status.oddities.iter().all(is_expected))
        && status.sync.database.as_ref() == Some(&status.sync.record)
}

/// Waits until the status from `member` satisfies `done`.
async fn wait(
    (plan, member): (&Plan, &DemoMember),
    agents: &Agents,
    what: &str,
    done: impl Fn(&Status) -> bool,
) -> Result<(), Fail> {
    let until = Instant::now() + STEP_TIMEOUT;
    let mut last = format!("{} does not respond", member.config.name);
    loop {
        match client(member)?.status().await {
            Ok(status) if done(&status) => return Ok(()),
            Ok(status) => last = story::warnings(&status),
            Err(_) => {}
        }
        if let Some((name, log)) = agents.exited_often(EXITS_MAX) {
            return Err(Fail::new(
                format!("the agent of {name} keeps exiting"),
                log,
                format!("Its log and directory are in {}.", plan.dir.display()),
            ));
        }
        if Instant::now() > until {
            return Err(Fail::new(
                what,
                last,
                format!("The members' logs are in {}.", plan.dir.display()),
            ));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
