//! A repository, and a primary whose transactions are numbered as in MariaDB.

use async_trait::async_trait;
use sempre_backup::{Backup, DirStore, Identity, Repository, Retention, Secret};
use sempre_backup_jobs::{BaseBackupTask, EngineData, Error, RepositoryLocation, Result};
use sempre_backup_log::{
    Archiver, BaseBackup, Commit, Configuration, Copied, Event, LogSource, Piece, Plan,
};
use sempre_model::{
    Engine, Lsn, MemberId,
    backup::{ArchiveView, BackupKey, RecoveryTarget, StoreAt},
};
use std::{collections::VecDeque, sync::Arc, time::Duration};

/// Small segments, so that transactions span them.
const SEGMENT_BYTES: u64 = 4096;

/// A primary. The state of a transaction lists the IDs of all up to it.
#[derive(Clone, Default)]
pub struct Primary {
    pub generation: u64,
    pub log: Vec<Commit>,
    /// The number of transactions that its log no longer has.
    pub purged: usize,
    events: VecDeque<Event>,
}

fn contains(outer: &str, inner: &str) -> bool {
    let ends = |state: &str| -> Vec<(u64, u64)> {
        let pairs = state.split(',').filter_map(|id| id.split_once('-'));
        pairs.map(|(generation, n)| (generation.parse().unwrap(), n.parse().unwrap())).collect()
    };
    ends(inner).iter().all(|(g, n)| ends(outer).iter().any(|(h, m)| g == h && n <= m))
}

fn body(commit: &Commit) -> Vec<u8> {
    let repeats = if commit.lsn.0.is_multiple_of(7) { 2500 } else { commit.lsn.0 * 13 % 100 };
    commit.id.repeat(repeats as usize).into_bytes()
}

impl Primary {
    pub fn new() -> Self {
        Self { generation: 1, ..Self::default() }
    }

    /// Commits transactions, a second apart and after every backup so far.
    pub fn commit(&mut self, count: usize) {
        for _ in 0..count {
            let (n, last) = (self.log.len() as u64 + 1, self.last());
            let id = format!("{}-{n}", self.generation);
            let own = format!("{}-", self.generation);
            let older = last.state.split(',').filter(|id| !id.is_empty() && !id.starts_with(&own));
            let state = older.chain([id.as_str()]).collect::<Vec<_>>().join(",");
            let unix_ms = last.unix_ms.max(sempre_backup_jobs::unix_ms() + 60_000) + 1000;
            self.log.push(Commit { id, state, lsn: Lsn(n), unix_ms });
        }
    }

    /// The next primary, which has the first `kept` transactions.
    pub fn fail_over(&self, kept: usize) -> Self {
        Self { generation: self.generation + 1, log: self.log[..kept].to_vec(), ..Self::default() }
    }

    pub fn last(&self) -> Commit {
        self.log.last().cloned().unwrap_or_default()
    }

    pub fn ids(&self, range: std::ops::Range<usize>) -> Vec<String> {
        self.log[range].iter().map(|commit| commit.id.clone()).collect()
    }

    /// Ends the stream in the middle of the next transaction.
    pub fn breaks_in_transaction(self) -> Broken {
        Broken(self, false)
    }
}

#[async_trait]
impl LogSource for Primary {
    async fn position(&mut self) -> Result<Commit> {
        Ok(self.last())
    }

    async fn has(&mut self, commit: &Commit) -> Result<bool> {
        Ok(contains(&self.last().state, &commit.state))
    }

    async fn follow(&mut self, after: &Commit) -> Result<bool> {
        let events = self.log[after.lsn.0 as usize..].iter();
        let events = events.flat_map(|c| [Event::Data(body(c).into()), Event::Commit(c.clone())]);
        self.events = events.chain([Event::Primary(self.last().lsn)]).collect();
        Ok(after.lsn.0 as usize >= self.purged)
    }

    async fn next(&mut self) -> Result<Event> {
        self.events.pop_front().ok_or_else(|| Error::Refused(ENDED.into()))
    }
}

pub struct Broken(Primary, bool);

#[async_trait]
impl LogSource for Broken {
    async fn position(&mut self) -> Result<Commit> {
        self.0.position().await
    }

    async fn has(&mut self, commit: &Commit) -> Result<bool> {
        self.0.has(commit).await
    }

    async fn follow(&mut self, after: &Commit) -> Result<bool> {
        self.0.follow(after).await
    }

    async fn next(&mut self) -> Result<Event> {
        match self.0.next().await {
            Err(_) if !std::mem::replace(&mut self.1, true) => {
                Ok(Event::Data(vec![7; 70_000].into()))
            }
            event => event,
        }
    }
}

