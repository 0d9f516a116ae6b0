//! The file sets, images, schedules and retention with which a replacement continues.

use crate::{RepositoryLocation, Result, expected::newest_of_sources, files::FileBackups};
use sempre_backup::Repository;
use sempre_model::{
    ClusterState, Command, MemberId, Policy,
    backup::{BackupChange, DiskImage, FileSet, FilesChange, ImageChange, SourceId},
    command::{Change, Rejected},
};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use std::collections::{BTreeMap, BTreeSet};

const PREFIX: &str = "machine/settings/";
/// The policy keys that begin with one of these belong to the backups.
const POLICY_PREFIXES: [&str; 4] = ["backup_", "drill_", "verify_", "schedule_"];

/// The settings of the backups to one repository.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Settings {
    files: BTreeMap<String, FileSet>,
    images: BTreeMap<String, DiskImage>,
    policy: Map<String, Value>,
    /// The names of the copies. Their keys and credentials are not stored.
    copies: BTreeSet<String>,
    /// The end of the newest backup of each source, Unix ms.
    #[serde(skip)]
    newest: BTreeMap<String, u64>,
}

fn keys(policy: &Policy) -> Map<String, Value> {
    match serde_json::to_value(policy) {
        Ok(Value::Object(all)) => all,
        _ => Map::new(),
    }
}

impl Settings {
    /// The current settings of a repository of the cluster.
    pub fn of(state: &ClusterState, repository: &str) -> Self {
        let backups = &state.backups;
        let files = backups.files.iter().filter(|(_, it)| it.set.repository == repository);
        let images = backups.images.iter().filter(|(_, it)| it.image.repository == repository);
        let copies = backups.copies.iter().filter(|(_, it)| it.from == repository);
        let mut policy = keys(&state.policy);
        policy.retain(|key, _| POLICY_PREFIXES.iter().any(|prefix| key.starts_with(prefix)));
        Self {
            files: files.map(|(name, it)| (name.clone(), it.set.clone())).collect(),
            images: images.map(|(name, it)| (name.clone(), it.image.clone())).collect(),
            copies: copies.map(|(name, _)| name.clone()).collect(),
            policy,
            newest: BTreeMap::new(),
        }
    }

    /// Whether there is no file set and no image.
    pub fn is_empty(&self) -> bool {
        self.files.is_empty() && self.images.is_empty()
    }

    /// The stored settings.
    pub async fn read(repository: &Repository) -> Result<Option<Self>> {
        Ok(repository.newest_version(PREFIX).await?)
    }

    /// The stored settings, with the times from which the schedules continue.
    pub async fn for_take_over(
        repository: &Repository,
        place: &RepositoryLocation,
    ) -> Result<Self> {
        let settings = Self::read(repository).await?.unwrap_or_default();
        let newest = async {
            newest_of_sources(repository, FileBackups::beside(repository.clone(), place).await?)
                .await
        };
        // Damaged backups must not prevent new ones, which are then due at once.
        Ok(Self { newest: newest.await.unwrap_or_default(), ..settings })
    }

    /// Stores the settings, unless the repository has them.
    pub async fn store(&self, repository: &Repository) -> Result<()> {
        let (stored, versions) = repository.version_for_update::<Self>(PREFIX).await?;
        if stored.map_or(!self.is_empty(), |stored| stored != *self) {
            repository.expect_owner().await?;
            repository.update_version(versions, self).await?;
        }
        Ok(())
    }

    /// The changes with which a cluster continues these backups in `repository`, and a warning for
    /// each that it cannot continue. Policy keys that the cluster has set stay as they are.
    pub fn continued_by(
        self,
        state: &ClusterState,
        repository: &str,
    ) -> (Vec<Change>, Vec<String>) {
        let (mut changes, mut warnings) = (Vec::new(), Vec::new());
        let stored = self.files.keys().cloned().map(SourceId::Files);
        let stored = Vec::from_iter(stored.chain(self.images.keys().cloned().map(SourceId::Image)));
        let only = state.members.keys().next().filter(|_| state.members.len() == 1);
        let successor = |old: MemberId| only.cloned().unwrap_or(old);
        let files = self.files.into_iter().map(|(name, it)| {
            let set = FileSet { repository: repository.into(), member: successor(it.member), ..it };
            BackupChange::Files { name, change: FilesChange::Add(set) }
        });
        let images = self.images.into_iter().map(|(name, it)| {
            let image =
                DiskImage { repository: repository.into(), member: successor(it.member), ..it };
            BackupChange::Image { name, change: ImageChange::Add(image) }
        });
        let (mut policy, defaults) = (keys(&state.policy), keys(&Policy::default()));
        for (key, value) in self.policy {
            if policy.get(&key) == defaults.get(&key) {
                policy.insert(key, value);
            } else if policy.get(&key) != Some(&value) && defaults.get(&key) != Some(&value) {
                warnings.push(format!(
                    "{key} was {value} on the earlier machine, and keeps this member's value; `sempre config set KEY=VALUE` changes it"
                ));
            }
        }
        let policy =
            serde_json::from_value(policy.into()).ok().filter(|it: &Policy| *it != state.policy);
        let policy = policy.map(|it| Change::SetPolicy { policy: it.into(), expect_version: None });
        let mut continued = state.clone();
        let mut add = |change: Change| {
            continued.check_feature_level(&change)?;
            continued.apply(&Command { at_unix_ms: 0, change: change.clone() })?;
            changes.push(change);
            Ok::<_, Rejected>(())
        };
        for change in files.chain(images).map(|it| Change::Backup(it.into())).chain(policy) {
            if let Err(why) = add(change) {
                warnings.push(format!("a setting of the earlier machine is not continued: {why}"));
            }
        }
        for (scope, newest_unix_ms) in self.newest {
            let id = SourceId::parse(&scope);
            let resume = Change::Backup(BackupChange::Resume { scope, newest_unix_ms }.into());
            if !stored.contains(&id) {
                warnings.push(format!(
                    "the repository has backups of {id}, but not its settings; they continue only if it is added again"
                ));
            } else if state.backups.source(&id).is_none() {
                // It is refused if the source was.
                let _ = add(resume);
            }
        }
        warnings.extend(self.copies.iter().filter(|it| !state.backups.copies.contains_key(*it)).map(|name| {
            format!("the copy {name} is not continued; run `sempre backup attach {name} --copy-of {repository}` with its own key")
        }));
        (changes, warnings)
    }
}
