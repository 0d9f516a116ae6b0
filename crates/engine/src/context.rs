//! The context of a running job, and the steps that all engines share.

pub(crate) mod last_copy;
mod pause;
mod repair;
mod stop;

pub use pause::{Drained, Pause};

use crate::{AgentSnapshot, GUARD_TIMEOUT, Host, Instance, Job, Outcome};
use anyhow::{Context, Result, bail};
use sempre_api::codes;
use sempre_decide::member::{DataDir, Step};
use sempre_guard::{Lease, StartRequest, StopMode};
use sempre_member::Applied;
use sempre_model::{
    ClusterState, Generation, MemberId, SyncSet, command::Change, rollback::LogSample,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    sync::Arc,
    time::Duration,
};
use tokio::sync::watch;

/// Routers usually acknowledge a demotion within this time. Those of members see it in the cluster
/// state, and standalone routers have a request pending for the next routing table.
pub const DRAIN_USUAL_ACK_TIME: Duration = Duration::from_millis(60);
/// A router that has acknowledged begins no transaction, and moves each session away when its
/// transaction ends. What it sent earlier has started after this time. If nothing ran for this
/// long, the remaining clients are idle or not routed, and can be disconnected.
pub const DRAIN_QUIET_FOR: Duration = Duration::from_millis(20);

/// Replaces [`DRAIN_QUIET_FOR`] after late acknowledgements, because a starved machine also starts
/// its statements late. InnoDB refreshes its list of transactions within this time.
const DRAIN_SLOW_QUIET_FOR: Duration = Duration::from_millis(150);
/// The additional time that the routers of another site get to acknowledge a demotion.
const DRAIN_SITE_ACK_TIME: Duration = Duration::from_millis(500);

/// Receives the progress of a long job, as a text for `sempre status`.
pub type Progress = Arc<dyn Fn(String) + Send + Sync>;

/// Proposes a change of the cluster state, and does not wait for the result.
pub type Propose = Arc<dyn Fn(Change) + Send + Sync>;

/// The control loop's state at the start of a job.
pub struct JobInputs {
    /// The cluster state.
    pub record: Arc<ClusterState>,
    /// What the server was last configured to do.
    pub applied: Applied,
    /// The lease, if this member holds it.
    pub lease: Option<Lease>,
    /// Each member's addresses, the preferred one first.
    pub hosts: BTreeMap<MemberId, Vec<String>>,
    /// The number of the latest change of the settings.
    pub settings_change: u64,
    /// Receives the progress.
    pub progress: Progress,
    /// The repositories that have another history than the database.
    pub forked_repositories: BTreeSet<String>,
    /// The sample that the log of the stopped server must match.
    pub log_sample: Option<LogSample>,
    /// Tells whether all routers have acknowledged the demotion in this version of the cluster state.
    pub drain_acks: Arc<dyn Fn(u64) -> bool + Send + Sync>,
    /// Takes the proposals that cannot wait for the end of the job.
    pub propose: Propose,
    /// The control loop's later states.
    pub snapshot: watch::Receiver<Arc<AgentSnapshot>>,
}

/// Everything that one job works with.
pub struct JobContext {
    /// The cluster state at the start of the job.
    pub record: Arc<ClusterState>,
    /// What the server is configured to do. The job updates it.
    pub applied: Applied,
    /// Each member's addresses, the preferred one first.
    pub hosts: BTreeMap<MemberId, Vec<String>>,
    /// The number of the latest change of the settings.
    pub settings_change: u64,
    /// Receives the progress.
    pub progress: Progress,
    forked_repositories: BTreeSet<String>,
    lease: Option<Lease>,
    drain_acks: Arc<dyn Fn(u64) -> bool + Send + Sync>,
    propose: Propose,
    snapshot: watch::Receiver<Arc<AgentSnapshot>>,
    host: Arc<Host>,
    instance: Arc<dyn Instance>,
}

/// The command that starts a database server.
pub struct Program {
    /// The binary.
    pub program: PathBuf,
    /// Its arguments.
    pub args: Vec<String>,
    /// Its environment.
    pub env: Vec<(String, String)>,
    /// The signal that stops the server, if it does not use PostgreSQL's signals.
    pub stop_signal: Option<i32>,
}

/// Executes a job. The engine gets every job except those that are the same for all engines.
pub async fn execute(
    host: Arc<Host>,
    instance: Option<Arc<dyn Instance>>,
    job: &Job,
    inputs: JobInputs,
) -> Result<Outcome> {
    if let Job::Step(Step::Fence { below }) = job {
        let fenced = host.guard.fence(*below, GUARD_TIMEOUT).await;
        host.replace_silent_guard(fenced).await?;
        return Ok(Outcome::default());
    }
    let instance = instance.ok_or_else(|| anyhow::anyhow!(crate::NO_DATABASE))?;
    match job {
        Job::Step(Step::ReadLogEnd) => {
            // If the files are damaged, the start fails and gives the better explanation.
            let log_end = instance.common_log_end(inputs.log_sample).await.inspect_err(|error| {
                tracing::warn!(error = format!("{error:#}"), "the end of the log is unknown");
            });
            let data = Some(instance.inspect().await);
            Ok(Outcome { log_end: log_end.ok(), data, ..Outcome::default() })
        }
        Job::Inspect => Ok(Outcome { data: Some(instance.inspect().await), ..Outcome::default() }),
        _ => {
            let context = JobContext {
                record: inputs.record,
                applied: inputs.applied,
                hosts: inputs.hosts,
                settings_change: inputs.settings_change,
                progress: inputs.progress,
                forked_repositories: inputs.forked_repositories,
                lease: inputs.lease,
                drain_acks: inputs.drain_acks,
                propose: inputs.propose,
                snapshot: inputs.snapshot,
                host: host.clone(),
                instance: instance.clone(),
            };
            if matches!(job, Job::Step(Step::Rejoin { .. })) && !context.host.is_running() {
                // The directory may have been replaced since its last inspection.
                context.refuse_foreign().await?;
            }
            let request = context.record.reinits.get(&host.config.name).copied();
            let mut outcome = match instance.clone().execute(job, context).await {
                Ok(outcome) => outcome,
                Err(error) => {
                    last_copy::withdraw_request(&host, &*instance, request, error).await?
                }
            };
            // The event comes first, so that a command which waits for the job finds it.
            outcome.propose.splice(..0, host.forced_stop_event());
            Ok(outcome)
        }
    }
}

