//! Adds a repository to the cluster, and replaces its credentials.

use super::{Answer, BackupRequestHandler, open, respond};
use crate::{backups::machine, proposal};
use sempre_api::{ActionError, backup::responses::RepositoryChanged, codes};
use sempre_backup::{Identity, Repository, Secret};
use sempre_backup_jobs::{RepositoryLocation, expect_suitable, machine::Settings, new_store};
use sempre_member::clock;
use sempre_model::{
    ClusterState, MemberId,
    backup::{self as model, BackupChange, BackupKey, OnMember, StoreAt},
    cluster_state::Cluster,
    command::Change,
};

const SCHEDULES_CONTINUE: &str = "the schedules continue, and an overdue backup starts now. If the files are not back by then, \
     restore them with the --snapshot of the lost machine";

/// Whether two stores are at the same location. A directory may be named with or without its member.
fn is_same_place(a: &StoreAt, b: &StoreAt) -> bool {
    match (a, b) {
        (StoreAt::Member(on), StoreAt::Folder(folder))
        | (StoreAt::Folder(folder), StoreAt::Member(on)) => on.folder == *folder,
        _ => a.to_string() == b.to_string(),
    }
}

impl BackupRequestHandler {
    /// Creates a repository.
    pub(super) async fn init(
        &self,
        record: &ClusterState,
        name: String,
        at: StoreAt,
        members: Vec<MemberId>,
    ) -> Answer {
        let what = format!("repository {name} was not created");
        let (key, now) = (Secret::random(), clock::now_unix_ms());
        let location = RepositoryLocation::new(name, at, BackupKey(key.to_text()));
        let (cluster, system_identifier, change) =
            self.check_new(record, &what, &location, members, None).await?;
        let identity = Identity::new(&cluster.id, &cluster.name, system_identifier, now)
            .with_engine(record.engine());
        let made = async {
            let (at, endpoint) = self.access.store(record, location.store.clone());
            let store = new_store(&at, endpoint.as_ref()).await?;
            let warnings = expect_suitable(&at, false).await?;
            Repository::create(store, &key, identity).await.map(|_| warnings)
        };
        let warnings =
            made.await.map_err(|error| codes::REPOSITORY.error(what, error.to_string()))?;
        let version = self.propose(change).await?;
        let key_fingerprint = Some(key.fingerprint());
        respond(RepositoryChanged { repository: location.name, key_fingerprint, version, warnings })
    }

    /// Adds an existing repository of this database.
    pub(super) async fn attach(
        &self,
        record: &ClusterState,
        location: RepositoryLocation,
        members: Vec<MemberId>,
        take_over: bool,
    ) -> Answer {
        let what = format!("repository {} was not attached", location.name);
        let known = record.backups.repositories.get(&location.name);
        if let Some(known) = known.filter(|it| it.key == location.key) {
            let name = &location.name;
            if !is_same_place(&known.store, &location.store) {
                let next = format!(
                    "If it has moved, run `sempre backup detach {name}`, and attach it with --take-over."
                );
                let why = format!("it is attached in {}", known.store);
                return Err(codes::REFUSED.error(what, why).next(next));
            }
            if take_over {
                return self.take_back(record, &what, location.name).await;
            }
        }
        let (cluster, system_identifier, change) =
            self.check_new(record, &what, &location, members, None).await?;
        let failed =
            |error: sempre_backup::Error| codes::REPOSITORY.error(&what, error.to_string());
        let repository = self.open_for_writing(record, &what, location.clone()).await?;
        repository.expect_engine(record.engine()).map_err(failed)?;
        repository.expect_cluster(&cluster.name, system_identifier).map_err(failed)?;
        let owner = repository.owner().await.map_err(failed)?;
        let (store, endpoint) = self.access.store(record, location.store.clone());
        let reachable = RepositoryLocation { store, endpoint, ..location.clone() };
        let settings = match take_over {
            true => Settings::for_take_over(&repository, &reachable).await.map(Some),
            false => Settings::read(&repository).await,
        };
        let settings =
            settings.map_err(|error| codes::REPOSITORY.error(&what, error.to_string()))?;
        if owner != cluster.id {
            let (generation, highest) =
                (record.generation.0, repository.highest_generation().await.map_err(failed)?);
            let unused = sempre_backup_log::unused_generation(&repository).await;
            let unused =
                unused.map_err(|error| codes::REPOSITORY.error(&what, error.to_string()))?;
            let conflict = match unused {
                None => (generation < highest).then(|| format!(
                    "it has seen generation {highest}, and this cluster is at {generation}, so their timelines would be confused"
                )),
                Some(unused) => (record.first_generation().0 < unused).then(|| format!(
                    "it has seen generation {}, which this cluster may have used too, so their transactions would be confused",
                    unused - 1
                )),
            };
            if let Some(why) = conflict.filter(|_| record.engine().has_database()) {
                let next = "Create a new repository, or restore this one with `sempre init --from-backup --repository-file FILE`.";
                return Err(codes::REFUSED.error(what, why).next(next));
            }
            if !take_over {
                let why = format!(
                    "it belongs to the cluster with ID {owner}, which may still write to it"
                );
                return Err(codes::REFUSED
                    .error(what, why)
                    .next("If this cluster replaces that one, add --take-over."));
            }
            repository.take_over(&cluster.id, generation).await.map_err(failed)?;
        }
        repository.end_copying().await.map_err(failed)?;
        let (change, mut attached) = (Change::Backup(change.into()), record.clone());
        let command = sempre_model::Command { at_unix_ms: 0, change: change.clone() };
        attached.apply(&command).map_err(|why| codes::REFUSED.error(&what, why.to_string()))?;
        let (continued, mut warnings) = match settings {
            Some(settings) if take_over => settings.continued_by(&attached, &location.name),
            Some(settings) if !settings.is_empty() => {
                let text = format!(
                    "its file sets and images are not continued; for that, run `sempre backup attach {} --take-over`",
                    location.name
                );
                (Vec::new(), vec![text])
            }
            _ => Default::default(),
        };
        if !continued.is_empty() {
            warnings.push(SCHEDULES_CONTINUE.into());
        }
        let change = match continued.is_empty() {
            true => change,
            false => Change::Together([change].into_iter().chain(continued).collect()),
        };
        if take_over && owner == cluster.id {
            let own = RepositoryLocation { cluster_id: Some(owner), ..location.clone() };
            let writer = machine::writer(&self.host, &own);
            writer
                .take_over(&repository)
                .await
                .map_err(|error| codes::REPOSITORY.error(&what, error.to_string()))?;
        }
        let version = proposal::propose(&*self.consensus, &self.snapshot, change).await?.version;
        proposal::wait_until_visible(&self.snapshot, version, false).await;
        respond(RepositoryChanged {
            repository: location.name,
            key_fingerprint: None,
            version,
            warnings,
        })
    }

