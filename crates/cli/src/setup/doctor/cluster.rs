//! The checks that involve the other members.

use super::{Level, Report};
use crate::connect;
use sempre_api::{
    Client, Status,
    status::DIFFERENT_VERSIONS,
    units::{show_ms, show_time_short},
};
use sempre_member::{Config, MemberDir, clock};
use sempre_model::{Condition, FeatureLevel, MemberKind, host_port};
use sempre_net::JoinToken;
use std::{collections::BTreeSet, time::Duration};
use tokio::{net::TcpStream, time::timeout};

/// The longest wait for a connection to another member.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Clocks that NTP synchronizes differ by far less.
const CLOCK_OFFSET_MAX_MS: u64 = 2_000;

/// What the cluster has answered.
#[derive(Default)]
pub struct View {
    /// The status of this member if its agent answers, or else of another member.
    pub status: Option<Status>,
    /// The process ID of this member's agent, if it answers.
    pub agent_pid: Option<u32>,
}

impl View {
    /// The view of a machine that knows no cluster.
    pub fn of_new_member(report: &mut Report) -> Self {
        let fix =
            "before this member joins, add --token TOKEN to check the peers, clocks and versions";
        report.add(Level::Skipped, "peers", "this member belongs to no cluster yet", fix);
        Self::default()
    }

    /// Contacts every member on every network.
    pub async fn of_member(config: &Config, report: &mut Report) -> Self {
        let client = connect::client_of(config);
        let answer = match &client {
            Ok(client) => client.status().await,
            Err(error) => Err(error.clone()),
        };
        let own = answer.as_ref().ok().filter(|status| status.answered_by == config.name);
        let agent_pid = own.map(|status| status.agent.pid);
        let fix = "run `systemctl start sempre`; if that fails, read `journalctl -u sempre`";
        match (&answer, agent_pid) {
            (_, Some(pid)) => report.ok("agent", format!("the agent runs as process {pid}")),
            (Ok(_), None) => report.problem("agent", "this member's agent does not answer", fix),
            (Err(error), None) => report.problem("agent", error.to_string(), fix),
        }
        let mut members = MemberDir::new(config).members();
        members.retain(|member| member.name != config.name);
        let (mut targets, mut rest) = (Vec::new(), Vec::new());
        for member in &members {
            let mut ports = vec![("peer", member.ports.peer), ("REST", member.ports.rest)];
            if member.kind == MemberKind::Data {
                ports.push(("database", member.ports.database));
            }
            for path in &member.paths {
                targets.extend(ports.iter().map(|(key, port)| {
                    (format!("the {key} port of {}", member.name), path.host.clone(), *port)
                }));
            }
            let hosts =
                member.paths.iter().map(|path| host_port::join(&path.host, member.ports.rest));
            rest.push(hosts.collect());
        }
        reach(targets, report).await;
        if let Ok(client) = &client {
            clocks(client, rest, report).await;
        }
        Self { status: answer.ok(), agent_pid }
    }

    /// Contacts the members that a join token names. The token's secret is not sent.
    pub async fn of_token(config: &Config, token: &JoinToken, report: &mut Report) -> Self {
        let hosts = token.hosts();
        let target = |(host, port): &(String, u16)| ("a peer port".into(), host.clone(), *port);
        reach(hosts.iter().map(target).collect(), report).await;
        // A token has no REST ports. Members usually have the same ones.
        let rest =
            hosts.iter().map(|(host, _)| vec![host_port::join(host, config.ports.rest)]).collect();
        let Ok(client) = Client::new([""; 0], None) else { return Self::default() };
        let status = clocks(&client, rest, report).await;
        if status.is_none() {
            let what = format!("no member sent its status on port {}", config.ports.rest);
            let fix = "the port is closed or needs a token; run the command again after joining";
            report.add(Level::Skipped, "versions", what, fix);
        }
        Self { status, agent_pid: None }
    }
}

/// Connects to all targets concurrently. Each has a description, a host and a port.
async fn reach(targets: Vec<(String, String, u16)>, report: &mut Report) {
    let start = |(_, host, port): &(String, String, u16)| {
        tokio::spawn(timeout(CONNECT_TIMEOUT, TcpStream::connect((host.clone(), *port))))
    };
    let attempts: Vec<_> = targets.iter().map(start).collect();
    for ((name, host, port), attempt) in targets.iter().zip(attempts) {
        let why = match attempt.await {
            Ok(Ok(Ok(_))) => continue,
            Ok(Ok(Err(error))) => error.to_string(),
            _ => "the connection timed out".into(),
        };
        let what = format!("{name}, {}, is unreachable: {why}", host_port::join(host, *port));
        report.problem("peers", what, "start that member, or check the network and the firewall");
    }
    match targets.len() {
        0 => report.ok("peers", "no other member is known"),
        count => report.otherwise_ok("peers", format!("all {count} ports of other members answer")),
    }
}

