//! Starts and supervises this member's backup workers. On the Raft leader, it also schedules the
//! backups and drills that are due.

use super::{
    RepositoryAccess, configuration,
    drills::DrillDirectory,
    fence,
    jobs::JobKey,
    members::{backup_source, live_members},
};
use crate::{
    event::Event,
    state::{BackupView, history::RepositoryEnd},
};
use sempre_backup_jobs::{
    Job, JobResult, OptionalEngine, WorkerMessage,
    worker::{self, Report},
};
use sempre_consensus::Consensus;
use sempre_decide::{archive, drill, rollback::forked_repositories, sources};
use sempre_engine::{AgentSnapshot, Host, Instance};
use sempre_member::clock;
use sempre_model::{
    backup::{
        BackupChange, InPlaceChange, SourceId,
        copies::{CopyChange, RepositoryReport},
    },
    codes::OTHER_HISTORY,
    command::Change,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};
use tokio::{
    sync::{mpsc, watch},
    task::{JoinHandle, JoinSet},
    time::{Instant, MissedTickBehavior, interval},
};

/// The interval at which running jobs are compared with the desired ones.
const RECONCILE_INTERVAL: Duration = Duration::from_millis(250);
/// The delay before a failed job is restarted.
const RETRY_AFTER: Duration = Duration::from_secs(1);
/// The same for jobs that commits or a failover may wait for.
const URGENT_RETRY_AFTER: Duration = Duration::from_millis(250);
/// The same for the comparison with a repository, which reads a segment of the log.
const COMPARE_AGAIN_AFTER: Duration = Duration::from_secs(5);
/// An archiver reports every second. One that is silent for this long is considered to lag.
const ARCHIVER_SILENT: Duration = Duration::from_secs(3);
/// The capacity of the report queue.
const REPORTS_MAX: usize = 256;
/// The minimum time between two rounds of scheduled requests.
const SCHEDULE_PAUSE: Duration = Duration::from_secs(2);

/// Starts and supervises this member's backup workers.
pub struct BackupSupervisor {
    engine: OptionalEngine,
    pub(super) host: Arc<Host>,
    pub(super) server: Option<Arc<dyn Instance>>,
    consensus: Arc<dyn Consensus>,
    snapshot: watch::Receiver<Arc<AgentSnapshot>>,
    events: mpsc::Sender<Event>,
    pub(super) access: RepositoryAccess,
    running: BTreeMap<JobKey, Running>,
    /// The earliest time at which each job may be restarted.
    retry_at: BTreeMap<JobKey, Instant>,
    /// The time since which each repository's archiver has been failing.
    failing: BTreeMap<String, Instant>,
    pub(super) view: BackupView,
    /// A primary has accepted clients since this agent started.
    pub(super) has_seen_service: bool,
    /// When this member last requested a scheduled job.
    last_scheduled: Instant,
    /// The scratch directory of drills.
    drill_directory: DrillDirectory,
}

struct Running {
    /// The task's JSON text. The worker is replaced when the desired text differs.
    job: String,
    task: JoinHandle<()>,
    /// Whether commits wait for the worker, if it is an archiver.
    commits_wait: watch::Sender<bool>,
    /// When the worker last reported.
    reported: Instant,
}

impl Drop for Running {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl BackupSupervisor {
    /// `snapshot` is the control loop's snapshot. Status changes are sent to `events`.
    pub fn new(
        engine: OptionalEngine,
        host: Arc<Host>,
        server: Option<Arc<dyn Instance>>,
        consensus: Arc<dyn Consensus>,
        snapshot: watch::Receiver<Arc<AgentSnapshot>>,
        events: mpsc::Sender<Event>,
        access: RepositoryAccess,
    ) -> Self {
        let (running, retry_at, failing, view) = Default::default();
        let last_scheduled = Instant::now();
        let drill_directory = DrillDirectory::of(&host.dir.data());
        Self {
            engine,
            host,
            server,
            consensus,
            snapshot,
            events,
            access,
            running,
            retry_at,
            failing,
            view,
            last_scheduled,
            has_seen_service: false,
            drill_directory,
        }
    }

