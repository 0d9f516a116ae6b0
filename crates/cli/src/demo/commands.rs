//! The shell commands that the demo suggests.
//!
//! They are pasted into another shell, at any later time. So they have absolute paths, look the
//! primary up when they run, and have no comments, which an interactive zsh takes for arguments.

use super::{client::Login, plan::Plan};
use crate::{connect::TOKEN_FILE, engines, terminal::output::shell_word};
use sempre_model::Engine;
use serde::Serialize;
use std::{
    env,
    path::{self, PathBuf},
};

/// The programs that the commands run.
pub struct Programs {
    sempre: PathBuf,
    /// The database's client. It is a bare name if it is not installed.
    pub client: PathBuf,
}

impl Programs {
    /// Finds this binary, and the client beside the server or else in `PATH`.
    pub fn find(engine: Engine) -> Result<Self, sempre_api::ActionError> {
        let client = engines::driver(engine).required()?.demo().client();
        let dirs = env::var_os("PATH").unwrap_or_default();
        let found =
            env::split_paths(&dirs).map(|dir| dir.join(&client)).find(|file| file.is_file());
        Ok(Self {
            sempre: env::current_exe().unwrap_or_else(|_| "sempre".into()),
            client: found.and_then(|file| path::absolute(file).ok()).unwrap_or(client),
        })
    }
}

/// A command and its purpose.
#[derive(Serialize)]
pub struct Suggestion {
    pub title: String,
    pub command: String,
}

/// The commands that apply to this demo, in the order in which they are printed.
pub fn suggested(
    plan: &Plan,
    programs: &Programs,
    login: &Login,
    has_tie_breaker: bool,
) -> Vec<Suggestion> {
    let (sempre, client) = (shell_word(&programs.sempre), shell_word(&programs.client));
    let connect = |address| format!("{client} {}", login.client_arguments(address));
    let primary =
        |fact| format!("\"$({sempre} demo --dir {} --primary {fact})\"", shell_word(&plan.dir));
    let sites = plan.sites();
    let has_two_sites = sites.len() > 1;
    let first = shell_word(&plan.members[0].file);
    let config = if has_two_sites { primary("config") } else { first.clone() };

    let mut all = Vec::new();
    let mut add = |title: &str, command| all.push(Suggestion { title: title.into(), command });
    add("Connect to the current primary", connect(plan.read_write()));
    add("Connect to a standby", connect(plan.read_only()));
    for site in &sites {
        let member = &site.members[0];
        let name = if has_two_sites { site.name } else { "the cluster" };
        add(
            &format!("Watch {name}"),
            format!("{sempre} --config {} status --watch", shell_word(&member.file)),
        );
        add(
            &format!("Show the token for actions in the web console of {name}"),
            format!("cat {}", shell_word(&member.config.dir.join(TOKEN_FILE))),
        );
    }
    if sites[0].members.len() > 1 {
        add("Switch over", format!("{sempre} --config {config} switchover --yes"));
    }
    add("Crash the primary's database", format!("kill -9 {}", primary("database-pid")));
    add("Hang the primary's database", format!("kill -STOP {}", primary("database-pid")));
    add(
        "Crash the primary's agent; clients stay connected",
        format!("kill -9 {}", primary("agent-pid")),
    );
    if has_tie_breaker {
        add(
            "Silence the primary for 10 s; the other member wins the tie-breaker",
            format!(
                "(agent={}; kill -STOP $agent; sleep 10; kill -CONT $agent)",
                primary("agent-pid")
            ),
        );
    }
    add("List the changes of primary", format!("{sempre} --config {config} history"));
    if has_two_sites {
        add("Show the sites", format!("{sempre} --config {first} site status"));
        add("Move to the other site", format!("{sempre} --config {first} site switchover --yes"));
    }
    all
}