    /// Fails on a clone of the machine that writes to a repository, or to the original of a copy.
    pub(super) async fn expect_original(
        &self,
        state: &ClusterState,
        name: &str,
        what: &str,
    ) -> Result<(), ActionError> {
        let original = state.backups.copies.get(name).map_or(name, |it| &it.from);
        let Some(location) = self.access.location(state, original) else { return Ok(()) };
        let checked = machine::writer(&self.host, &location).expect_original_at(&location).await;
        checked.map_err(|error| codes::REFUSED.error(what, error.to_string()))
    }

    /// Makes this machine the writer of an attached repository, instead of its clone. If the cluster
    /// has no file set and no image there, it continues the stored ones.
    async fn take_back(&self, record: &ClusterState, what: &str, name: String) -> Answer {
        let location = self.location(record, &name)?;
        let repository = open(&location).await?;
        let failed =
            |error: sempre_backup_jobs::Error| codes::REPOSITORY.error(what, error.to_string());
        machine::writer(&self.host, &location).take_over(&repository).await.map_err(|error| {
            failed(error).next("Detach the repository, and attach it with --take-over.")
        })?;
        let (mut version, mut warnings) = (record.version, Vec::new());
        if Settings::of(record, &name).is_empty() {
            let stored = Settings::for_take_over(&repository, &location).await.map_err(failed)?;
            if !stored.is_empty() {
                let continued;
                (continued, warnings) = stored.continued_by(record, &name);
                if !continued.is_empty() {
                    let change = Change::Together(continued);
                    version =
                        proposal::propose(&*self.consensus, &self.snapshot, change).await?.version;
                    proposal::wait_until_visible(&self.snapshot, version, false).await;
                    warnings.push(SCHEDULES_CONTINUE.into());
                }
            }
        }
        respond(RepositoryChanged { repository: name, key_fingerprint: None, version, warnings })
    }

    /// Replaces the credentials of a repository, once they have opened it and written to it.
    pub(super) async fn replace_credentials(
        &self,
        record: &ClusterState,
        name: &str,
        store: StoreAt,
    ) -> Answer {
        let what = format!("the credentials of {name} were not replaced");
        let location = self.location(record, name)?;
        // A replaced server may have another name. The key and the owner identify the repository.
        let is_served =
            matches!((&location.store, &store), (StoreAt::Server(_), StoreAt::Server(_)));
        if matches!(store, StoreAt::Folder(_) | StoreAt::Member(_))
            || !is_served && location.store.to_string() != store.to_string()
        {
            return Err(codes::BAD_REQUEST
                .error(
                    what,
                    format!(
                        "it is in {}, and only the credentials of that store can be replaced",
                        location.store
                    ),
                )
                .next(
                    "If the repository has moved, detach it, and attach it at its new location with --take-over.",
                ));
        }
        self.open_for_writing(
            record,
            &what,
            RepositoryLocation { store: store.clone(), ..location },
        )
        .await?;
        // The change replaces the whole entry, including a key that was rotated meanwhile.
        let snapshot = self.snapshot.borrow().clone();
        let backups = &snapshot.record.backups;
        let known =
            backups.repository_or_copy(name).filter(|_| !backups.next_keys.contains_key(name));
        let known = known.ok_or_else(|| {
            codes::REFUSED
                .error(what, "its backup key is being replaced")
                .next("Finish the key rotation, then try again.")
        })?;
        let repository = model::Repository { store, ..known.clone() };
        let version = self
            .propose(put(name.into(), repository, backups.copies.get(name).map(|it| &*it.from)))
            .await?;
        respond(RepositoryChanged {
            repository: name.into(),
            key_fingerprint: None,
            version,
            warnings: Vec::new(),
        })
    }

