//! The location of a repository, and how to open it.

use sempre_backup::{
    Credentials, DirStore, Error, Remote, Repository, Result, RetryPolicy, S3, S3Config, Secret,
    Sftp, StaticKey, Store,
};
use sempre_file_backup::Files;
use sempre_model::{
    ClusterState, MemberId,
    backup::{BackupKey, Bucket, CredentialProvider, StoreAt},
};
use serde::{Deserialize, Serialize};
use std::{path::PathBuf, sync::Arc};

/// A repository's location and key. `sempre --json backup key` prints it, and `--repository-file` reads it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RepositoryLocation {
    /// The repository's name.
    pub name: String,
    /// The store.
    pub store: StoreAt,
    /// The backup key.
    pub key: BackupKey,
    /// The new key, while a key rotation is in progress.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_key: Option<BackupKey>,
    /// The endpoint of the member that serves the repository.
    #[serde(default, skip_serializing_if = "Option::is_none", rename = "reach")]
    pub endpoint: Option<PeerEndpoint>,
    /// The ID of the cluster that uses the repository. Writes are refused once another cluster has
    /// taken over.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster_id: Option<String>,
    /// The site epoch of that cluster. Writes are refused once the other site uses a later one.
    #[serde(default)]
    pub site_epoch: u64,
}

/// The response to a request for a repository's key, or for its rotation.
#[derive(Debug, Serialize, Deserialize)]
pub struct RepositoryKey {
    /// The repository with its current key.
    #[serde(flatten)]
    pub location: RepositoryLocation,
    /// What the operator must still do after a rotation.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
}

/// The endpoint of a member that serves a repository, and the caller's credentials for it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerEndpoint {
    /// The member's addresses.
    pub hosts: Vec<String>,
    /// The member's peer port.
    pub port: u16,
    /// The directory with the caller's certificate and key. Each host has its own.
    pub tls: PathBuf,
}

impl PeerEndpoint {
    /// The endpoint of the member that serves `at`, if a member does. The caller's certificate is
    /// in the directory `tls`.
    pub fn of(at: &StoreAt, record: &ClusterState, tls: PathBuf) -> Option<Self> {
        let StoreAt::Member(at) = at else { return None };
        let member = record.member(&at.member)?;
        let hosts = member.paths.iter().map(|path| path.host.clone()).collect();
        Some(Self { hosts, port: member.ports.peer, tls })
    }

    /// This endpoint of `at` for the member `me`. If that member serves `at` from behind NAT, the
    /// addresses on which it listens come first. The others stay, for a copy on another machine.
    pub fn used_by(self, at: &StoreAt, me: &MemberId, listen_addresses: &[String]) -> Self {
        match at {
            StoreAt::Member(on) if on.member == *me => {
                Self { hosts: [listen_addresses, &self.hosts].concat(), ..self }
            }
            _ => self,
        }
    }
}

impl RepositoryLocation {
    /// The repository's store.
    pub fn store(&self) -> Result<Arc<dyn Store>> {
        store(&self.store, self.endpoint.as_ref())
    }

    /// Opens the repository.
    pub async fn open(&self) -> Result<Repository> {
        self.open_in(self.store()?).await
    }

    /// Opens the repository for a process that does nothing else: the I/O of a directory store runs
    /// on the calling thread ([`DirStore::here`]).
    pub async fn open_inline(&self) -> Result<Repository> {
        match &self.store {
            StoreAt::Folder(path) => self.open_in(Arc::new(DirStore::new(path).here())).await,
            _ => self.open().await,
        }
    }

    async fn open_in(&self, store: Arc<dyn Store>) -> Result<Repository> {
        let key = Secret::from_text(&self.key.0)?;
        let opened = match (Repository::open(store.clone(), &key).await, &self.next_key) {
            (Err(sempre_backup::Error::WrongKey { .. }), Some(next)) => {
                Repository::open(store, &Secret::from_text(&next.0)?).await?
            }
            (opened, _) => opened?,
        };
        Ok(match &self.cluster_id {
            Some(id) => opened.written_by(id).in_site_epoch(self.site_epoch),
            None => opened,
        })
    }

    /// A repository that belongs to no running cluster.
    pub fn new(name: String, store: StoreAt, key: BackupKey) -> Self {
        Self { name, store, key, next_key: None, endpoint: None, cluster_id: None, site_epoch: 0 }
    }

    /// A repository of the cluster, for a caller whose certificate is in the directory `tls`.
    pub fn in_cluster(state: &ClusterState, name: &str, tls: PathBuf) -> Option<Self> {
        let known = state.backups.repository_or_copy(name)?;
        let (store, key) = (known.store.clone(), known.key.clone());
        let next_key = state.backups.next_keys.get(name).cloned();
        let endpoint = PeerEndpoint::of(&store, state, tls);
        let cluster_id = state.cluster.as_ref().map(|cluster| cluster.id.clone());
        let (name, site_epoch) = (name.to_owned(), state.sites.epoch);
        Some(Self { name, store, key, next_key, endpoint, cluster_id, site_epoch })
    }

