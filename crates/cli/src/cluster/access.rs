//! `sempre access` and `sempre audit`.

use crate::{
    arguments::cluster::AccessTask,
    cluster::act,
    connect::{GlobalOptions, private_client},
    terminal::{self, fail::Fail, output},
};
use sempre_api::{
    Action,
    access::{AccessRequest, TokenList},
    audit::AuditLog,
    render,
};
use std::time::Duration;

const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// `sempre access`.
pub async fn run(global: &GlobalOptions, task: AccessTask) -> Result<(), Fail> {
    let client = private_client(global)?;
    match task {
        AccessTask::Add { name, role, ttl } => {
            let done =
                client.act(&Action::Access(AccessRequest::Add { name, role, ttl_ms: ttl })).await?;
            if global.json {
                output::print_json(&done.data);
            } else {
                output::print(&format!("{}\n", done.token().unwrap_or_default()));
                eprintln!("{}", done.message);
            }
        }
        AccessTask::Remove { name } => {
            act::say(global, &client.act(&Action::Access(AccessRequest::Remove { name })).await?);
        }
        AccessTask::List => {
            let list: TokenList = client.get("/v1/access", READ_TIMEOUT).await?;
            global.print(
                &list,
                &render::render_tokens(&list, terminal::colours(), terminal::width()),
            );
        }
    }
    Ok(())
}

/// `sempre audit`.
pub async fn audit(global: &GlobalOptions) -> Result<(), Fail> {
    let log: AuditLog = private_client(global)?.get("/v1/audit", READ_TIMEOUT).await?;
    global.print(&log, &render::render_audit(&log));
    Ok(())
}
