//! Tells a machine from its clones.
//!
//! Before each backup, a member stores a new random token in its directory and in the repository. A
//! clone has the same directory, so only one of the two can have the repository's token. The
//! repository also has the machine's identity, so that the original is the one that continues.

use crate::{Error, RepositoryLocation, Result};
use sempre_backup::{Repository, Secret};
use sempre_fs_util::{if_found, write_durably};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, File},
    path::{Path, PathBuf},
};

const PREFIX: &str = "machine/writers/";

/// What distinguishes a machine from a copy of its disks, as far as every user can read it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Identity {
    machine_id: String,
    /// The addresses of the network cards.
    addresses: BTreeSet<String>,
}

impl Identity {
    fn read() -> Self {
        let text = |path: PathBuf| fs::read_to_string(path).unwrap_or_default().trim().to_owned();
        let cards =
            fs::read_dir("/sys/class/net").into_iter().flatten().flatten().map(|it| it.path());
        // An address of any other type changes by itself.
        let fixed = cards
            .filter(|it| it.join("device").exists() && text(it.join("addr_assign_type")) == "0");
        Self {
            machine_id: text("/etc/machine-id".into()),
            addresses: fixed.map(|it| text(it.join("address"))).collect(),
        }
    }

    /// One card may be replaced, and a container may have neither an ID nor a card.
    fn contradicts(&self, other: &Self) -> bool {
        let (a, b) = (&self.machine_id, &other.machine_id);
        let has_other_cards = self.addresses.is_disjoint(&other.addresses);
        !a.is_empty() && !b.is_empty() && a != b
            || !self.addresses.is_empty() && !other.addresses.is_empty() && has_other_cards
    }
}

#[derive(Serialize, Deserialize)]
struct Entry {
    token: String,
    identity: Identity,
}

/// The last writer of each member's name.
type Entries = BTreeMap<String, Entry>;

/// A member as the writer of one repository.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Writer {
    /// The cluster's ID and the member's number, which a replacement does not share.
    id: String,
    /// The member's file of the tokens for this repository.
    file: PathBuf,
    /// The repository's name.
    repository: String,
}

impl Writer {
    /// The member with this directory and number, in the cluster of `location`.
    pub fn new(location: &RepositoryLocation, member_dir: &Path, node: u64) -> Self {
        let (cluster, name) = (location.cluster_id.as_deref().unwrap_or_default(), &location.name);
        Self {
            id: format!("{cluster}/{node}"),
            file: member_dir.join(format!("writer-{name}.token")),
            repository: name.clone(),
        }
    }

    /// Fails if another machine writes as this member.
    pub async fn expect_original(&self, repository: &Repository) -> Result<()> {
        let _lock = if self.file.exists() { Some(self.lock().await?) } else { None };
        self.check(&repository.newest_version(PREFIX).await?.unwrap_or_default())
    }

    /// The same, unless the repository cannot be opened. Its copies must remain usable then.
    pub async fn expect_original_at(&self, location: &RepositoryLocation) -> Result<()> {
        let Ok(repository) = location.open().await else { return Ok(()) };
        self.expect_original(&repository).await
    }

    /// Fails like [`Self::expect_original`], and otherwise stores the next token.
    pub(crate) async fn begin(&self, repository: &Repository) -> Result<()> {
        self.advance(repository, false).await
    }

    /// Makes this machine the one that continues.
    pub async fn take_over(&self, repository: &Repository) -> Result<()> {
        self.advance(repository, true).await
    }

    /// The backups of a file set and of an image can begin at the same time.
    async fn lock(&self) -> Result<File> {
        let path = self.file.with_extension("lock");
        let locked = tokio::task::spawn_blocking(move || {
            let file = File::create(path)?;
            file.lock().map(|()| file)
        });
        locked
            .await
            .unwrap_or_else(|error| Err(error.into()))
            .map_err(Error::io("lock", &self.file))
    }

    fn check(&self, entries: &Entries) -> Result<()> {
        let Some(entry) = entries.get(&self.id) else { return Ok(()) };
        let own =
            if_found(fs::read_to_string(&self.file)).map_err(Error::io("read", &self.file))?;
        let why = if entry.identity.contradicts(&Identity::read()) {
            "this machine has another machine ID or other network cards than the one that made the backups"
        } else if own.is_none_or(|own| own.lines().all(|token| token != entry.token)) {
            "another machine with a copy of this member's directory has made a backup, or this machine went back to an earlier state"
        } else {
            return Ok(());
        };
        let name = &self.repository;
        Err(Error::Refused(format!(
            "{why}. On a clone, run `sempre backup detach {name}`, and create another repository. \
             On the machine that is to continue, run `sempre backup attach {name} --take-over`"
        )))
    }

    async fn advance(&self, repository: &Repository, is_forced: bool) -> Result<()> {
        let _lock = self.lock().await?;
        repository.expect_owner().await?;
        loop {
            let (entries, versions) = repository.version_for_update::<Entries>(PREFIX).await?;
            let mut entries = entries.unwrap_or_default();
            if !is_forced {
                self.check(&entries)?;
            }
            let token = Secret::random().fingerprint();
            // After a crash, the repository has either token.
            let stored = entries.get(&self.id).map_or("", |it| &it.token);
            let both = format!("{stored}\n{token}\n");
            write_durably(&self.file, both.as_bytes(), 0o600)
                .map_err(Error::io("write", &self.file))?;
            entries.insert(self.id.clone(), Entry { token, identity: Identity::read() });
            match repository.update_version(versions, &entries).await {
                Err(sempre_backup::Error::Exists { .. }) => {}
                stored => return Ok(stored?),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn machine_differs_by_its_id_or_by_all_of_its_cards() {
        let identity = |id: &str, cards: &[&str]| Identity {
            machine_id: id.into(),
            addresses: cards.iter().map(|it| (*it).into()).collect(),
        };
        let original = identity("1", &["a", "b"]);
        for (other, differs) in [
            (identity("1", &["b", "c"]), false),
            (identity("", &[]), false),
            (identity("1", &["c"]), true),
            (identity("2", &["a", "b"]), true),
        ] {
            assert_eq!(original.contradicts(&other), differs, "{other:?}");
        }
    }
}