    /// Runs until the control loop ends.
    pub async fn run(mut self) {
        let (sender, mut reports) = mpsc::channel(REPORTS_MAX);
        let mut ticks = interval(RECONCILE_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut saver = JoinSet::new();
        if let (Some(engine), Some(server)) = (self.engine.0, &self.server) {
            saver.spawn(configuration::save_changes(
                engine,
                server.clone(),
                self.snapshot.clone(),
                self.access.clone(),
            ));
        }
        loop {
            let before = self.view.clone();
            tokio::select! {
                _ = ticks.tick() => {
                    self.reconcile(&sender).await;
                    self.schedule().await;
                }
                // A failover must not wait for the next tick.
                changed = fence::begins(&mut self.snapshot) => match changed {
                    Some(()) => self.reconcile(&sender).await,
                    None => return,
                },
                report = reports.recv() => match report {
                    Some((key, report)) => self.handle_report(key, report).await,
                    None => return,
                },
            }
            if before != self.view {
                let _ = self.events.send(Event::Backups(Box::new(self.view.clone()))).await;
            }
        }
    }

    /// Starts the desired jobs and stops all others.
    async fn reconcile(&mut self, sender: &mpsc::Sender<(JobKey, Report)>) {
        let snapshot = self.snapshot.borrow().clone();
        self.forget_ends(&snapshot);
        let mut desired = self.desired_tasks(&snapshot);
        for name in snapshot.with_view(forked_repositories) {
            // The archived log would be replayed on a backup of another history.
            let Some(order) = snapshot.record.backups.orders.get(&name) else { continue };
            let key = JobKey::Backup(SourceId::Database(name), order.version);
            if desired.remove(&key).is_some() {
                self.running.remove(&key);
                let why = sempre_backup_jobs::Error::OtherHistory("see `sempre status`".into());
                self.finish(key, Err(why.to_string())).await;
            }
        }
        // A drill is measured against the primary's position at its start, so a later position does
        // not restart it.
        let is_current = |key: &JobKey, running: &Running| match key {
            JobKey::Drill(SourceId::Database(_), _) | JobKey::Trial(_) => desired.contains_key(key),
            _ => desired.get(key).is_some_and(|(text, _)| *text == running.job),
        };
        self.running.retain(|key, running| is_current(key, running));
        let is_desired = |key: &JobKey| desired.contains_key(key);
        self.retry_at.retain(|key, _| is_desired(key));
        let has_job =
            |desired: fn(String) -> JobKey, name: &String| is_desired(&desired(name.clone()));
        self.failing.retain(|name, _| has_job(JobKey::Archive, name));
        // An archiver that restarts within this time stays in the sync set.
        let timeout = Duration::from_millis(snapshot.record.policy.sync_timeout_ms);
        let failing =
            |name: &String| self.failing.get(name).is_some_and(|since| since.elapsed() > timeout);
        self.view.archives.retain(|name, _| has_job(JobKey::Archive, name) && !failing(name));
        self.view
            .fenced
            .retain(|name, fenced| is_desired(&JobKey::Fence(name.clone(), fenced.generation.0)));
        let reporting = BTreeSet::from_iter(desired.keys().filter_map(JobKey::progress_key));
        self.view.backing_up.retain(|key, _| reporting.contains(key));
        self.view.errors.retain(|name, _| has_job(JobKey::Archive, name));
        let drills = self.running.keys().any(JobKey::is_drill);
        let mut may_drill = !drills && self.drill_directory.is_clear().await;
        for (key, (text, task)) in desired {
            if key.is_drill() && !self.running.contains_key(&key) {
                if !may_drill {
                    continue;
                }
                // Only one drill runs at a time.
                may_drill = false;
                self.drill_directory.mark_used();
            }
            let paused = self.retry_at.get(&key).is_some_and(|until| Instant::now() < *until);
            let fenced =
                matches!(&key, JobKey::Fence(name, _) if self.view.fenced.contains_key(name));
            if paused || fenced || self.running.contains_key(&key) {
                continue;
            }
            let (commits_wait, waits) = watch::channel(true);
            let job = Job {
                engine: snapshot.record.engine(),
                task: self.with_current_cluster(&key, task, &snapshot),
            };
            let task = worker::run(key.clone(), job, waits, sender.clone());
            let (task, reported) = (tokio::spawn(task), Instant::now());
            self.running.insert(key, Running { job: text, task, commits_wait, reported });
        }
        for (key, running) in &self.running {
            let JobKey::Archive(name) = key else { continue };
            let waits = snapshot.record.waits_for(name);
            running.commits_wait.send_if_modified(|was| std::mem::replace(was, waits) != waits);
            // An archiver that hangs in a write cannot report its own lag.
            let silent = running.reported.elapsed();
            if let Some(view) =
                self.view.archives.get_mut(name).filter(|_| silent > ARCHIVER_SILENT)
            {
                view.behind_ms = view.behind_ms.max(silent.as_secs() * 1000);
            }
        }
    }

    /// On the Raft leader, requests the backups, copies, verifications and drills that are due.
    async fn schedule(&mut self) {
        let snapshot = self.snapshot.borrow().clone();
        let leads =
            snapshot.record.members.get(&snapshot.me).map(|m| m.node) == snapshot.standing.leader;
        if !leads || Instant::now() < self.last_scheduled + SCHEDULE_PAUSE {
            return;
        }
        let now = clock::now_unix_ms();
        let mut due = BTreeSet::from_iter(sources::backups_due(&snapshot.record, now));
        for (name, view) in snapshot.heard.iter().flat_map(|(member, heard)| {
            let archives = heard.observation.archives.iter();
            archives.filter(|(name, _)| live_members(&snapshot, name).contains_key(member))
        }) {
            let is_needed = view.gap.is_some()
                || snapshot.record.lacks_backup_after_rollback(name)
                || drill::needs_backup(&snapshot.record, name);
            if is_needed && archive::is_due_after_gap(&snapshot.record, name, now) {
                due.insert(SourceId::Database(name.clone()));
            }
        }
        for source in due.iter().filter_map(|id| snapshot.record.backups.source(id)) {
            let member = source.member.or_else(|| backup_source(&snapshot, &source.repository));
            let Some(member) = member else { continue };
            self.last_scheduled = Instant::now();
            let request = source.id.request_backup(member, false);
            self.propose(request, "could not request a scheduled backup").await;
        }
        let live = Vec::from_iter(live_members(&snapshot, "").into_keys());
        for (name, _) in snapshot.record.backups.repositories_and_copies() {
            let Some(change) = sempre_decide::copies::due(&snapshot.record, name, &live, now)
            else {
                continue;
            };
            self.last_scheduled = Instant::now();
            self.propose(
                BackupChange::Copy { name: name.clone(), change },
                "could not request a scheduled copy or verification",
            )
            .await;
        }
        self.schedule_drills().await;
    }

    /// Requests the drills that are due.
    async fn schedule_drills(&mut self) {
        let snapshot = self.snapshot.borrow().clone();
        let state = &snapshot.record;
        let due = sources::drills_due(state, clock::now_unix_ms());
        for source in due.iter().filter_map(|id| state.backups.source(id)) {
            let live = live_members(&snapshot, &source.repository);
            if source.drill.is_some_and(|drill| live.contains_key(&drill.member)) {
                // The drill is not lost, however long it takes.
                continue;
            }
            let member = source.member.or_else(|| drill::driller(state, &source.repository, &live));
            let Some(member) = member else { continue };
            self.last_scheduled = Instant::now();
            let request = source.id.request_drill(member);
            self.propose(request, "could not request a scheduled drill").await;
        }
    }

    /// Proposes a change of the cluster state, and logs `failure` if that fails. A later round
    /// tries again.
    async fn propose(&self, change: BackupChange, failure: &str) {
        let change = Change::Backup(Box::new(change));
        if let Err(error) = self.consensus.propose(clock::stamp(change)).await {
            tracing::warn!(%error, "{failure}");
        }
    }

    async fn handle_report(&mut self, key: JobKey, report: Report) {
        match (key, report) {
            (JobKey::Archive(name), Report::Message(WorkerMessage::Archived(view))) => {
                if let Some(running) = self.running.get_mut(&JobKey::Archive(name.clone())) {
                    running.reported = Instant::now();
                }
                self.view.errors.remove(&name);
                self.failing.remove(&name);
                self.view.archives.insert(name, view);
            }
            (JobKey::End(name), Report::Message(WorkerMessage::Progress(_))) => {
                self.view.ends.entry(name).or_insert(RepositoryEnd::Reading);
            }
            (JobKey::End(name), Report::Message(WorkerMessage::Done(JobResult::End(end)))) => {
                self.running.remove(&JobKey::End(name.clone()));
                self.view.ends.insert(name, RepositoryEnd::Read(end));
            }
            (key, Report::Message(WorkerMessage::Progress(progress))) => {
                self.view.backing_up.extend(key.progress_key().map(|key| (key, progress)));
            }
            (
                JobKey::Fence(name, generation),
                Report::Message(WorkerMessage::Done(JobResult::Fenced(lsn))),
            ) => {
                self.running.remove(&JobKey::Fence(name.clone(), generation));
                let record = self.host.record();
                if let Some(fenced) = fence::fenced(&record, &name, generation, lsn) {
                    self.view.fenced.insert(name, fenced);
                }
            }
            (key, Report::Message(WorkerMessage::Done(result))) => {
                self.finish(key, Ok(result)).await
            }
            (key, Report::Message(WorkerMessage::Failed(why)) | Report::Exited(why)) => {
                if self.running.remove(&key).is_none() {
                    return;
                }
                let pause = match key {
                    JobKey::Archive(_) if why.code == Some(OTHER_HISTORY) => COMPARE_AGAIN_AFTER,
                    JobKey::End(_) => COMPARE_AGAIN_AFTER,
                    JobKey::Fence(..) | JobKey::Archive(_) => URGENT_RETRY_AFTER,
                    _ => RETRY_AFTER,
                };
                self.retry_at.insert(key.clone(), Instant::now() + pause);
                match &key {
                    JobKey::End(name) => {
                        tracing::info!(repository = %name, %why, "could not read the end of the log");
                        self.view.ends.insert(name.clone(), RepositoryEnd::Unknown);
                    }
                    JobKey::Fence(name, _) => {
                        tracing::warn!(repository = %name, %why, "could not fence the repository; retrying");
                    }
                    JobKey::Archive(name) => {
                        if self.view.errors.get(name) != Some(&why) {
                            tracing::warn!(repository = %name, %why, "the log is not being archived");
                        }
                        self.failing.entry(name.clone()).or_insert_with(Instant::now);
                        self.view.errors.insert(name.clone(), why);
                    }
                    _ => self.finish(key, Err(why.text)).await,
                }
            }
            _ => {}
        }
    }

    /// Records the outcome of a requested job. If that fails, the request remains and the job is
    /// repeated. A backup then does not copy again what the repository already has.
    async fn finish(&mut self, key: JobKey, outcome: Result<JobResult, String>) {
        if let (JobKey::Backup(source, _), Err(why)) = (&key, &outcome) {
            tracing::warn!(%source, %why, "the backup failed");
        }
        let Some(change) = outcome_change(key.clone(), outcome) else { return };
        if let Some(progress_key) = key.progress_key() {
            self.view.backing_up.remove(&progress_key);
        }
        self.propose(change, "could not record the outcome of a job; it will be repeated").await;
        self.running.remove(&key);
        self.retry_at.insert(key, Instant::now() + RETRY_AFTER);
    }
}

/// The change that records the outcome of a requested job.
fn outcome_change(key: JobKey, outcome: Result<JobResult, String>) -> Option<BackupChange> {
    Some(match (key, outcome) {
        (JobKey::Backup(source, version), Ok(JobResult::Backup(made))) => {
            source.end_backup(version, Ok(made), Vec::new())
        }
        (JobKey::Backup(source, version), Ok(JobResult::Image(made, notes))) => {
            source.end_backup(version, Ok(made), notes)
        }
        (JobKey::Backup(source, version), Err(why)) => {
            source.end_backup(version, Err(why), Vec::new())
        }
        (JobKey::Drill(source, _), Ok(JobResult::Drill(report))) => source.end_drill(Ok(report)),
        (JobKey::Drill(source, _), Err(why)) => source.end_drill(Err(why)),
        (JobKey::Repository(name, version), Ok(JobResult::Repository(report))) => {
            BackupChange::Copy { name, change: CopyChange::End(version, report) }
        }
        (JobKey::Repository(name, version), Err(why)) => {
            let report = RepositoryReport { error: Some(why), ..Default::default() };
            BackupChange::Copy { name, change: CopyChange::End(version, report) }
        }
        (JobKey::Trial(version), Ok(JobResult::Trial(omission))) => {
            BackupChange::InPlace(InPlaceChange::EndTrial { version, omission })
        }
        (JobKey::Trial(version), Err(why)) => {
            let why = format!("its data are unchanged, because a trial restore failed: {why}");
            BackupChange::InPlace(InPlaceChange::GiveUp { version: Some(version), why })
        }
        _ => return None,
    })
}
