//! Executes each kind of step, in production or in a test.

use super::{
    clients::{self, Database},
    cluster,
    copy::DatabaseCopy,
    resolved, restore,
    workspace::Workspace,
};
use sempre_engine::tools::Query;
use sempre_plan::{
    Action, Attempt, Executor, Failure, Outcome, Plan, Restore, Source, Step,
    process::{self, Group},
    wait,
};
use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};
use tokio::process::Command;

const NO_COPY: &str = "no earlier step has made a copy of the cluster";

/// The executor. Dropping it removes what a test has made, in the order of the fields.
pub struct Steps<'a> {
    plan: &'a Plan,
    /// The process groups of the commands of a test.
    groups: Vec<Group>,
    /// The copies of a test, by config file.
    copies: BTreeMap<PathBuf, DatabaseCopy>,
    /// The directory of a test. It is `None` in production.
    workspace: Option<Workspace>,
}

impl Executor for Steps<'_> {
    async fn execute(
        &mut self,
        step: &Step,
        attempt: &mut Attempt<'_>,
    ) -> Result<Outcome, Failure> {
        let Some(full) = self.workspace.as_ref().map(Workspace::runs_out_of_space) else {
            return self.step(step, attempt).await;
        };
        tokio::select! {
            biased;
            full = full => Err(full),
            done = self.step(step, attempt) => done,
        }
    }
}

impl<'a> Steps<'a> {
    pub fn new(plan: &'a Plan, workspace: Option<Workspace>) -> Self {
        Self { plan, groups: Vec::new(), copies: BTreeMap::new(), workspace }
    }

    fn is_test(&self) -> bool {
        self.workspace.is_some()
    }

    async fn step(&mut self, step: &Step, attempt: &mut Attempt<'_>) -> Result<Outcome, Failure> {
        let skipped = |why: &str| Ok(Outcome::Skipped(why.to_owned()));
        let config = &step.config;
        match &step.action {
            Action::Cluster { change, source } => match &self.workspace {
                None => cluster::change(change, config, attempt).await,
                Some(workspace) => {
                    let target = workspace.path(attempt.index);
                    let lag_ms = cluster::expected_loss_ms(change, config).await;
                    let mut made = self.make_copy(config, source, &target, attempt).await?;
                    if let (Outcome::Passed { detail, rpo_ms }, Some(_)) = (&mut made, lag_ms) {
                        detail.push_str("; the RPO is the lag of the standby site");
                        *rpo_ms = lag_ms;
                    }
                    Ok(made)
                }
            },
            Action::Restore(what) => {
                restore::restore(what, config, &self.target(attempt.index, what), attempt).await
            }
            Action::Command { run, .. } => self.command(run, config, attempt).await,
            Action::WaitPort { address, test_address } => {
                let address = match (self.is_test(), address, test_address) {
                    (true, _, Some(address)) | (false, Some(address), _) => address.clone(),
                    (true, Some(address), None)
                        if !clients::is_cluster_address(config, address) =>
                    {
                        return skipped("the step has no `test_address`");
                    }
                    _ => match self.database(config)? {
                        Some(database) => database.address(),
                        None => return skipped(NO_COPY),
                    },
                };
                wait::port(&address).await?;
                Ok(Outcome::passed(format!("{address} accepts connections")))
            }
            Action::WaitUrl { url, test_url, status } => {
                let url = if self.is_test() { test_url.as_ref() } else { Some(url) };
                let Some(url) = url else { return skipped("the step has no `test_url`") };
                let status = wait::url(url, *status).await?;
                Ok(Outcome::passed(format!("{} answers with status {status}", wait::origin(url))))
            }
            Action::WaitQuery { query, expect, database: name, user } => {
                let Some(database) = self.database(config)? else { return skipped(NO_COPY) };
                let mut client = Command::new(database.client_program(config)?);
                self.set_environment(&mut client, config, attempt.index)?;
                let asked = Query { text: query, database: name.as_deref(), user: user.as_deref() };
                database.set_query(&mut client, asked)?;
                wait::query(client, expect.as_deref()).await?;
                Ok(Outcome::passed(format!("{} returns the expected result", database.address())))
            }
        }
    }

    /// The cluster's read-write port, or its copy if a test has made one.
    fn database(&self, config: &Path) -> Result<Option<Database>, Failure> {
        match self.is_test() {
            true => Ok(self.copies.get(&resolved(config)).map(|copy| copy.database.clone())),
            false => Database::routed(config).map(Some),
        }
    }

    fn target(&self, index: usize, restore: &Restore) -> PathBuf {
        self.workspace.as_ref().map_or_else(|| restore.target.clone(), |dir| dir.path(index))
    }

    async fn make_copy(
        &mut self,
        config: &Path,
        source: &Source,
        target: &Path,
        attempt: &Attempt<'_>,
    ) -> Result<Outcome, Failure> {
        if self.copies.contains_key(&resolved(config)) {
            return Ok(Outcome::Skipped("an earlier step has made the copy of the cluster".into()));
        }
        let (copy, outcome) = DatabaseCopy::start(config, source, target, attempt).await?;
        self.copies.insert(resolved(config), copy);
        Ok(outcome)
    }

    fn set_environment(
        &self,
        command: &mut Command,
        config: &Path,
        index: usize,
    ) -> Result<(), Failure> {
        command.env("SEMPRE_PLAN", &self.plan.name);
        command.env("SEMPRE_PLAN_MODE", if self.is_test() { "test" } else { "run" });
        for (index, step) in self.plan.steps[..index].iter().enumerate() {
            if let Action::Restore(restore) = &step.action {
                command.env(restore.variable(), self.target(index, restore));
            }
        }
        // A command also runs on a host that has no member.
        let database = self.database(config).ok().flatten();
        if let Some(workspace) = &self.workspace {
            return clients::isolate(command, &workspace.home(index)?, database.as_ref());
        }
        command.env("SEMPRE_CONFIG", config);
        database.iter().for_each(|database| database.set_environment(command));
        Ok(())
    }

    async fn command(
        &mut self,
        line: &str,
        config: &Path,
        attempt: &Attempt<'_>,
    ) -> Result<Outcome, Failure> {
        let mut command = Command::new("sh");
        // With `-e`, a failed line fails the step even if more lines follow.
        command.args(["-e", "-c", "--", line]).current_dir(&self.plan.dir);
        self.set_environment(&mut command, config, attempt.index)?;
        let exited = process::run(command, false, attempt).await?;
        if !exited.status.success() {
            return Err(Failure(format!("the command ended with {}", exited.status)));
        }
        match self.is_test() {
            true => self.groups.push(exited.group),
            false => exited.group.release(),
        }
        Ok(Outcome::passed("the command succeeded"))
    }
}
