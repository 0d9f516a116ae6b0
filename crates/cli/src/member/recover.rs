//! `sempre recover`: re-forms the cluster from one member after a permanent loss of quorum.

use crate::{
    connect::{self, GlobalOptions},
    privileges,
    terminal::{self, fail::Fail},
};
use sempre_agent::setup::recover::{RecoveryPreview, preview, recover};
use sempre_api::codes;
use sempre_model::MemberId;
use serde_json::json;
use std::fmt::Write;

/// Reports what may be lost, asks for confirmation, and re-forms the cluster.
pub fn run(global: &GlobalOptions, yes: bool) -> Result<(), Fail> {
    let config = global.read_config()?;
    privileges::become_member(&config)?;
    refuse_running(global, &config)?;
    let failed = |error: anyhow::Error| Fail::agent("the cluster was not re-formed", &error);
    let seen = connect::block_on(async { preview(&config).await.map_err(failed) })?;
    eprint!("{}", describe(&config.name, &seen));
    terminal::confirm(yes, &format!("Re-form the cluster from {} alone?", config.name))?;
    let generation = connect::block_on(async { recover(&config, &seen).await.map_err(failed) })?;
    let name = &config.name;
    global.print(
        &json!({"generation": generation, "member": name, "dropped": seen.dropped}),
        &format!("the cluster was re-formed from {name}, at generation {generation}\n"),
    );
    let others = match seen.record.topology().has_separate_nodes() {
        true => {
            "join a witness and the data members at their old addresses, as docs/engines/ndb.md describes"
        }
        false => "delete the directory of each other member and join it again",
    };
    eprintln!("next: `sempre run` here (or `systemctl start sempre`); then {others}");
    Ok(())
}

/// Refuses while the daemon runs, because it would continue with the old cluster state.
fn refuse_running(global: &GlobalOptions, config: &sempre_member::Config) -> Result<(), Fail> {
    let own = config.addresses.iter().map(|host| connect::authority(host, config.ports.rest));
    let client = sempre_api::Client::new(own, None)?;
    let answer = connect::block_on(async { Ok(client.health().await) })?;
    if answer.is_err() {
        return Ok(());
    }
    Err(Fail::coded(
        codes::REFUSED,
        "the cluster was not re-formed",
        format!("the daemon of {} is running", config.name),
    )
    .next(format!(
        "Stop the daemon first (`systemctl stop sempre`). `sempre --config {} status` shows whether quorum is really lost.",
        global.config.display()
    )))
}

fn describe(me: &MemberId, seen: &RecoveryPreview) -> String {
    let state = &seen.record;
    let cluster = state.cluster.as_ref().map_or("?", |cluster| cluster.name.as_str());
    let mut text = format!(
        "Cluster `{cluster}` as last known to {me}: generation {}, {}, state version {}\n",
        state.generation,
        state.phase.name(),
        state.version
    );
    let dropped: Vec<_> = seen.dropped.iter().map(|name| name.as_str()).collect();
    if !dropped.is_empty() {
        let _ = writeln!(text, "Members to be removed: {}", dropped.join(", "));
    }
    text += "What may be lost:\n";
    for warning in &seen.warnings {
        let _ = writeln!(text, "  - {warning}");
    }
    text
}
