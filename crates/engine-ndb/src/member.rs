//! The directories of a member's nodes, and the state that its tasks share.
//!
//! | path in the data directory | content |
//! |---|---|
//! | `cluster` | the ID of the cluster |
//! | `ndb/` | the files of the data node or the management node |
//! | `sql/` | the data directory of the SQL node |
//! | `restore/` | the backup that the first member has yet to load |
//! | `backup/` | the parts of a backup that is being stored |
//! | `salvage/` | the files before a reinitialization, if the member directory is on another volume |

use crate::{
    catalog::Catalog,
    management::{Management, write_certificates},
    probe::Probed,
    programs::Programs,
};
use anyhow::{Context, Result};
use sempre_api::codes;
use sempre_decide::member::DataDir;
use sempre_engine::{ClusterHandle, DataState, Host};
use sempre_guard::{GuardClient, SpawnBinary};
use sempre_member::{Config, MemberDir};
use sempre_model::{
    MemberId, Warning,
    command::{Change, Command},
    ndb::{DataNodeId, NdbReport, Place},
};
use sempre_mysql::{Data, Instance, Session};
use sempre_net::Authority;
use serde::{Serialize, de::DeserializeOwned};
use std::{
    collections::BTreeSet,
    fs,
    ops::Deref,
    path::{Path, PathBuf},
    sync::{Arc, OnceLock},
    time::Duration,
};
use tokio::sync::{Mutex, OnceCell, watch};

pub const RESTORE_DIR: &str = "restore";
pub const BACKUP_DIR: &str = "backup";
pub const SALVAGE_DIR: &str = "salvage";
const CLUSTER_FILE: &str = "cluster";
/// The timeout of a call to another member.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(60);

/// The nodes of this member. It dereferences to its [`Host`].
pub struct NdbMember {
    pub host: Arc<Host>,
    pub programs: Programs,
    pub sql: Instance,
    pub cluster: OnceLock<ClusterHandle>,
    /// The supervisor's part of the report.
    pub node: watch::Sender<Option<NdbReport>>,
    pub probed: watch::Sender<Probed>,
    /// Held while the node is started or stopped. The value is true once the member stops.
    pub node_control: Mutex<bool>,
    /// The parameters that were set in the running SQL node.
    pub set_parameters: Mutex<BTreeSet<String>>,
    /// The parameters that it refused, with its messages.
    pub refused_parameters: watch::Sender<Vec<(String, String)>>,
    /// Why a new node group makes no progress.
    pub growth_warning: watch::Sender<Option<Warning>>,
    pub catalog: Catalog,
    node_guard: OnceCell<GuardClient>,
}

impl Deref for NdbMember {
    type Target = Host;

    fn deref(&self) -> &Host {
        &self.host
    }
}

/// The SQL node of a member that does not listen yet.
pub fn describe_sql_node(config: &Config, programs: &Programs) -> Instance {
    let mut sql = sempre_engine_mysql::describe(config, programs.sql.clone());
    sql.layout.data_dir = MemberDir::new(config).data().join("sql");
    sql
}

/// Why a data directory must not be used by the cluster with this ID.
pub fn foreign_content(data: &Path, cluster_id: &str) -> Option<String> {
    let why = match fs::read_to_string(data.join(CLUSTER_FILE)) {
        Ok(id) => (id != cluster_id).then_some("it belongs to another cluster"),
        Err(_) => {
            let mut names =
                fs::read_dir(data).into_iter().flatten().flatten().map(|it| it.file_name());
            let is_own = |name: &str| {
                [RESTORE_DIR, "lost+found", sempre_fs_util::RESERVE].contains(&name)
                    || name.starts_with(CLUSTER_FILE)
            };
            names
                .any(|name| !is_own(&name.to_string_lossy()))
                .then_some("it is not empty, and sempre adopts no server into an NDB Cluster")
        }
    };
    why.map(|why| format!("the data directory {} cannot be used: {why}", data.display()))
}

impl NdbMember {
    pub fn open(host: Arc<Host>) -> Result<Self> {
        let programs = Programs::find(&host.config)?;
        let sql = Instance {
            listen_addresses: host.listen_addresses(),
            ..describe_sql_node(&host.config, &programs)
        };
        sql.prepare_dirs()?;
        if host.has_database() {
            sql.kill_orphans();
            programs.link(&host.dir)?;
            sempre_engine_mysql::add_local_settings(&sql, &host)?;
        }
        Ok(Self {
            host,
            programs,
            sql,
            cluster: Default::default(),
            node: Default::default(),
            probed: Default::default(),
            node_control: Default::default(),
            set_parameters: Default::default(),
            refused_parameters: Default::default(),
            growth_warning: Default::default(),
            catalog: Default::default(),
            node_guard: Default::default(),
        })
    }

    pub fn node_dir(&self) -> PathBuf {
        self.dir.data().join("ndb")
    }

    pub fn tls_dir(&self) -> PathBuf {
        self.dir.tls().join("ndb")
    }

