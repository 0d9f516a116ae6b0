//! The PostgreSQL server of this member, and the state that outlasts a job.

mod between_jobs;
mod version;

use crate::{catch_up::CatchUp, routing::CatalogSessions, steps::Fallback};
use anyhow::{Context, Result};
use between_jobs::BetweenJobs;
use sempre_api::codes;
use sempre_decide::member::DataDir;
use sempre_engine::{DataState, Host};
use sempre_member::{Config, MemberDir};
use sempre_model::{ClusterState, MemberId};
use sempre_postgres::{
    self as postgres, Encryption, Installation, Instance, Layout, Session, Upstream,
};
use std::{
    ops::Deref,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};
use tokio::sync::{Mutex, watch};

/// The PostgreSQL server of this member. It dereferences to its [`Host`].
pub struct PostgresServer {
    host: Arc<Host>,
    pub instance: version::CurrentInstance,
    /// Locks the work directory of a major upgrade, and tells when it was prepared.
    pub upgrade_work: Mutex<Option<(std::time::Instant, sempre_model::Generation)>>,
    /// This standby replays without its delay, for a major upgrade.
    pub skips_delay: std::sync::atomic::AtomicBool,
    pub between_jobs: BetweenJobs,
    pub catch_up: CatchUp,
    pub fallback: Fallback,
    pub catalogs: CatalogSessions,
    /// The one connection that checks whether commits wait, and that confirms replays. All clients
    /// ask concurrently.
    pub commit_session: Mutex<Option<Session>>,
    /// The positions of the sequences at this member's last promotion.
    pub sequences: watch::Sender<postgres::SequencePositions>,
    /// The transactions that were open at this member's last promotion, and its generation.
    pub open_transactions:
        watch::Sender<Option<(sempre_model::Generation, Arc<postgres::OpenTransactions>)>>,
    /// The connection to an unmanaged source.
    pub source_session: Mutex<Option<Session>>,
    pub libraries: Mutex<crate::libraries::ExtensionLibraries>,
    own_certificate: AtomicBool,
}

impl Deref for PostgresServer {
    type Target = Host;

    fn deref(&self) -> &Host {
        &self.host
    }
}

/// The files and addresses of a member's server.
pub fn describe(
    config: &Config,
    installation: Installation,
    listen_addresses: Vec<String>,
) -> Instance {
    let dir = MemberDir::new(config);
    Instance {
        installation,
        layout: Layout {
            data_dir: dir.data(),
            config_dir: dir.root().join("postgres"),
            run_dir: dir.run(),
            salvage_dir: dir.salvage(),
            log_file: dir.log().join("postgresql.log"),
            tls_dir: dir.tls(),
        },
        base: postgres::Base {
            config_file: config.postgres.config_file.clone(),
            hba_file: config.postgres.hba_file.clone(),
            ident_file: None,
        },
        port: config.ports.database,
        listen_addresses,
        socket_dirs: Vec::new(),
        me: config.name.clone(),
    }
}

impl PostgresServer {
    /// Finds the binaries, and creates the directories. A witness needs neither.
    pub fn open(host: Arc<Host>) -> Result<Self> {
        let allowed = host.config.postgres.allow_untested_version;
        let installation = match version::find(&host).and_then(|it| it.tested_or(allowed)) {
            Err(_) if !host.has_database() => Installation { bin_dir: PathBuf::new(), major: 0 },
            found => found?,
        };
        let addresses = host.inherited.with_addresses(host.listen_addresses());
        let socket_dirs = host.inherited.sockets.clone();
        let instance = Instance { socket_dirs, ..describe(&host.config, installation, addresses) };
        if host.has_database() {
            instance.prepare_dirs()?;
        }
        Ok(Self {
            host,
            instance: version::CurrentInstance::new(instance),
            upgrade_work: Mutex::default(),
            skips_delay: false.into(),
            between_jobs: BetweenJobs::default(),
            catch_up: CatchUp::default(),
            fallback: Fallback::default(),
            catalogs: CatalogSessions::default(),
            commit_session: Mutex::default(),
            sequences: watch::Sender::default(),
            open_transactions: watch::Sender::default(),
            source_session: Mutex::default(),
            libraries: Mutex::default(),
            own_certificate: false.into(),
        })
    }

    /// Whether the server presents the administrator's certificate, as of the last check.
    pub fn own_certificate(&self) -> bool {
        self.own_certificate.load(Ordering::Acquire)
    }

    /// Checks whether the server's own configuration enables TLS. It runs at start-up, and after
    /// the data directory, which may hold that configuration, was replaced.
    pub async fn check_certificate(&self) {
        match self.instance.own_certificate().await {
            Ok(own) => self.own_certificate.store(own, Ordering::Release),
            Err(error) => tracing::warn!(
                %error,
                "could not check whether the server has its own certificate; using the cluster's"
            ),
        }
    }

