//! The plan file: its types and its parser.

mod keys;
#[cfg(test)]
mod tests;

use keys::{Keys, suggestion};
use sempre_model::MemberId;
use serde::Serialize;
use std::{
    path::{Path, PathBuf},
    time::Duration,
};
use toml::{Table, Value};

/// The limit on steps. It keeps a report within the size of a REST request.
const STEPS_MAX: usize = 200;
/// The default timeout of a wait.
const WAIT_TIMEOUT: Duration = Duration::from_secs(5 * 60);
/// The default timeout of a command.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(10 * 60);
/// The default timeout of a step that may restore a large backup. A test does so for a failover.
const RESTORE_TIMEOUT: Duration = Duration::from_secs(24 * 3600);

/// The values of `do`.
const KINDS: [&str; 10] = [
    "site-failover",
    "site-switchover",
    "failover",
    "switchover",
    "restore-files",
    "restore-image",
    "command",
    "wait-port",
    "wait-url",
    "wait-query",
];

/// A valid plan.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plan {
    /// The name in reports.
    pub name: String,
    /// The directory of the file. Commands run in it.
    pub dir: PathBuf,
    /// The steps, in order. There is at least one.
    pub steps: Vec<Step>,
}

/// One step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Step {
    /// The name in reports.
    pub name: String,
    /// The value of `do`.
    pub kind: &'static str,
    /// The config file of a member of the cluster that the step refers to.
    pub config: PathBuf,
    /// The limit on one attempt.
    pub timeout: Duration,
    /// What the step does.
    pub action: Action,
}

/// What a step does. Its JSON form omits the keys that do not change the effect in production.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Action {
    /// Moves the primary of a cluster.
    Cluster {
        /// The move.
        change: Change,
        /// The repository from which a test makes its copy.
        #[serde(skip)]
        source: Source,
    },
    /// Restores files or an image.
    Restore(Restore),
    /// Runs a shell command.
    Command {
        /// The command.
        run: String,
        /// Whether a test runs it.
        #[serde(skip)]
        safe_in_test: bool,
        /// Whether it may run again after an interruption.
        #[serde(skip)]
        repeatable: bool,
    },
    /// Waits until a TCP port accepts connections.
    WaitPort {
        /// `HOST:PORT`. The default is the member's read-write port.
        address: Option<String>,
        /// The address in a test.
        #[serde(skip)]
        test_address: Option<String>,
    },
    /// Waits until a GET request succeeds.
    WaitUrl {
        /// The URL.
        url: String,
        /// The URL in a test.
        #[serde(skip)]
        test_url: Option<String>,
        /// The expected status. The default is any from 200 to 299.
        status: Option<u16>,
    },
    /// Waits until a query returns the expected result.
    WaitQuery {
        /// The query.
        query: String,
        /// The expected output.
        expect: Option<String>,
        /// The database.
        database: Option<String>,
        /// The user.
        user: Option<String>,
    },
}

/// A move of the primary.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Change {
    /// `sempre site failover`.
    SiteFailover,
    /// `sempre site switchover`.
    SiteSwitchover {
        /// The new primary site.
        to: Option<String>,
    },
    /// `sempre failover`.
    Failover {
        /// The new primary.
        to: MemberId,
        /// Whether acknowledged commits may be lost.
        allow_data_loss: bool,
    },
    /// `sempre switchover`.
    Switchover {
        /// The new primary.
        to: Option<MemberId>,
    },
}

/// A repository. The default is the one that the cluster uses.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Source {
    /// Its name in the cluster.
    pub repository: Option<String>,
    /// A file with the output of `sempre --json backup key`.
    pub repository_file: Option<PathBuf>,
}

/// What a restore step restores.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum RestoreKind {
    /// A file set.
    Files,
    /// A disk image.
    Image,
}

/// A restore step.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Restore {
    /// Files or an image.
    pub kind: RestoreKind,
    /// The name of the file set or the image.
    pub name: String,
    /// The snapshot or backup. The default is the latest.
    pub backup: Option<String>,
    /// The absolute target path.
    pub target: PathBuf,
    /// The repository.
    pub source: Source,
}