    /// This location for the member `me`. See [`PeerEndpoint::used_by`].
    pub fn used_by(mut self, me: &MemberId, listen_addresses: &[String]) -> Self {
        self.endpoint = self.endpoint.map(|it| it.used_by(&self.store, me, listen_addresses));
        self
    }

    /// Whether the store has the repository of this key.
    pub async fn is_present(&self) -> Result<bool> {
        Ok(Secret::from_text(&self.key.0)?.is_key_of(&*self.store()?).await)
    }

    /// Whether the repository is in an S3 bucket.
    pub fn is_s3(&self) -> bool {
        matches!(self.store, StoreAt::S3(_))
    }

    /// The repository's file backups.
    pub fn files(&self) -> Result<Files> {
        let next_key = self.next_key.as_ref().map(|next| Secret::from_text(&next.0)).transpose()?;
        Ok(Files::new(self.store()?, Secret::from_text(&self.key.0)?).or_key(next_key))
    }
}

/// The default region of Amazon S3.
const REGION: &str = "us-east-1";

fn store(at: &StoreAt, endpoint: Option<&PeerEndpoint>) -> Result<Arc<dyn Store>> {
    Ok(match at {
        StoreAt::Folder(path) => Arc::new(DirStore::new(path)),
        StoreAt::S3(bucket) => Arc::new(s3(bucket)?),
        StoreAt::Member(_) => Arc::new(remote(at, endpoint)?),
        StoreAt::Sftp(at) => Arc::new(Sftp::new((**at).clone(), RetryPolicy::default())),
        StoreAt::Server(at) => Arc::new(Remote::on_server((**at).clone())),
    })
}

fn remote(at: &StoreAt, endpoint: Option<&PeerEndpoint>) -> Result<Remote> {
    let (StoreAt::Member(on), Some(endpoint)) = (at, endpoint) else {
        return Err(Error::Refused(format!(
            "cannot connect to {at}: its member or this host is not in the cluster. On the host \
             that has the directory, open it with `--dir` and the key"
        )));
    };
    let PeerEndpoint { hosts, port, tls } = endpoint.clone();
    Ok(Remote::new(on.member.clone(), hosts, port, tls, on.folder.clone(), Remote::RETRY_POLICY))
}

fn s3(at: &Bucket) -> Result<S3> {
    if let Some(service) = at.service {
        return S3::of_service(service, at, RetryPolicy::default());
    }
    let config = S3Config {
        endpoint: at.endpoint.clone(),
        region: at.region.clone().unwrap_or_else(|| REGION.to_owned()),
        bucket: at.bucket.clone(),
        prefix: at.prefix.clone(),
        credentials: match &at.provider {
            Some(CredentialProvider::Environment) => Credentials::environment(),
            Some(CredentialProvider::Profile(name)) => Credentials::profile(name),
            None => Credentials::Key(StaticKey {
                id: at.access_key_id.clone(),
                secret: at.secret_access_key.0.clone(),
                token: at.session_token.clone().map(|token| token.0),
            }),
        },
        ca_pem: at.ca_pem.clone(),
        allow_http: at.allow_http,
    };
    let store = S3::new(&config, RetryPolicy::default())?;
    Ok(if at.unconditional { store.without_conditions() } else { store })
}

/// The store for a new repository. A store in which two writers could both create the same object
/// is refused.
pub async fn new_store(at: &StoreAt, endpoint: Option<&PeerEndpoint>) -> Result<Arc<dyn Store>> {
    if let StoreAt::Member(_) = at {
        remote(at, endpoint)?.look().await?;
    }
    if let StoreAt::S3(bucket) = at {
        s3(&Bucket { unconditional: false, ..(**bucket).clone() })?.probe().await?;
    }
    if let StoreAt::Sftp(at) = at {
        Sftp::new((**at).clone(), RetryPolicy::default()).probe().await?;
    }
    store(at, endpoint)
}

/// Makes the checks that apply only before a repository or a copy is created. One that exists must
/// stay usable, above all in a recovery. Returns the warnings.
pub async fn expect_suitable(at: &StoreAt, is_copy: bool) -> Result<Vec<String>> {
    match at {
        StoreAt::S3(bucket) => Ok(Vec::from_iter(s3(bucket)?.lifecycle_warning(is_copy).await)),
        StoreAt::Sftp(at) if !is_copy => {
            Sftp::new((**at).clone(), RetryPolicy::default()).expect_atomic_rename().await?;
            Ok(Vec::new())
        }
        _ => Ok(Vec::new()),
    }
}