    /// Examines the data directory: its contents, its system identifier and the position of a clean
    /// shutdown.
    pub async fn inspect_data(&self) -> DataState {
        self.follow_version();
        let instance = self.instance.clone();
        let found = tokio::task::spawn_blocking(move || {
            let standby = instance.is_standby_prepared()
                || instance.layout.data_dir.join("backup_label").exists();
            (instance.inspect(), standby)
        })
        .await;
        let Ok((found, standby)) = found else { return (DataDir::Missing, None, None) };
        let cluster = self.record().cluster.as_ref().and_then(|c| c.system_identifier);
        match found {
            postgres::DataDir::Missing | postgres::DataDir::Empty => (DataDir::Missing, None, None),
            // An interrupted rewind leaves nothing usable, so a clone replaces the data.
            postgres::DataDir::Foreign(postgres::Foreign::Unfinished) => {
                (DataDir::Missing, None, None)
            }
            postgres::DataDir::Foreign(why) => {
                let code = match why {
                    postgres::Foreign::Version { .. } => codes::WRONG_VERSION,
                    postgres::Foreign::Owner { .. } | postgres::Foreign::Permissions { .. } => {
                        codes::WRONG_OWNER
                    }
                    postgres::Foreign::NotData => codes::FOREIGN_DATA,
                    _ => codes::DATABASE_DOES_NOT_START,
                };
                let dir = self.instance.layout.data_dir.display();
                let why = code.failure(format!("the data directory {dir} cannot be used: {why}"));
                (DataDir::Unusable(why), None, None)
            }
            postgres::DataDir::Present(control) => {
                let identifier = control.system_identifier;
                if cluster.is_some_and(|known| known != identifier) {
                    let why = format!(
                        "the data directory {} belongs to another cluster: its system identifier \
                         is {identifier}, and this cluster's is {}; it is left untouched",
                        self.instance.layout.data_dir.display(),
                        cluster.unwrap_or_default(),
                    );
                    let why = codes::FOREIGN_DATA.failure(why);
                    return (DataDir::Unusable(why), Some(identifier), None);
                }
                // A read-only former primary looks like a standby, but has a primary's WAL.
                let resting = self.dir.applied().resting;
                let was_primary = resting || !control.state.is_standby() && !standby;
                let clean = was_primary && !resting && control.state.is_clean();
                let clean_end = clean.then_some(control.checkpoint_lsn);
                (DataDir::Present { was_primary }, Some(identifier), clean_end)
            }
        }
    }

    /// Opens the private connection to the running server.
    pub async fn session(&self) -> Result<Session> {
        let (password, other) = self.admin_passwords()?;
        Ok(self.instance.session_with_either(&password, other.as_deref()).await?)
    }

    /// Connects to another member's server, at these addresses or else at all of its addresses.
    pub async fn session_at(
        &self,
        member: &MemberId,
        hosts: Option<Vec<String>>,
    ) -> Result<Session> {
        let upstream = upstream(&self.record(), member, hosts)?;
        let (password, other) = self.admin_passwords()?;
        Ok(self.instance.remote_session_with_either(&upstream, &password, other.as_deref()).await?)
    }

    /// The private Unix socket of the server.
    pub fn socket(&self) -> PathBuf {
        self.dir.run().join(format!(".s.PGSQL.{}", self.config.ports.database))
    }
}

/// The encryption mode. The administrator's certificate takes precedence, whether it is set for one
/// member or for all.
pub(crate) fn encryption_of(record: &ClusterState, own_certificate: bool) -> Encryption {
    let is_set = |name: &str| record.parameters.contains_key(name);
    if own_certificate || is_set("ssl_cert_file") || is_set("ssl_key_file") {
        Encryption::Own
    } else if is_set("ssl_ca_file") || is_set("ssl_crl_file") || is_set("ssl_crl_dir") {
        Encryption::ServerOnly
    } else {
        Encryption::Mutual
    }
}

/// How to connect to another member's server, at these addresses or else at all of its addresses.
pub fn upstream(
    record: &ClusterState,
    member: &MemberId,
    hosts: Option<Vec<String>>,
) -> Result<Upstream> {
    let known =
        record.member_of_any_site(member).with_context(|| format!("{member} is not a member"))?;
    let cluster = record.cluster.as_ref().context("the cluster is not initialized")?;
    Ok(Upstream {
        member: member.clone(),
        hosts: hosts.unwrap_or_else(|| known.paths.iter().map(|path| path.host.clone()).collect()),
        port: known.ports.database,
        password: cluster.secrets.replication.clone(),
        encryption: match record.unmanaged_source().filter(|(source, _)| source.name == *member) {
            Some((_, server)) => Encryption::of_unmanaged(server.tls),
            None => encryption_of(record, known.own_certificate),
        },
    })
}
