//! Checks that the clusters, backups, targets and programs of a plan exist. It changes nothing.

use super::{child::options, clients, cluster::Site, resolved, restore, unusable};
use crate::{backup::location, connect::GlobalOptions, terminal::fail::Fail};
use sempre_engine::tools::Query;
use sempre_model::backup::TargetPoint;
use sempre_plan::{Action, Change, Failure, Plan, Restore, RestoreKind, Source, Step};
use std::{path::Path, process::Stdio, time::Duration};
use tokio::{process::Command, time::timeout};

/// The time for the trial login of a `wait-query` step.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(5);

/// What a check is for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// Both a run and a test.
    Check,
    /// A run from the step with the index `from`, which may already have filled its target.
    Run { from: usize, has_begun: bool },
    /// A test.
    Test,
}

/// The result of a check.
#[derive(Default)]
pub struct Findings {
    problems: Vec<String>,
    warnings: Vec<String>,
}

impl Findings {
    /// The warnings, or the error if there is a problem.
    pub fn into_warnings(self, file: &Path) -> Result<Vec<String>, Fail> {
        if self.problems.is_empty() {
            Ok(self.warnings)
        } else {
            Err(unusable(file, &self.problems))
        }
    }

    fn add(&mut self, index: usize, is_problem: bool, result: Result<(), Failure>) {
        let list = if is_problem { &mut self.problems } else { &mut self.warnings };
        list.extend(result.err().map(|Failure(why)| format!("step {}: {why}", index + 1)));
    }
}

pub async fn check(global: &GlobalOptions, plan: &Plan, purpose: Purpose) -> Findings {
    let (from, has_begun) = match purpose {
        Purpose::Run { from, has_begun } => (from, has_begun),
        _ => (0, false),
    };
    let (mut found, mut follows_command) = (Findings::default(), false);
    for (index, step) in plan.steps.iter().enumerate().skip(from) {
        // A host without a member has no default config file, and some steps need none.
        let is_absent = step.config == resolved(&global.config) && !step.config.exists();
        if !is_absent && let Err(fail) = options(&step.config).read_config() {
            found.add(index, true, Err(fail.into()));
            continue;
        }
        match &step.action {
            Action::Cluster { change, source } => {
                // A test from a repository file works without the cluster.
                let is_needed = purpose != Purpose::Test || source.repository_file.is_none();
                let checked = cluster(&step.config, change).await;
                let is_usable = checked.is_ok();
                found.add(index, is_needed, checked);
                if (is_usable || !is_needed) && !matches!(purpose, Purpose::Run { .. }) {
                    let backup = database_backup(&step.config, source).await;
                    let backup = backup.map_err(|why| format!("it cannot be tested: {}", why.0));
                    let is_problem = purpose == Purpose::Test || *source != Source::default();
                    found.add(index, is_problem, backup.map_err(Failure));
                }
            }
            Action::Restore(what) => {
                found.add(index, true, backup(&step.config, what).await);
                if !(has_begun && index == from) {
                    // An earlier command may prepare the target.
                    let is_problem = !follows_command && purpose != Purpose::Test;
                    found.add(index, is_problem, restore::check_target(what.kind, &what.target));
                }
            }
            Action::Command { .. } => follows_command = true,
            Action::WaitPort { address: None, .. } | Action::WaitQuery { .. } => {
                found.add(index, !is_absent || purpose != Purpose::Test, database_client(step));
                if !matches!(purpose, Purpose::Run { .. }) && database_client(step).is_ok() {
                    // An earlier step may create the user, or start the cluster.
                    found.add(index, false, login(step).await);
                }
            }
            Action::WaitPort { .. } | Action::WaitUrl { .. } => {}
        }
    }
    found
}

async fn cluster(config: &Path, change: &Change) -> Result<(), Failure> {
    let status = options(config).client()?.status().await.map_err(Fail::from)?;
    let (to, names): (Option<&str>, Vec<String>) = match change {
        Change::SiteFailover => return Site::of(config).await.map(drop),
        Change::SiteSwitchover { to } => {
            let site = Site::of(config).await?;
            (to.as_deref(), vec![site.name().into(), site.other_name().into()])
        }
        Change::Switchover { to: None } => return Ok(()),
        Change::Failover { to, .. } | Change::Switchover { to: Some(to) } => {
            let known = sempre_member::MemberDir::new(&options(config).read_config()?).members();
            if known.iter().any(|member| member.name == *to && !member.can_lead()) {
                return Err(Failure(format!("{to} is not eligible to become the primary")));
            }
            (Some(to.as_str()), status.members.iter().map(|m| m.name.to_string()).collect())
        }
    };
    match to.filter(|to| !names.iter().any(|name| name == to)) {
        Some(to) => {
            Err(Failure(format!("`{to}` is unknown; expected one of {}", names.join(", "))))
        }
        None => Ok(()),
    }
}

async fn database_backup(config: &Path, source: &Source) -> Result<(), Failure> {
    let repository = restore::place(config, source).await?.open().await?;
    let engine = location::engine(&repository)?;
    Ok(engine.check_recovery_target(&repository, &TargetPoint::Latest.into()).await.map(drop)?)
}

async fn backup(config: &Path, what: &Restore) -> Result<(), Failure> {
    let place = restore::place(config, &restore::source(config, what).await?).await?;
    let (name, wanted) = (&what.name, what.backup.as_deref().filter(|id| *id != "latest"));
    if what.kind == RestoreKind::Image {
        sempre_image_backup::select(&place.open().await?, name, wanted, None).await?;
        return Ok(());
    }
    let mut snapshots =
        sempre_backup_jobs::files::FileBackups::open(&place).await?.snapshots.readable;
    snapshots.retain(|s| s.set.as_ref() == Some(name) && s.id.starts_with(wanted.unwrap_or("")));
    let missing = |id: &str| format!("{} has no snapshot{id} of file set `{name}`", place.name);
    Err(Failure(match (snapshots.len(), wanted) {
        (0, None) => missing(""),
        (0, Some(id)) => missing(&format!(" `{id}`")),
        (2.., Some(id)) => format!("`{id}` matches several snapshots of file set `{name}`"),
        _ => return Ok(()),
    }))
}

fn database_client(step: &Step) -> Result<(), Failure> {
    let database = clients::Database::routed(&step.config)?;
    if matches!(step.action, Action::WaitQuery { .. }) {
        database.client_program(&step.config)?;
    }
    Ok(())
}

/// Logs in as a run of `wait-query` would. The copy in a test accepts any user, so it proves nothing.
async fn login(step: &Step) -> Result<(), Failure> {
    let Action::WaitQuery { database: name, user, .. } = &step.action else { return Ok(()) };
    let database = clients::Database::routed(&step.config)?;
    let mut client = Command::new(database.client_program(&step.config)?);
    database.set_environment(&mut client);
    let query = Query { text: "SELECT 1", database: name.as_deref(), user: user.as_deref() };
    database.set_query(&mut client, query)?;
    let why = match timeout(LOGIN_TIMEOUT, client.stdin(Stdio::null()).kill_on_drop(true).output())
        .await
    {
        Ok(Ok(output)) if output.status.success() => return Ok(()),
        Ok(output) => String::from_utf8_lossy(&output?.stderr).trim().to_owned(),
        Err(_) => format!("{} does not answer", database.address()),
    };
    Err(Failure(format!("a run could not log in now: {why}")))
}