impl Restore {
    /// The environment variable that tells later commands where the result is.
    pub fn variable(&self) -> String {
        let kind = if self.kind == RestoreKind::Files { "FILES" } else { "IMAGE" };
        let name = self.name.replace(|c: char| !c.is_ascii_alphanumeric(), "_");
        format!("SEMPRE_{kind}_{}", name.to_ascii_uppercase())
    }
}

impl Step {
    /// Whether the step counts for the RPO.
    pub fn recovers_data(&self) -> bool {
        matches!(self.action, Action::Cluster { .. } | Action::Restore(_))
    }
}

impl Plan {
    /// Parses the text of the plan file at the absolute `path`. `config` is the default config
    /// file. The error has one message for each problem.
    pub fn parse(text: &str, path: &Path, config: &Path) -> Result<Self, Vec<String>> {
        // A shell takes a carriage return for a part of the command.
        let text = text.replace("\r\n", "\n");
        sempre_member::check_nesting(&text).map_err(|why| vec![why])?;
        let table: Table = text.parse().map_err(|error| vec![explain(&error, &text)])?;
        let dir = path.parent().unwrap_or(Path::new("/"));
        let mut keys = Keys::new(&table, dir);
        let stem = || path.file_stem().unwrap_or_default().to_string_lossy().into_owned();
        let name = keys.name("name").unwrap_or_else(stem);
        let config = keys.path("config").unwrap_or_else(|| config.to_owned());
        let listed = keys.value("step").and_then(Value::as_array).map_or(&[][..], Vec::as_slice);
        let mut problems = keys.finish();
        if listed.is_empty() {
            problems.push("the plan has no step; begin each one with the line `[[step]]`".into());
        } else if listed.len() > STEPS_MAX {
            problems.push(format!("the plan has more than {STEPS_MAX} steps"));
        }
        let mut steps = Vec::new();
        for (value, number) in listed.iter().zip(1..) {
            let parsed = step(value, dir, &config).and_then(|step| match conflict(&steps, &step) {
                Some(problem) => Err(vec![problem]),
                None => Ok(step),
            });
            match parsed {
                Ok(step) => steps.push(step),
                Err(found) => problems.extend(found.iter().map(|p| format!("step {number}: {p}"))),
            }
        }
        if problems.is_empty() { Ok(Self { name, dir: dir.into(), steps }) } else { Err(problems) }
    }
}

/// A TOML error, with the offending character if it is not ASCII.
fn explain(error: &toml::de::Error, text: &str) -> String {
    let found = error.span().and_then(|span| text.get(span.start..)?.chars().next());
    let hint = found.filter(|found| !found.is_ascii()).map(|found| {
        format!("; replace the character U+{:04X} with plain ASCII", u32::from(found))
    });
    format!("{}{}", error.to_string().trim_end(), hint.unwrap_or_default())
}

/// Finds an earlier restore that occupies the target of this step.
fn conflict(earlier: &[Step], step: &Step) -> Option<String> {
    let Action::Restore(own) = &step.action else { return None };
    // A command may move a restored directory away.
    let since = earlier.iter().rev().take_while(|s| !matches!(s.action, Action::Command { .. }));
    let mut targets = since.filter_map(|step| match &step.action {
        Action::Restore(other) => Some(&other.target),
        _ => None,
    });
    let other = targets.find(|other| other.starts_with(&own.target))?;
    Some(format!("`target` must be empty, but an earlier step restores to {}", other.display()))
}

fn step(value: &Value, dir: &Path, config: &Path) -> Result<Step, Vec<String>> {
    let table = value.as_table().ok_or_else(|| vec!["it must be a `[[step]]` table".to_owned()])?;
    let mut keys = Keys::new(table, dir);
    let all = KINDS.join(", ");
    let Some(kind) = keys.value("do").and_then(Value::as_str) else {
        return Err(vec![format!("`do` must be set to one of {all}")]);
    };
    let Some(kind) = KINDS.into_iter().find(|known| *known == kind) else {
        let hint = suggestion(kind, &KINDS);
        return Err(vec![format!("unknown step `{}`; {hint}", kind.escape_debug())]);
    };
    let (name, own_config) = (keys.name("name"), keys.path("config"));
    let timeout = keys.duration("timeout");
    let action = action(kind, &mut keys);
    let problems = keys.finish();
    let Some(action) = action.filter(|_| problems.is_empty()) else { return Err(problems) };
    let timeout = timeout.unwrap_or(match action {
        Action::Cluster { .. } | Action::Restore(_) => RESTORE_TIMEOUT,
        Action::Command { .. } => COMMAND_TIMEOUT,
        _ => WAIT_TIMEOUT,
    });
    let config = own_config.unwrap_or_else(|| config.to_owned());
    Ok(Step { name: name.unwrap_or_else(|| describe(&action)), kind, config, timeout, action })
}

