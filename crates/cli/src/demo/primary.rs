//! `sempre demo --primary`: finds the current primary of a running demo, at either site.

use super::{POLL_INTERVAL, agents};
use crate::{
    arguments::PrimaryFact,
    connect::GlobalOptions,
    terminal::{fail::Fail, output},
};
use sempre_member::Config;
use serde_json::json;
use std::{
    path::{Path, PathBuf},
    time::Duration,
};
use tokio::time::{Instant, sleep};

/// How long a failover in progress may take.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(60);

/// Waits for a primary that accepts writes, and prints the fact.
pub async fn print(global: &GlobalOptions, dir: &Path, fact: PrimaryFact) -> Result<(), Fail> {
    let files = (1..).map(|number| dir.join(format!("m{number}.toml")));
    let files: Vec<PathBuf> = files.take_while(|file| file.exists()).collect();
    let until = Instant::now() + FAILOVER_TIMEOUT;
    while Instant::now() < until {
        if !files.first().is_some_and(|file| is_running(file)) {
            return Err(Fail::usage(
                format!("no demo runs in {}", dir.display()),
                "the directory has no running member, or this user may not read it",
                "Use a command that a running demo has printed, as the user who started the demo.",
            ));
        }
        for file in &files {
            let Some((database, agent)) = processes_if_primary(file).await else { continue };
            let value = match fact {
                PrimaryFact::DatabasePid => json!(database),
                PrimaryFact::AgentPid => json!(agent),
                PrimaryFact::Config => json!(file.to_string_lossy()),
            };
            match value.as_str() {
                Some(text) if !global.json => output::print(&format!("{text}\n")),
                _ => output::print_json(&value),
            }
            return Ok(());
        }
        sleep(POLL_INTERVAL).await;
    }
    let next = format!("The members' logs are in {}.", dir.display());
    Err(Fail::new("the demo has no primary", "no member accepts writes", next))
}

/// Whether the demo of this member has a process. If not, another demo may have taken its ports.
fn is_running(file: &Path) -> bool {
    let Ok(config) = Config::read(file) else { return false };
    config.dir.parent().is_some_and(|dir| !agents::processes_below(dir).is_empty())
}

/// The process IDs of a member's database and agent, if the member itself says that it is the
/// primary. The others may not have noticed a change yet.
async fn processes_if_primary(file: &Path) -> Option<(u32, u32)> {
    let config = Config::read(file).ok()?;
    let status = crate::connect::client_of(&config).ok()?.status().await.ok()?;
    let is_primary = status.writable && status.primary.as_ref() == Some(&config.name);
    let member = status.members.iter().find(|member| member.name == config.name)?;
    let database = member.database.as_ref()?.pid?;
    (is_primary && status.answered_by == config.name).then_some((database, status.agent.pid))
}
