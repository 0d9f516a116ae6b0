//! The output of the demo when the cluster is ready.

use super::{
    agents::Agents,
    client::Login,
    commands::{Programs, Suggestion},
    plan::{Plan, Site},
};
use crate::terminal;
use sempre_api::{Client, Status, render};
use sempre_model::host_port;
use serde_json::{Value, json};

/// The JSON line for scripts.
pub async fn ready(plan: &Plan, agents: &Agents, login: &Login, commands: &[Suggestion]) -> Value {
    let (read_write, read_only) = (plan.read_write(), plan.read_only());
    let mut sites = Vec::new();
    for site in plan.sites() {
        let (config, members) = (&site.members[0].file, members(site, agents).await);
        sites.push(json!({"name": site.name, "config": config, "members": members}));
    }
    let mut line = json!({
        "read_write": login.dsn(read_write),
        "read_only": login.dsn(read_only),
        "config": sites[0]["config"],
        "console": console_url(plan.sites()[0]),
        "members": sites[0]["members"],
        "commands": commands,
    });
    if sites.len() > 1 {
        line["sites"] = sites.into();
    }
    line
}

async fn members(site: Site<'_>, agents: &Agents) -> Vec<Value> {
    let mut members = Vec::new();
    for member in site.members {
        let config = &member.config;
        let rest = host_port::join(&config.addresses[0], config.ports.rest);
        members.push(json!({
            "name": config.name,
            "data_dir": config.dir.join("data"),
            "database_port": config.ports.database,
            "agent_pid": agents.pid(config.name.as_str()),
            "guard_pid": guard_pid(&rest).await,
            "rest": rest,
        }));
    }
    members
}

/// The web console of the last member, which stays up when a user crashes the first primary.
fn console_url(site: Site<'_>) -> String {
    let config = &site.members[site.members.len() - 1].config;
    format!("http://{}/ui", host_port::join(&config.addresses[0], config.ports.rest))
}

async fn guard_pid(rest: &str) -> Option<u32> {
    let client = Client::new([rest], None).ok()?;
    client.status().await.ok()?.agent.guard_pid
}

/// The status and the suggested commands, for interactive use.
pub fn instructions(
    plan: &Plan,
    status: &Status,
    programs: &Programs,
    commands: &[Suggestion],
) -> String {
    let bold = |text: &str| {
        console::Style::new().bold().force_styling(terminal::colours()).apply_to(text).to_string()
    };
    let mut text = render::render_status(status, terminal::colours(), terminal::width()) + "\n";
    for Suggestion { title, command } in commands {
        text += &format!("{}\n  {command}\n", bold(title));
    }
    text += "\n";
    for site in plan.sites() {
        text += &format!("The web console of {} is at {}\n", site.name, console_url(site));
    }
    if programs.client.is_relative() {
        let client = programs.client.display();
        text += &format!("`{client}` was not found. Install it, or connect with another client.\n");
    }
    text += "\nPress Ctrl-C to stop the cluster.\n";
    text
}

/// The reasons why the cluster is not ready yet.
pub fn warnings(status: &Status) -> String {
    let reasons: Vec<_> = status
        .oddities
        .iter()
        .map(|warning| format!("{}: {}", warning.what, warning.why))
        .collect();
    if reasons.is_empty() { format!("the cluster is {}", status.phase) } else { reasons.join("\n") }
}
