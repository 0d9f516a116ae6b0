//! The job that copies a repository, applies the copy's retention, and lists what it can restore.

use crate::{
    LiveHistory, MassDeletion, OptionalEngine, Prune, Pruned, RepositoryLocation, Result,
    SourcePlan, database_verdicts,
    expected::{Expected, newest_of_database, newest_of_sources},
    files::{FileBackups, describe_missing},
    machine::{ForgottenBackups, Settings, SnapshotList, Writer},
    prune::backups_without_window,
    retention, retention_of_copy, verify,
};
use sempre_backup::{
    Backup, Error, Progress, Reason, Repository, Retention, Secret, Verdict,
    copy::{CopyOptions, Transfer},
};
use sempre_model::{
    Policy,
    backup::{
        DATABASE, SourceId,
        copies::{CopyContents, RepositoryJob, RepositoryReport, RepositoryWork},
    },
};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// The parameters of [`Task::Copy`](crate::Task::Copy).
#[derive(Serialize, Deserialize)]
pub struct CopyTask {
    /// The repository that is read.
    pub from: RepositoryLocation,
    /// The repository that is written.
    pub to: RepositoryLocation,
    /// The request.
    pub job: RepositoryJob,
    /// This member as the writer of the original.
    pub writer: Writer,
    /// The policy, for its retention.
    pub policy: Box<Policy>,
    /// The result of the previous run.
    pub previous: CopyContents,
    /// The backups that `from` must have.
    pub expected: Expected,
    /// The copy is one of several disks that are swapped.
    pub is_swapped: bool,
    /// The history to which the kept backups of the database must lead.
    pub live: LiveHistory,
}

struct Run<'a> {
    engine: OptionalEngine,
    task: &'a CopyTask,
    transfer: Arc<Transfer>,
    /// The backups that a repair leaves out.
    forgotten: ForgottenBackups,
}

fn keeps(plan: &[Verdict], id: &str) -> bool {
    plan.iter().any(|it| it.id == id && it.is_kept())
}

fn is_suspended(verdict: &Verdict) -> bool {
    verdict.reasons.contains(&Reason::Suspended)
}

pub(crate) async fn run(
    engine: OptionalEngine,
    task: &CopyTask,
    progress: Arc<Progress>,
) -> Result<RepositoryReport> {
    let is_repair = task.job.work == RepositoryWork::Repair;
    if task.is_swapped && !(if is_repair { &task.from } else { &task.to }).is_present().await? {
        return Ok(RepositoryReport { is_absent: true, ..RepositoryReport::default() });
    }
    let reads_target = is_repair || task.job.work == RepositoryWork::Recopy;
    let (source, store, key) =
        (task.from.open().await?, task.to.store()?, Secret::from_text(&task.to.key.0)?);
    if is_repair {
        source.restore_identity(store.clone(), &key).await?;
    }
    let target = match source.open_copy(store.clone(), &key).await {
        Err(Error::NoRepository { repository }) if !source.has_identity_in(&*store).await => {
            let advice = "mount its disk, or detach the copy and create it again";
            let error = Some(format!("{repository} no longer has the copy; {advice}"));
            return Ok(RepositoryReport {
                error,
                contents: Some(CopyContents::default()),
                ..RepositoryReport::default()
            });
        }
        Err(error)
            if !matches!(error, Error::Store { .. } | Error::Refused(_) | Error::Format { .. }) =>
        {
            source.restore_identity(store.clone(), &key).await?;
            source.open_copy(store, &key).await?
        }
        target => target?,
    };
    let options =
        CopyOptions { max_bytes_per_s: task.job.max_bytes_per_s, reads_target, is_repair };
    let transfer = Arc::new(Transfer::begin(source, target, options, progress.clone()).await?);
    let forgotten = match is_repair {
        true => ForgottenBackups::for_repair(&transfer.target, &transfer.source).await?,
        false => ForgottenBackups::default(),
    };
    let run = Run { engine, task, transfer, forgotten };
    // The first problem is often the cause of a later error.
    let contents =
        run.update().await.map_err(|error| match run.transfer.sent().problems.first() {
            Some(first) if *first != error.to_string() => {
                crate::Error::JobFailed(format!("{first}; {error}"))
            }
            _ => error,
        })?;
    let mut report = RepositoryReport::default();
    if reads_target {
        // The packs that were replaced are intact now, and a collection replaces damaged index files.
        let mut files = FileBackups::open(&task.to).await?;
        files.files.damaged = files.files.check(Arc::default()).await?.known.objects;
        files.collect(false, &mut Pruned::default()).await?;
        report = verify::scheduled(engine, &task.to, &Expected::default(), progress).await?;
    }
    let sent = run.transfer.sent();
    let error = sent.problems.first().map(|first| match sent.problems.len() {
        1 => first.clone(),
        count => format!("{first} (and {} more problems)", count - 1),
    });
    let error = error.or(report.error.take());
    Ok(RepositoryReport { objects: sent.objects, bytes: sent.bytes, error, contents, ..report })
}