/// Reads the keys of one kind of step. It reads all of them before it gives up on a missing one.
fn action(kind: &str, keys: &mut Keys<'_>) -> Option<Action> {
    Some(match kind {
        "restore-files" | "restore-image" => {
            let (kind, name, backup) = match kind {
                "restore-files" => (RestoreKind::Files, "files", "snapshot"),
                _ => (RestoreKind::Image, "image", "backup"),
            };
            let (name, backup) = (keys.required(name, Keys::name), keys.name(backup));
            let (target, source) = (keys.required("target", Keys::path), source(keys));
            Action::Restore(Restore { kind, name: name?, backup, target: target?, source })
        }
        "command" => {
            let run = keys.required("run", Keys::text);
            let (safe_in_test, repeatable) = (keys.flag("safe_in_test"), keys.flag("repeatable"));
            Action::Command { run: run?, safe_in_test, repeatable }
        }
        "wait-port" => Action::WaitPort {
            address: keys.address("address"),
            test_address: keys.address("test_address"),
        },
        "wait-url" => {
            let url = keys.required("url", Keys::url);
            let (test_url, status) = (keys.url("test_url"), keys.status("status"));
            Action::WaitUrl { url: url?, test_url, status }
        }
        "wait-query" => {
            let (query, expect) = (keys.required("query", Keys::text), keys.text("expect"));
            let (database, user) = (keys.name("database"), keys.name("user"));
            Action::WaitQuery { query: query?, expect, database, user }
        }
        _ => {
            let (change, source) = (change(kind, keys), source(keys));
            Action::Cluster { change: change?, source }
        }
    })
}

fn change(kind: &str, keys: &mut Keys<'_>) -> Option<Change> {
    Some(match kind {
        "site-failover" => Change::SiteFailover,
        "site-switchover" => Change::SiteSwitchover { to: keys.name("to") },
        "failover" => {
            let allow_data_loss = keys.flag("allow_data_loss");
            Change::Failover { to: keys.required("to", Keys::member)?, allow_data_loss }
        }
        _ => Change::Switchover { to: keys.member("to") },
    })
}

fn source(keys: &mut Keys<'_>) -> Source {
    let (repository, repository_file) = (keys.name("repository"), keys.path("repository_file"));
    if repository.is_some() && repository_file.is_some() {
        keys.refuse("`repository` and `repository_file` cannot be combined".into());
    }
    Source { repository, repository_file }
}

/// The default name of a step. Reports are public, so it has no command, query or URL path.
fn describe(action: &Action) -> String {
    match action {
        Action::Cluster { change, .. } => match change {
            Change::SiteFailover => "fail over to the standby site".into(),
            Change::SiteSwitchover { to: None } => "switch over to the standby site".into(),
            Change::SiteSwitchover { to: Some(to) } => format!("switch over to site {to}"),
            Change::Failover { to, .. } => format!("fail over to {to}"),
            Change::Switchover { to: None } => "switch over to the best standby".into(),
            Change::Switchover { to: Some(to) } => format!("switch over to {to}"),
        },
        Action::Restore(Restore { kind: RestoreKind::Files, name, .. }) => {
            format!("restore file set {name}")
        }
        Action::Restore(Restore { name, .. }) => format!("restore image {name}"),
        Action::Command { .. } => "run a command".into(),
        Action::WaitPort { address, .. } => {
            format!("wait for {}", address.as_deref().unwrap_or("the read-write port"))
        }
        Action::WaitUrl { url, .. } => format!("wait for {}", crate::wait::origin(url)),
        Action::WaitQuery { .. } => "wait for a query".into(),
    }
}