impl JobContext {
    /// The outcome of a job that reports only its configuration.
    pub fn done(&self) -> Outcome {
        Outcome { applied: Some(self.applied.clone()), ..Outcome::default() }
    }

    /// Stores what the server now does, for an agent that restarts.
    pub fn save(&mut self, next: Applied) -> Result<Outcome> {
        self.host.dir.set_applied(&next)?;
        self.applied = next;
        Ok(self.done())
    }

    /// Like [`Self::save`], for a change of the present state.
    pub fn update(&mut self, change: impl FnOnce(&mut Applied)) -> Result<Outcome> {
        let mut next = self.applied.clone();
        change(&mut next);
        self.save(next)
    }

    /// Discards the position sampled for the last sync set, durably.
    pub fn forget_sync_since(&mut self) -> Result<()> {
        self.applied.sync_since = None;
        Ok(self.host.dir.set_applied(&self.applied)?)
    }

    /// The configuration of a new primary: no client is accepted, and no position is sampled.
    pub fn as_primary(&self, generation: Generation, sync: SyncSet) -> Applied {
        Applied {
            upstream: None,
            sync,
            admitted: false,
            generation,
            recovered: None,
            promoted: false,
            sync_since: None,
            ..self.applied.clone()
        }
    }

    /// The lease, which must be of this generation.
    pub fn lease_for(&self, generation: Generation) -> Result<Lease> {
        self.lease
            .filter(|l| l.generation == generation)
            .context("this member no longer holds the lease")
    }

    /// Whether all routers have acknowledged the demotion, and so begin no further transaction.
    pub fn routers_acknowledged(&self) -> bool {
        (self.drain_acks)(self.record.version)
    }

    /// How much later than usual a router may learn of the demotion, because it is far away.
    pub fn distant_ack_time(&self) -> Duration {
        self.record.pair().map_or(Duration::ZERO, |_| DRAIN_SITE_ACK_TIME)
    }

    /// The time after which the routers' last statements have started, if the acknowledgements took
    /// `ack_time`.
    pub fn quiet_time(&self, ack_time: Duration) -> Duration {
        let is_late = ack_time > DRAIN_USUAL_ACK_TIME + self.distant_ack_time();
        match is_late && self.record.postponable.is_some() {
            true => DRAIN_SLOW_QUIET_FOR,
            false => DRAIN_QUIET_FOR,
        }
    }

    /// Has the guard start a server on the data directory.
    pub async fn start_program(&self, server: Program, lease: Option<Lease>) -> Result<()> {
        self.host.refuse_taken_port()?;
        self.host.replace_outdated_guard().await?;
        let request = StartRequest {
            program: server.program,
            args: server.args,
            env: server.env.into_iter().collect(),
            cwd: (!self.record.capabilities().enters_data_dir).then(|| self.host.dir.data()),
            log_file: self.instance.log_file().to_owned(),
            data_dir: self.host.dir.data(),
            lease,
            stop_signal: server.stop_signal,
        };
        self.host.guard.start(request, GUARD_TIMEOUT).await?;
        Ok(())
    }

    /// Has the server read its configuration again.
    pub async fn reload(&self) -> Result<()> {
        self.host.guard.reload(GUARD_TIMEOUT).await?;
        Ok(())
    }

    /// Drains and stops the server for a requested restart. The rule table starts it again.
    pub async fn restart(&mut self) -> Result<Outcome> {
        if !self.drain_for_restart().await {
            return Ok(self.postponed());
        }
        self.stop_for_restart().await
    }

    /// The outcome of a restart that has left the server running.
    pub fn postponed(&self) -> Outcome {
        Outcome { is_postponed: true, ..self.done() }
    }

    /// The part of [`Self::restart`] that follows the drain.
    pub async fn stop_for_restart(&mut self) -> Result<Outcome> {
        self.update(|applied| applied.admitted = false)?;
        self.stop(StopMode::Fast).await?;
        let data = Some(self.instance.inspect().await);
        let propose = vec![Change::RestartDone(self.host.config.name.clone())];
        Ok(Outcome { data, propose, ..self.done() })
    }

    /// Fails if the data directory does not belong to this cluster. A clone may replace only
    /// damaged data.
    pub async fn refuse_foreign(&self) -> Result<()> {
        match self.instance.inspect().await {
            (DataDir::Unusable(why), ..) if why.code != Some(codes::DATABASE_DOES_NOT_START) => {
                bail!(why)
            }
            _ => Ok(()),
        }
    }
}