/// A primary that is archived a second time after the first archiver has begun to follow it.
pub struct Overtaken<'a>(pub Primary, pub Option<(&'a Rig, Primary)>);

#[async_trait]
impl LogSource for Overtaken<'_> {
    async fn position(&mut self) -> Result<Commit> {
        self.0.position().await
    }

    async fn has(&mut self, commit: &Commit) -> Result<bool> {
        self.0.has(commit).await
    }

    async fn follow(&mut self, after: &Commit) -> Result<bool> {
        self.0.follow(after).await
    }

    async fn next(&mut self) -> Result<Event> {
        if let Some((rig, other)) = self.1.take() {
            rig.archive(&other).await;
        }
        self.0.next().await
    }
}

const ENDED: &str = "the primary has stopped";

pub struct Rig {
    pub dir: tempfile::TempDir,
    pub repository: Repository,
}

impl Rig {
    /// A repository with a first backup, and a primary that has one transaction.
    pub async fn start() -> (Self, Primary) {
        let dir = tempfile::tempdir().unwrap();
        let identity = Identity::new("id", "main", 7, 1).with_engine(Engine::Mariadb);
        let store = Arc::new(DirStore::new(dir.path()));
        let repository = Repository::create(store, &Secret::random(), identity).await.unwrap();
        let (rig, mut primary) = (Self { dir, repository }, Primary::new());
        primary.commit(1);
        rig.archive(&primary).await;
        rig.back_up(&primary.last()).await.unwrap();
        (rig, primary)
    }

    /// Archives all that a primary has. Returns the last report.
    pub async fn archive(&self, primary: &Primary) -> ArchiveView {
        self.try_archive(primary.generation, &mut primary.clone()).await.unwrap()
    }

    pub async fn try_archive(
        &self,
        generation: u64,
        source: &mut dyn LogSource,
    ) -> Result<ArchiveView> {
        let archiver = Archiver {
            repository: self.repository.clone(),
            cluster_id: "id".into(),
            generation,
            intact_since: None,
            flush_interval: Duration::ZERO,
            segment_bytes: SEGMENT_BYTES,
            uploads: 1,
        };
        let mut last = None;
        match archiver.run(source, &mut |view| last = Some(view)).await {
            Err(error) if error.to_string() == ENDED => Ok(last.unwrap()),
            Err(error) => Err(error),
        }
    }

    /// Publishes a backup without files, of a server that has the transactions up to `at`.
    pub async fn back_up(&self, at: &Commit) -> Result<Backup> {
        let store = StoreAt::Folder(self.dir.path().to_owned());
        let task = BaseBackupTask {
            server: EngineData::encode(&())?,
            location: RepositoryLocation::new("main".into(), store, BackupKey::default()),
            owner: "id/a".into(),
            full: false,
            threads: 1,
            verifies_first: false,
            max_bytes_per_s: None,
            refuse_wrong_pages: false,
            retention: Retention::default(),
            mass_deletion_confirmed: false,
            previous_count: None,
            settings: Default::default(),
            primary_saves_configuration: false,
        };
        let (member, configuration) = (MemberId::new("a").unwrap(), Ok(Configuration::default()));
        let begun =
            BaseBackup::begin(&task, &self.repository, member, configuration, Arc::default());
        let copied = Copied {
            notes: Vec::new(),
            state: at.state.clone(),
            contains,
            from_standby: true,
            version_num: 1,
            sorted_segments: 0,
            late_segments: 0,
            engine: serde_json::Value::Null,
            alarms: Vec::new(),
        };
        begun.await?.finish(Ok(copied)).await
    }

    /// The last transaction of the chosen backup, and the transactions that a restore applies.
    pub async fn restore(&self, moment: impl Into<RecoveryTarget>) -> Result<(u64, Vec<String>)> {
        let plan = Plan::to(&self.repository, &moment.into()).await?;
        let (mut replay, mut ids, mut read) = (plan.replay(), Vec::new(), Vec::new());
        while let Some(piece) = replay.next().await? {
            match piece {
                Piece::Data(bytes) => read.extend(bytes),
                Piece::Commit(commit) => {
                    assert!(
                        std::mem::take(&mut read) == body(&commit),
                        "the body of {}",
                        commit.id
                    );
                    ids.push(commit.id);
                }
            }
        }
        assert_eq!((ids.len() as u64, read.len()), (plan.transactions, 0));
        Ok((plan.label.start.lsn.0, ids))
    }

    pub async fn refusal(&self, moment: impl Into<RecoveryTarget>) -> String {
        self.restore(moment).await.unwrap_err().to_string()
    }
}
