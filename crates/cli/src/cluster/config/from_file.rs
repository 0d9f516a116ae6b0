//! `sempre config apply` and `sempre config export`.

use super::{
    engine, export,
    file::{ConfigFile, Setting, UNCHANGED, at_line, invalid},
    plan::{Omitted, Plan},
    read,
};
use crate::{
    connect::GlobalOptions,
    terminal::{self, fail::Fail},
};
use sempre_api::{
    Action, Client, Details, access::secrets::MASK, render::clean, webhook::WebhookRequest,
};
use sempre_fs_util::{read_input, read_standard_input};
use sempre_model::webhook::Url;
use serde_json::json;
use std::path::Path;

const CREATE: &str = "`sempre config export` writes a file to begin with.";

/// `sempre config export`.
pub async fn export(global: &GlobalOptions, client: &Client) -> Result<(), Fail> {
    let (current, engine) = (read(&client.config().await?)?, engine(client).await?);
    let names = webhook_names(client).await?;
    let text = export::without_secrets(&current, engine.unwrap_or_default(), &names);
    global.print(&json!({"file": text}), &text);
    Ok(())
}

/// `sempre config apply`.
pub async fn apply(
    global: &GlobalOptions,
    client: &Client,
    path: &Path,
    dry_run: bool,
    yes: bool,
) -> Result<(), Fail> {
    let text = read_file(path)?;
    let engine = engine(client).await?.unwrap_or_default();
    let file = ConfigFile::parse(&text, engine)?;
    if file == ConfigFile::default() {
        return Err(Fail::usage(UNCHANGED, format!("{} is empty", path.display()), CREATE));
    }
    let mut plan = Plan::new(&read(&client.config().await?)?, &file, engine, Omitted::Reset)?;
    let requests = match &file.webhooks {
        Some(wanted) => plan_webhooks(client, wanted, &mut plan.changes).await?,
        None => Vec::new(),
    };
    let Plan { actions, changes, warnings } = plan;
    let result = json!({"changed": !changes.is_empty(), "changes": changes, "warnings": warnings});
    let differences: String = changes.iter().map(|it| format!("{}\n", clean(it))).collect();
    if changes.is_empty() {
        global.print_line(&result, "the cluster has the configuration of the file");
        return Ok(());
    }
    if !global.json {
        terminal::output::print(&differences);
        warnings.iter().for_each(|warning| eprintln!("warning: {warning}"));
    }
    if dry_run {
        global.print(&result, "");
        return Ok(());
    }
    terminal::confirm(yes, "Apply these changes?")?;
    if !actions.is_empty() {
        eprintln!("{}", clean(&client.act(&Action::Together(actions)).await?.message));
    }
    for request in requests {
        client.act(&Action::Webhook(request)).await.map_err(|error| {
            Fail::from(error).within("the file was applied in part", "Then repeat the command.")
        })?;
    }
    global.print_line(&result, "applied; `sempre status` shows pending restarts");
    Ok(())
}

fn read_file(path: &Path) -> Result<String, Fail> {
    let text = if path == Path::new("-") { read_standard_input() } else { read_input(path) };
    text.map_err(|why| {
        Fail::usage(format!("{} cannot be read", path.display()), why.to_string(), CREATE)
    })
}

async fn webhook_names(client: &Client) -> Result<Vec<String>, Fail> {
    Ok(match client.act(&Action::Webhook(WebhookRequest::List)).await?.data {
        Some(Details::Webhooks(all)) => all.into_iter().map(|it| it.name).collect(),
        _ => Vec::new(),
    })
}

/// The requests that make the webhooks equal to `wanted`. No member discloses a URL, so the member
/// compares them.
async fn plan_webhooks(
    client: &Client,
    wanted: &[Setting],
    changes: &mut Vec<String>,
) -> Result<Vec<WebhookRequest>, Fail> {
    let (stored, mut requests) = (webhook_names(client).await?, Vec::new());
    for name in stored.iter().filter(|name| wanted.iter().all(|it| it.name != **name)) {
        changes.push(format!("webhooks.{name}: remove"));
        requests.push(WebhookRequest::Remove { name: name.clone() });
    }
    for Setting { line, name, value } in wanted {
        if value == MASK && stored.contains(name) {
            continue;
        } else if value.contains(MASK) {
            let why = format!("the URL has the mask {MASK}, and matches no stored webhook");
            return Err(invalid(*line, why, "Write the whole URL."));
        }
        let (name, url) = (name.clone(), Url(value.trim().to_owned()));
        let check = Action::Webhook(WebhookRequest::Check { name: name.clone(), url: url.clone() });
        let found = client.act(&check).await.map_err(|error| at_line(*line, error))?.data;
        if let Some(Details::WebhookCheck { is_current: false, site }) = found {
            let verb = if stored.contains(&name) { "replace the URL" } else { "add" };
            changes.push(format!("webhooks.{name}: {verb} ({site})"));
            requests.push(WebhookRequest::Add { name, url });
        }
    }
    Ok(requests)
}