    async fn open_for_writing(
        &self,
        record: &ClusterState,
        what: &str,
        location: RepositoryLocation,
    ) -> Result<Repository, ActionError> {
        let (store, endpoint) = self.access.store(record, location.store);
        let location = RepositoryLocation { store, endpoint, ..location };
        let repository = open(&location).await?;
        let is_copy = record.backups.copies.contains_key(&location.name);
        match new_store(&location.store, location.endpoint.as_ref()).await {
            Ok(_) => Ok(repository),
            // A copy needs no conditional writes.
            Err(sempre_backup::Error::Refused(_)) if is_copy => Ok(repository),
            Err(error) => Err(codes::REPOSITORY.error(what, error.to_string())),
        }
    }

    /// Checks that the cluster can add a repository, before anything is written to the store. Returns
    /// the cluster, its system identifier, and the change that adds it.
    pub(super) async fn check_new<'a>(
        &self,
        record: &'a ClusterState,
        what: &str,
        location: &RepositoryLocation,
        members: Vec<MemberId>,
        copy_of: Option<&str>,
    ) -> Result<(&'a Cluster, u64, BackupChange), ActionError> {
        let (name, at) = (location.name.clone(), &location.store);
        let identified = record.cluster.as_ref().and_then(|c| {
            Some((c, c.system_identifier.or((!c.engine.has_database()).then_some(0))?))
        });
        let Some((cluster, system_identifier)) = identified else {
            return Err(codes::NOT_INITIALISED
                .error(what, "the cluster has no database yet")
                .next("Wait until `sempre status` shows a primary, then try again."));
        };
        if record.backups.repository_or_copy(&name).is_some() {
            return Err(codes::REFUSED
                .error(what, "a repository with this name already exists")
                .next("Choose another name. `sempre backup list` shows the repositories."));
        }
        if let StoreAt::Folder(folder) | StoreAt::Member(OnMember { folder, .. }) = at
            && !folder.is_absolute()
        {
            let why = format!("{} is not an absolute path", folder.display());
            return Err(codes::BAD_REQUEST
                .error(what, why)
                .next("Give the directory as an absolute path."));
        }
        let serves = match at {
            StoreAt::Member(on) => Some(&on.member),
            _ => None,
        };
        let named = members.iter().chain(serves);
        if let Some(unknown) = named.into_iter().find(|m| record.member(m).is_none()) {
            return Err(codes::UNKNOWN_MEMBER.error(what, format!("there is no member {unknown}")));
        }
        if let Some((other, _)) = record.backups.repositories_and_copies().find(|(name, known)| {
            let [new, old] = [at, &known.store].map(|it| std::path::PathBuf::from(it.to_string()));
            // Disks that are swapped are copies of one repository in one directory.
            let is_swapped = *at == known.store
                && matches!(at, StoreAt::Folder(_) | StoreAt::Member(_))
                && record.backups.copies.get(*name).is_some_and(|it| Some(&*it.from) == copy_of);
            new == old && !is_swapped
                || (copy_of.is_some() || record.backups.copies.contains_key(*name))
                    && new.starts_with(old)
                    && !is_swapped
        }) {
            return Err(codes::REFUSED
                .error(what, format!("{at} is not empty: it is repository {other}"))
                .next("Use that repository, or choose another location."));
        }
        proposal::await_majority(&self.snapshot).await?;
        let repository = model::Repository {
            store: at.clone(),
            members: members.into_iter().collect(),
            key: location.key.clone(),
            made_unix_ms: clock::now_unix_ms(),
        };
        let change = put(name, repository, copy_of);
        let trial = Change::Backup(Box::new(change.clone()));
        let checked = record.check_feature_level(&trial).and_then(|()| {
            record.clone().apply(&sempre_model::Command { at_unix_ms: 0, change: trial }).map(drop)
        });
        checked.map_err(|rejected| codes::REFUSED.error(what, rejected.to_string()))?;
        Ok((cluster, system_identifier, change))
    }
}

/// The change that adds or updates a repository, or the copy of one.
fn put(name: String, repository: model::Repository, copy_of: Option<&str>) -> BackupChange {
    match copy_of {
        Some(from) => BackupChange::Copy {
            name,
            change: model::copies::CopyChange::Put(from.into(), repository),
        },
        None => BackupChange::PutRepository { name, repository },
    }
}