impl Run<'_> {
    /// The target's retention. Nothing is sent that it would remove.
    fn rules(&self, source: &SourceId) -> Retention {
        match self.transfer.options.is_repair {
            true => retention(&self.task.policy, source, &self.task.to.name),
            false => retention_of_copy(&self.task.policy, &self.task.to.name),
        }
    }

    fn database_rules(&self) -> Retention {
        self.rules(&SourceId::Database(self.task.to.name.clone()))
    }

    /// Returns the contents of a copy.
    async fn update(&self) -> Result<Option<CopyContents>> {
        let (transfer, work, mut contents) =
            (&self.transfer, &self.task.job.work, self.task.previous.clone());
        let rules = serde_json::to_string(&self.database_rules())?;
        // A source that went back to a snapshot has an old listing, but the cluster knows more.
        let newest = self.task.expected.newest.values().map(|it| it.at_unix_ms).max();
        let with_rules = |[backups, log]: [String; 2]| [format!("{backups}{rules}{newest:?}"), log];
        let digests = with_rules(transfer.digests.clone());
        let has_new_backups = *work != RepositoryWork::Copy || digests[0] != contents.digests[0];
        if !has_new_backups && digests[1] == contents.digests[1] {
            return Ok(Some(contents));
        }
        if has_new_backups
            && !transfer.options.is_repair
            && let Err(error) = self.task.writer.expect_original(&transfer.source).await
        {
            // A source that went back in time has an old token too.
            let lost =
                self.task.expected.lost(self.engine, &transfer.source, &self.task.from).await;
            lost.iter().flatten().for_each(|it| self.report_lost(it));
            return Err(error);
        }
        if *work == RepositoryWork::Prune {
            self.prune(MassDeletion::Confirmed).await?;
        } else {
            // This comes first, because an operator may remove those backups during the copy.
            let mut lost = Ok(Vec::new());
            if has_new_backups && !transfer.options.is_repair {
                lost =
                    self.task.expected.lost(self.engine, &transfer.source, &self.task.from).await;
            }
            if has_new_backups {
                transfer.target.fill_reserve().await?;
            }
            // The failure of one kind does not hold up the others.
            let sent = match has_new_backups {
                true => Vec::from(<[_; 3]>::from(tokio::join!(
                    self.database(true),
                    self.images(),
                    self.files()
                ))),
                false => vec![self.database(false).await],
            };
            sent.into_iter().filter_map(Result::err).for_each(|error| transfer.problem(error));
            if transfer.options.is_repair {
                return Ok(None);
            }
            if has_new_backups {
                ForgottenBackups::copy(&transfer.source, &transfer.target).await?;
                for name in transfer.target.image_names().await? {
                    self.check_manifests(&transfer.target.image(&name)?).await?;
                }
                self.check_manifests(&transfer.target).await?;
            }
            if has_new_backups && transfer.sent().problems.is_empty() {
                transfer.target.renew_protection().await?;
            }
            lost?.iter().for_each(|it| self.report_lost(it));
            if has_new_backups && transfer.sent().problems.is_empty() {
                self.prune(MassDeletion::Refused).await?;
            }
        }
        let sources = async {
            if has_new_backups {
                let files = FileBackups::beside(transfer.target.clone(), &self.task.to).await?;
                files.snapshots.unreadable.iter().for_each(|id| self.report_unreadable(id));
                newest_of_sources(&transfer.target, files).await
            } else {
                Ok(contents.newest_unix_ms.clone())
            }
        };
        let (sources, database, digests) =
            tokio::join!(sources, self.newest_of_database(), transfer.final_digests());
        contents.newest_unix_ms = sources?;
        contents.newest_unix_ms.remove(DATABASE);
        contents.newest_unix_ms.extend(database?.map(|at| (DATABASE.into(), at)));
        let is_complete = transfer.sent().problems.is_empty() && *work != RepositoryWork::Prune;
        contents.digests = if is_complete { with_rules(digests?) } else { Default::default() };
        Ok(Some(contents))
    }

    async fn backups_of(&self, source: &Repository) -> Result<Vec<Backup>> {
        let all = source.backups().await?.into_iter();
        Ok(all.filter(|it| !self.forgotten.contains(&it.id)).collect())
    }

    async fn database(&self, has_new_backups: bool) -> Result<()> {
        let (transfer, rules) = (&*self.transfer, self.database_rules());
        let (source, target) = (&transfer.source, &transfer.target);
        let all = self.backups_of(source).await?;
        // The log also extends the backups that only the target still has.
        let any = match all.last() {
            Some(last) => Some(last.clone()),
            None => target.backups().await?.pop(),
        };
        let Some(Backup { wal_segment_bytes: size, .. }) = any else {
            transfer.shared_objects().await?;
            return transfer.backups(source, target, all).await.map_err(Into::into);
        };
        let (mut kept, mut first, mut old) = (all.clone(), 0, Vec::new());
        if !rules.keeps_all() {
            let plan = database_verdicts(self.engine, source, &rules, None).await?;
            kept.retain(|it| keeps(&plan, &it.id));
            old = backups_without_window(target, &rules, &plan);
        }
        if kept.len() < all.len() || !old.is_empty() {
            let stored = target.backups().await?;
            let plan = database_verdicts(self.engine, target, &rules, None).await?;
            old.extend(backups_without_window(target, &rules, &plan));
            // Until retention has run, the target's own window must stay without a gap.
            first = kept
                .iter()
                .chain(&stored)
                .filter(|it| !old.contains(&it.id))
                .map(|it| it.start.0 / size)
                .min()
                .unwrap_or(0);
        }
        let log = transfer.log(size, |number| {
            number >= first
                || kept.iter().any(|it| (it.start.0 / size..=it.stop.0 / size).contains(&number))
        });
        if !has_new_backups {
            return Ok(log.await?);
        }
        // The configuration is in the target before any backup is published.
        tokio::try_join!(log, transfer.stage(kept.clone()), transfer.shared_objects())?;
        let coverage = self.engine.coverage(target, &kept).await?;
        for lacking in
            kept.extract_if(.., |it| coverage.end_after(it) < it.stop).collect::<Vec<_>>()
        {
            if source.backups().await?.contains(&lacking) {
                transfer.problem(format!("the log that backup {} needs is missing", lacking.id));
            }
        }
        Ok(transfer.backups(source, target, kept).await?)
    }

    async fn images(&self) -> Result<()> {
        for name in self.transfer.source.image_names().await? {
            let (source, target) =
                (self.transfer.source.image(&name)?, self.transfer.target.image(&name)?);
            let id = SourceId::Image(name);
            let (mut all, rules) = (self.backups_of(&source).await?, self.rules(&id));
            if !rules.keeps_all() {
                let plan = SourcePlan::new(&id, source.clone(), &rules).await?.verdicts;
                all.retain(|it| keeps(&plan, &it.id));
            }
            self.transfer.backups(&source, &target, all).await?;
        }
        Ok(())
    }

    async fn files(&self) -> Result<()> {
        let transfer = &self.transfer;
        let (source, mut target) = (
            FileBackups::beside(transfer.source.clone(), &self.task.from).await?,
            self.task.to.files()?,
        );
        target.forgotten = transfer.target.file_set(Vec::new(), Vec::new()).forgotten().await?;
        let mut wanted = source.snapshots.readable.clone();
        if transfer.options.is_repair {
            let list = SnapshotList::for_repair(&transfer.target, &transfer.source).await?;
            wanted.retain(|it| !list.has_forgotten(&it.id));
        }
        let has_own =
            transfer.options.is_repair && Settings::read(&transfer.target).await?.is_some();
        if !has_own && let Some(settings) = Settings::read(&transfer.source).await? {
            settings.store(&transfer.target).await?;
        }
        for set in source.sets() {
            let id = SourceId::Files(set.to_owned());
            let rules = self.rules(&id);
            if !rules.keeps_all() {
                let plan = SourcePlan::new(&id, source.of_set(Some(set)), &rules).await?.verdicts;
                wanted.retain(|it| it.set.as_deref() != Some(set) || keeps(&plan, &it.id));
            }
        }
        for id in source
            .snapshots
            .unreadable
            .iter()
            .filter(|id| !transfer.has(&format!("files/snapshots/{id}")))
        {
            transfer.problem(format!("snapshot {id} is damaged"));
        }
        let has_list = !transfer.options.is_repair && !source.snapshots.readable.is_empty();
        source.files.copy_to(target, wanted, transfer.clone()).await?;
        if has_list {
            let copied = FileBackups::beside(transfer.target.clone(), &self.task.to).await?;
            let missing = SnapshotList::copy(&transfer.source, &copied).await?;
            if !missing.is_empty() {
                transfer.problem(format!("in the copy, {}", describe_missing(&missing)));
            }
        }
        Ok(transfer.flags(&source.of_set(None)).await?)
    }

    async fn prune(&self, how: MassDeletion) -> Result<()> {
        if self.database_rules().keeps_all() && how == MassDeletion::Refused {
            return Ok(());
        }
        let prune = Prune {
            engine: self.engine,
            repository: &self.transfer.target,
            location: &self.task.to,
            rules: &|source| self.rules(source),
            live: self.task.live,
        };
        let plan = match prune.plan().await {
            // The contents of the copy must still be listed.
            Err(error @ crate::Error::UnknownHistory(_)) => {
                self.transfer.problem(format!("nothing was removed: {error}"));
                return Ok(());
            }
            plan => plan?,
        };
        for source in plan.sources.iter().filter(|it| it.verdicts.iter().any(is_suspended)) {
            self.report_suspended(source).await?;
        }
        let report = plan.execute(how, async |_, _| {}).await?;
        if let Some(why) = report.objects.stopped {
            self.transfer.problem(format!("everything was copied, but unused data stay: {why}"));
        }
        for refusal in report.refusals {
            self.transfer.problem(format!(
                "everything was copied, but {refusal}; confirm that with `sempre backup prune \
                 --repository {}`",
                self.task.to.name
            ));
        }
        Ok(())
    }

    /// Reports an anomaly that suspends the copy's retention, unless the original warns of it.
    async fn report_suspended(&self, plan: &SourcePlan) -> Result<()> {
        let source = &self.transfer.source;
        let original = match &plan.source {
            SourceId::Database(_) => source.clone(),
            SourceId::Image(name) => source.image(name)?,
            SourceId::Files(set) => {
                FileBackups::beside(source.clone(), &self.task.from).await?.of_set(Some(set))
            }
        };
        let alarm = plan.verdicts.iter().find(|it| it.reasons.contains(&Reason::Alarm));
        if let (Some(Verdict { id, .. }), None) = (alarm, original.open_alarm().await?) {
            self.transfer.problem(format!(
                "everything was copied, but the anomaly of backup {id} suspends retention; run `sempre backup accept {id} --repository {}`",
                self.task.to.name
            ));
        }
        Ok(())
    }

    fn report_lost(&self, loss: &str) {
        let (from, to) = (&self.task.from.name, &self.task.to.name);
        self.transfer.problem(format!(
            "{from} has lost a backup: {loss}; \
             run `sempre backup copy --from {to} --to {from}`, or take a new backup"
        ));
    }

    fn report_unreadable(&self, id: &str) {
        let (from, to) = (&self.task.from.name, &self.task.to.name);
        self.transfer.problem(format!(
            "backup {id} cannot be read from {to}; run `sempre backup verify --repository {to}`, \
             then copy again; if {from} no longer has the backup, \
             run `sempre backup forget {id} --repository {to}`"
        ));
    }

    /// Repairs the target's manifests from their second copies, and reports the other damaged ones.
    async fn check_manifests(&self, target: &Repository) -> Result<()> {
        if target.catalog().await?.damaged_ids().next().is_some() {
            if let Err(error) = target.repair_descriptions().await {
                self.transfer.problem(format!("could not repair a manifest: {error}"));
            }
            target.catalog().await?.damaged_ids().for_each(|id| self.report_unreadable(id));
        }
        Ok(())
    }

    async fn newest_of_database(&self) -> Result<Option<u64>> {
        let (unix_ms, has_gap) = newest_of_database(self.engine, &self.transfer.target).await?;
        if has_gap {
            self.transfer.problem("the log after the newest base backup has a gap; take a new one");
        }
        Ok(unix_ms)
    }
}
