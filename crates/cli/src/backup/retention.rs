//! `sempre backup retention`: edits one entry of the policy key `backup_retention`.

use crate::{
    connect::{GlobalOptions, policy},
    terminal::fail::Fail,
};
use sempre_api::{Action, Client};
use sempre_model::backup::SourceId;
use std::collections::BTreeMap;

/// The part of the policy that the command reads.
#[derive(serde::Deserialize)]
struct RetentionPolicy {
    backup_retention: String,
}

/// Runs the command.
pub async fn run(
    global: &GlobalOptions,
    client: &Client,
    name: Option<String>,
    rules: &str,
) -> Result<(), Fail> {
    let (policy, status) = (policy::<RetentionPolicy>(client).await?, client.status().await?);
    let entries = policy.backup_retention.split(';');
    let mut all = BTreeMap::from_iter(
        entries.filter_map(|entry| entry.trim().split_once(char::is_whitespace)),
    );
    let mut defaults = BTreeMap::from_iter(
        status
            .repositories
            .iter()
            .map(|it| (&*it.name, "as `backup_keep_*` and `backup_window_ms`")),
    );
    defaults.extend(status.copies.iter().map(|it| (&*it.name, "all")));
    defaults.extend(
        status
            .protected
            .iter()
            .filter(|it| !SourceId::parse(&it.name).is_database())
            .map(|it| (&*it.name, "as its repository")),
    );
    if let Some(name) = name.as_deref() {
        if !defaults.contains_key(name) && !all.contains_key(name) {
            return Err(Fail::usage(
                "nothing was changed",
                format!("`{name}` is not backed up"),
                format!("Name one of: {}.", Vec::from_iter(defaults.into_keys()).join(", ")),
            ));
        }
        if !rules.is_empty() {
            if rules == "default" {
                all.remove(name);
            } else {
                all.insert(name, rules);
            }
            let text = Vec::from_iter(all.iter().map(|(name, rules)| format!("{name} {rules}")))
                .join("; ");
            client.act(&Action::SetPolicy(vec![("backup_retention".into(), text)])).await?;
        }
    }
    defaults.extend(all);
    defaults.retain(|known, _| name.iter().all(|name| name == known));
    let lines = defaults.iter().map(|(name, rules)| format!("{name:<24} {rules}\n"));
    global.print(&defaults, &String::from_iter(lines));
    Ok(())
}