/// Compares the clock with that of each member, given by its REST addresses. Returns one status.
async fn clocks(client: &Client, members: Vec<Vec<String>>, report: &mut Report) -> Option<Status> {
    let (mut last, mut compared) = (None, BTreeSet::new());
    for addresses in &members {
        let before = clock::now_unix_ms();
        let Ok(status) = client.status_at(addresses).await else { continue };
        // The member read its clock at some time during the request.
        let ahead = status.at_unix_ms.saturating_sub(clock::now_unix_ms());
        let offset = ahead.max(before.saturating_sub(status.at_unix_ms));
        let name = &status.answered_by;
        if compared.insert(name.clone()) && offset > CLOCK_OFFSET_MAX_MS {
            let side = if ahead > 0 { "ahead of" } else { "behind" };
            let what = format!("the clock of {name} is {} {side} this machine's", show_ms(offset));
            report.problem("clocks", what, "synchronize both clocks with NTP");
        }
        last = Some(status);
    }
    if last.is_some() {
        let names: Vec<_> = compared.iter().map(|name| name.as_str()).collect();
        report.otherwise_ok("clocks", format!("the clock agrees with {}", names.join(", ")));
    } else if !members.is_empty() {
        report.add(Level::Skipped, "clocks", "no other member sent its time", "check the peers");
    }
    last
}

/// Checks what the status says about versions, networks, warnings and backups.
pub fn judge(config: &Config, status: &Status, is_member: bool, report: &mut Report) {
    versions(status, report);
    let own = config.addresses.len();
    if let Some(other) = status.members.iter().find(|member| member.paths.len() != own) {
        let what =
            format!("{} has {} addresses, and this member {own}", other.name, other.paths.len());
        let fix = "list one address for each network, in the same order on every member";
        report.add(Level::Warning, "networks", what, fix);
    }
    if !is_member {
        return;
    }
    // Different versions are no problem during an upgrade; the check `versions` reports them.
    for warning in status.oddities.iter().filter(|it| !it.is(Condition::DatabaseVersionsDiffer)) {
        report.warning("cluster", warning);
    }
    report.otherwise_ok("cluster", "the status has no warning");
    for sessions in &status.blocked_sessions {
        let what = sempre_api::render::clean(&sessions.summary());
        report.add(Level::Warning, "sessions", what, &sessions.blocker.what_to_do);
    }
    if !status.engine.has_database() {
        for it in &status.protected {
            let what = format!("{} has {}", it.name, it.summary(status.at_unix_ms));
            if it.copies.is_empty() {
                report.problem("backups", what, "run `sempre backup run`")
            } else {
                report.ok("backups", what)
            }
        }
        return;
    }
    report.otherwise_ok("sessions", "no session is known that a switchover would end");
    backups(status, report);
}

fn versions(status: &Status, report: &mut Report) {
    let own = env!("CARGO_PKG_VERSION");
    if status.feature_level > FeatureLevel::SUPPORTED {
        let what = format!("sempre {own} does not support feature level {}", status.feature_level);
        report.problem("versions", what, "upgrade sempre on this machine");
    }
    for member in &status.members {
        if let Some(version) = member.agent_version.as_ref().filter(|version| *version != own) {
            let what = format!("{} runs sempre {version}, and this command is {own}", member.name);
            let fix = "install the same version on every member, and restart the agents";
            report.add(Level::Warning, "versions", what, fix);
        }
    }
    let databases = status.members.iter().filter_map(|m| m.database.as_ref()?.version_num);
    let databases: BTreeSet<_> = databases.collect();
    if databases.len() > 1 {
        let what = format!("{DIFFERENT_VERSIONS}: {databases:?}");
        report.add(
            Level::Warning,
            "versions",
            what,
            "finish the upgrade, then restart the databases",
        );
    }
    report.otherwise_ok("versions", format!("the members that answer run sempre {own}"));
}

/// Failed and overdue backups are warnings of the status, and are not repeated here.
fn backups(status: &Status, report: &mut Report) {
    if status.repositories.is_empty() {
        let fix = "run `sempre backup init NAME --dir PATH`, unless another tool makes the backups";
        report.add(Level::Warning, "backups", "the cluster has no backup repository", fix);
    }
    for repository in &status.repositories {
        let name = &repository.name;
        let Some(newest) = repository.newest_unix_ms else {
            report.problem(
                "backups",
                format!("{name} has no base backup"),
                &format!("run `sempre backup run --repository {name}`"),
            );
            continue;
        };
        report.ok(
            "backups",
            format!("the newest backup in {name} is of {} UTC", show_time_short(newest)),
        );
        if repository.proved.is_none() {
            let what = format!("no restore from {name} has been tested");
            let fix = format!("run `sempre drill restore --repository {name} --target DIR`");
            report.add(Level::Warning, "backups", what, &fix);
        }
    }
}
