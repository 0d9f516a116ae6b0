//! `sempre access` and `sempre audit`.

use crate::{
    act,
    connect::{GlobalOptions, private_client},
    fail::Fail,
    show, terminal,
};
use clap::Subcommand;
use sempre_api::{
    Action,
    access::{AccessRequest, TokenList},
    audit::AuditLog,
    render, units,
};
use sempre_model::access::Role;
use std::time::Duration;

const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// `sempre access ...`.
#[derive(Debug, Subcommand)]
pub enum AccessTask {
    /// Create a token, and print it once. Commands use it if it is in SEMPRE_ACCESS_TOKEN
    Add {
        /// The person or program that holds the token
        name: String,
        /// `viewer`, `operator` or `admin`. An admin can run commands as the database's system user
        #[arg(long, value_name = "ROLE")]
        role: Role,
        /// How long the token is valid, such as `8h` or `90d` [default: no limit]
        #[arg(long, visible_alias = "expires", value_name = "DURATION", value_parser = duration)]
        ttl: Option<u64>,
    },
    /// List the tokens, without their secrets
    List,
    /// Revoke a token, and end its console sessions
    Remove {
        /// Name of the token
        name: String,
    },
}

fn duration(text: &str) -> Result<u64, &'static str> {
    units::parse_ms(text).ok_or("expected a duration such as 8h or 90d")
}

/// `sempre access`.
pub async fn run(global: &GlobalOptions, task: AccessTask) -> Result<(), Fail> {
    let client = private_client(global)?;
    match task {
        AccessTask::Add { name, role, ttl } => {
            let done =
                client.act(&Action::Access(AccessRequest::Add { name, role, ttl_ms: ttl })).await?;
            if global.json {
                show::print_json(&done.data);
            } else {
                show::print(&format!("{}\n", done.data["token"].as_str().unwrap_or_default()));
                eprintln!("{}", done.message);
            }
        }
        AccessTask::Remove { name } => {
            act::say(global, &client.act(&Action::Access(AccessRequest::Remove { name })).await?);
        }
        AccessTask::List => {
            let list: TokenList = client.get("/v1/access", READ_TIMEOUT).await?;
            match global.json {
                true => show::print_json(&list),
                false => show::print(&render::render_tokens(
                    &list,
                    terminal::colours(),
                    terminal::width(),
                )),
            }
        }
    }
    Ok(())
}

/// `sempre audit`.
pub async fn audit(global: &GlobalOptions) -> Result<(), Fail> {
    let log: AuditLog = private_client(global)?.get("/v1/audit", READ_TIMEOUT).await?;
    match global.json {
        true => show::print_json(&log),
        false => show::print(&render::render_audit(&log)),
    }
    Ok(())
}