    /// This file exists once the SQL node has its views and stored programs.
    pub fn prepared_file(&self) -> PathBuf {
        self.sql.layout.data_dir.join("sempre.prepared")
    }

    pub fn id(&self) -> Result<DataNodeId> {
        self.record().ndb.id_of(&self.config.name).context("this member has no data node")
    }

    pub fn manager(&self) -> Result<Place> {
        self.record().ndb.manager.clone().context("the cluster has no witness yet")
    }

    fn authority(&self) -> Result<Authority> {
        let state = self.record();
        let cluster = state.cluster.as_ref().context("the cluster is not initialized")?;
        Ok(Authority::from_pem(&cluster.ca_certificate, &cluster.ca_key)?)
    }

    pub async fn management(&self) -> Result<Management> {
        Management::connect(&self.manager()?, &self.authority()?).await
    }

    pub async fn session(&self) -> Result<Session> {
        Ok(self.sql.session(&self.secrets()?.admin).await?)
    }

    /// The guard of the data node or the management node. It is started if there is none.
    pub async fn node_guard(&self) -> Result<&GuardClient> {
        let dir = self.dir.node_guard();
        let spawn = async || {
            fs::create_dir_all(&dir)?;
            anyhow::Ok(GuardClient::connect_or_spawn(&dir, SpawnBinary::this_program(&dir)).await?)
        };
        let guard = self.node_guard.get_or_try_init(spawn).await?;
        guard.reconnect_or_spawn().await?;
        Ok(guard)
    }

    /// Marks the data directory as this cluster's, and writes the nodes' certificates. The caller
    /// holds [`Self::node_control`].
    pub fn claim_directory(&self) -> Result<()> {
        let (authority, data) = (self.authority()?, self.dir.data());
        if let Some(why) = foreign_content(&data, authority.cluster_id()) {
            anyhow::bail!(why);
        }
        if !data.join(CLUSTER_FILE).exists() {
            fs::create_dir_all(&data)?;
            sempre_fs_util::write_durably(
                &data.join(CLUSTER_FILE),
                authority.cluster_id().as_bytes(),
                0o600,
            )?;
        }
        create_private_dir(&self.node_dir())?;
        write_certificates(&authority, &self.tls_dir())
    }

    pub fn inspect_data(&self) -> DataState {
        let state = self.record();
        let Some(cluster) = &state.cluster else { return (DataDir::Missing, None, None) };
        let unusable = |why: String| DataDir::Unusable(codes::FOREIGN_DATA.failure(why));
        let dir = self.sql.layout.data_dir.display();
        let data = match (foreign_content(&self.dir.data(), &cluster.id), self.sql.inspect()) {
            (Some(why), _) => unusable(why),
            (None, Ok(Data::Missing)) => DataDir::Missing,
            (None, Ok(Data::Present(_))) => DataDir::Present { was_primary: false },
            (None, Ok(Data::Foreign(why))) => unusable(format!("{dir} cannot be used: {why}")),
            (None, Ok(_)) => unusable(format!("{dir} belongs to another user")),
            (None, Err(error)) => unusable(error.to_string()),
        };
        (data, cluster.system_identifier, None)
    }

    /// The members with a data node whose agents are reachable, the primary first.
    pub fn reachable_members(&self) -> Vec<MemberId> {
        let Some(cluster) = self.cluster.get() else { return Vec::new() };
        let snapshot = cluster.snapshot.borrow().clone();
        let mut all =
            Vec::from_iter(snapshot.record.ndb.data_nodes.iter().map(|it| it.member.clone()));
        all.retain(|member| snapshot.with_view(|view| view.fresh(member)));
        all.sort_by_key(|member| snapshot.record.primary.as_ref() != Some(member));
        all
    }

    /// Calls a member, which may be this one.
    pub async fn call_raw(
        &self,
        member: &MemberId,
        method: &str,
        request: &impl Serialize,
    ) -> Result<bytes::Bytes> {
        let body = serde_json::to_vec(request)?;
        match *member == self.config.name {
            true => self.answer(method, &body).await.context("unknown method")?,
            false => Ok(self.peers.call(member, method, body.into(), CALL_TIMEOUT).await?),
        }
    }

    /// The same for a reply in JSON.
    pub async fn call<T: DeserializeOwned>(
        &self,
        member: &MemberId,
        method: &str,
        request: &impl Serialize,
    ) -> Result<T> {
        Ok(serde_json::from_slice(&self.call_raw(member, method, request).await?)?)
    }

    pub async fn propose(&self, change: Change) -> Result<()> {
        let command = Command { at_unix_ms: sempre_member::clock::now_unix_ms(), change };
        self.cluster.get().context("the agent is starting")?.consensus.propose(command).await?;
        Ok(())
    }
}

/// Creates a directory that only its owner can enter. NDB's own files are readable for all users.
pub fn create_private_dir(dir: &Path) -> Result<()> {
    sempre_fs_util::create_private_dir(dir)
        .with_context(|| format!("could not create {}", dir.display()))
}
