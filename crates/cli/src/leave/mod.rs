//! `sempre leave`: gives the member's database back to the service of its package.
//!
//! The plan is stored next to the config file, with the stage that it has reached. A marker in the
//! member directory then keeps the agent from starting, so a repeated command continues that plan.
//! The package's service stays blocked until the last step.

mod cluster;
pub mod database;
mod files;
mod plan;

use crate::{
    arguments::LeaveArgs,
    connect::{self, GlobalOptions},
    service,
    subprocess::{self, system},
    terminal::{self, fail::Fail, output},
};
use nix::unistd::Uid;
use plan::{Plan, Stage};
use sempre_api::codes;
use sempre_member::{Config, MemberDir};
use serde_json::json;
use std::{fs::File, path::Path};

const AGAIN: &str = "Correct the cause, and repeat the command. It continues where it stopped.";
/// The database accepts writes until it stops, and the archivers are not waited for again.
const LAST_COMMITS: &str =
    "commits made while the member stops stay in the database, but may be in no backup";

fn refused(why: impl Into<String>, next: impl Into<String>) -> Fail {
    Fail::coded(codes::REFUSED, "nothing was done", why).next(next)
}

fn unfinished(why: impl std::fmt::Display) -> Fail {
    Fail::new("the database was not given back yet", format!("{why:#}"), AGAIN)
}

/// `sempre leave`.
pub fn run(global: &GlobalOptions, how: &LeaveArgs) -> Result<(), Fail> {
    let config = global.read_config()?;
    let uses_unit = service::uses_unit(global);
    if uses_unit && !Uid::effective().is_root() {
        return Err(Fail::usage("nothing was done", "the command needs root", "Run it with sudo."));
    }
    let lock = File::open(&global.config).map_err(|it| Fail::caused("nothing was done", it))?;
    if matches!(lock.try_lock(), Err(std::fs::TryLockError::WouldBlock)) {
        return Err(refused("the command is already running", "Wait until it has ended."));
    }
    let is_resumed = MemberDir::new(&config).has_left();
    let mut plan = match is_resumed {
        true => Plan::read(global)?,
        false => connect::block_on(Plan::new(global, &config))?,
    };
    let starts = plan.package.is_some() && (!plan.is_copy || how.start_copy);
    let last = if starts { Stage::Started } else { Stage::Configured };
    let steps = plan.steps(&config, starts);
    let text = format!("{}{}", list(&steps), plan.effects());
    if how.dry_run {
        let text = format!("Without --dry-run, the command would:\n{text}");
        global.print(&report(&config, &plan, &steps), &text);
        return Ok(());
    }
    if plan.stage < last {
        eprint!("The command {}:\n{text}", if is_resumed { "continues to" } else { "will" });
        terminal::confirm(how.yes, "Continue?")?;
    }
    if !is_resumed {
        connect::block_on(prepare(global, &config, &plan))?;
        plan.reach(global, Stage::Planned)?;
    }
    if plan.stage < Stage::Detached {
        plan.package.iter().try_for_each(service::block)?;
        subprocess::sempre(&global.config, &["detach-database"])?;
        plan.reach(global, Stage::Detached)?;
    }
    if plan.stage < Stage::Configured {
        if uses_unit && system("systemctl", &["cat", "sempre"]).is_ok() {
            system("systemctl", &["disable", "--now", "sempre"])?;
            // The unit has failed if systemd has started the agent after it had left.
            let _ = system("systemctl", &["reset-failed", "sempre"]);
        }
        files::move_data(&MemberDir::new(&config).data(), &plan.data_dir).map_err(unfinished)?;
        files::apply(&config, &plan.handback.edits, false)?;
        plan.reach(global, Stage::Configured)?;
    }
    if plan.stage < last {
        plan.package.iter().try_for_each(service::start)?;
        plan.reach(global, Stage::Started)?;
    }
    global.print(&report(&config, &plan, &steps), &summary(&config, &plan));
    Ok(())
}

/// The steps that need the running cluster.
async fn prepare(global: &GlobalOptions, config: &Config, plan: &Plan) -> Result<(), Fail> {
    if !plan.is_copy {
        cluster::wait_for_archives(global).await?;
    }
    if Plan::new(global, config).await? != *plan {
        let why = "the cluster or a configuration file has changed since the steps were shown";
        return Err(refused(why, "Repeat the command."));
    }
    if plan.is_copy { cluster::remove_member(config).await } else { Ok(()) }
}

fn list(lines: &[String]) -> String {
    lines.iter().map(|line| format!("  - {line}\n")).collect()
}

fn report(config: &Config, plan: &Plan, steps: &[String]) -> serde_json::Value {
    let keys = plan.repositories.iter().map(|(name, _)| database::key_file(config, name));
    let keys: Vec<_> = keys.collect();
    json!({
        "member": config.name,
        "is_copy": plan.is_copy,
        "data_dir": plan.data_dir,
        "unit": plan.package.as_ref().map(|it| &it.unit),
        "is_started": plan.stage == Stage::Started,
        "start_command": plan.package.is_none().then_some(&plan.handback.start_command),
        "steps": steps,
        "settings": plan.handback.differences,
        "notes": plan.notes,
        "repository_files": keys,
    })
}

fn summary(config: &Config, plan: &Plan) -> String {
    let mut text =
        format!("{} has left. Its data are in {}.\n", config.name, plan.data_dir.display());
    text += &match &plan.package {
        Some(it) if plan.stage == Stage::Started => format!("{}.service runs them.\n", it.unit),
        Some(it) => format!(
            "They are a copy, so {}.service stays blocked. `sempre leave --start-copy` starts it.\n",
            it.unit
        ),
        None => {
            let words = plan.handback.start_command.iter();
            let words: Vec<_> = words.map(|it| output::shell_word(Path::new(it))).collect();
            format!("Start the server as their owner with:\n\n    {}\n\n", words.join(" "))
        }
    };
    for (name, place) in &plan.repositories {
        let file = output::shell_word(&database::key_file(config, name));
        text += &format!(
            "The backups in {place} cannot be read without {file}; store that file off-site.\nTo \
             restore them: sempre restore --repository-file {file} --target DIR\n"
        );
    }
    if !plan.repositories.is_empty() {
        text += &format!("Make a new backup: {LAST_COMMITS}.\n");
    }
    text
}
