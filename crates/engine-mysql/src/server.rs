//! The MariaDB or MySQL server of this member, and the state that outlasts a job.

use crate::{clone::CloneDonor, configuration::Configuration, scheduler::Scheduler};
use anyhow::Result;
use sempre_api::{Code, codes};
use sempre_decide::member::DataDir;
use sempre_engine::{DataState, Host};
use sempre_member::{Config, MemberDir};
use sempre_model::Topology;
use sempre_mysql::{
    CommitMarkers, Credentials, Data, Error, Flavour, Installation, Instance, Layout, Session,
    Site, Watch,
};
use sempre_net::Identity;
use std::{ops::Deref, sync::Arc};

/// The MariaDB or MySQL server of this member. It dereferences to its [`Host`].
pub struct MysqlServer {
    pub host: Arc<Host>,
    pub instance: Instance,
    /// The commit markers of clients' transactions in the binary log.
    pub traces: CommitMarkers,
    pub(crate) takeover: crate::takeover_position::TakeoverPosition,
    pub configuration: Configuration,
    pub scheduler: Scheduler,
    pub donor: CloneDonor,
    pub(crate) load: tokio::sync::Mutex<sempre_mysql::LoadWatch>,
    pub(crate) target_check: tokio::sync::Mutex<crate::standbys::TargetCheck>,
    /// Held by a job while it runs, and by the audit while it repairs settings that jobs change.
    pub control: Arc<tokio::sync::Mutex<()>>,
    /// The connection to an unmanaged source between two observations.
    pub(crate) source_session: tokio::sync::Mutex<Option<Session>>,
    pub(crate) applied_passwords: std::sync::Mutex<crate::rotation::AppliedPasswords>,
}

/// The server of a member that has neither addresses nor a node id yet.
pub fn describe(config: &Config, installation: Installation) -> Instance {
    let (name, dir) = (installation.flavour.file_name(), MemberDir::new(config));
    Instance {
        installation,
        layout: Layout {
            data_dir: dir.data(),
            config_dir: dir.root().join(name),
            run_dir: dir.run(),
            salvage_dir: dir.salvage(),
            log_file: dir.log().join(format!("{name}.log")),
            tls_dir: dir.tls(),
        },
        port: config.ports.database,
        listen_addresses: Vec::new(),
        me: config.name.clone(),
        node: 0,
        shared: Default::default(),
    }
}

/// Gives a server the CA of its clients and its public socket.
pub fn add_local_settings(instance: &Instance, host: &Host) -> Result<()> {
    let named =
        host.config.mariadb.client_ca_file.as_deref().map(crate::inherited::read_ca).transpose()?;
    if let Some(ca) = named.or_else(|| host.inherited.client_ca.clone()) {
        instance.shared.client_ca.get_or_init(|| ca);
    }
    if let Some(socket) = host.inherited.sockets.first() {
        instance.shared.public_socket.get_or_init(|| socket.clone());
    }
    Ok(())
}

impl Deref for MysqlServer {
    type Target = Host;

    fn deref(&self) -> &Host {
        &self.host
    }
}

impl MysqlServer {
    /// Repairs the position of a primary whose binary log was reset.
    pub async fn restore_history(&self, session: &mut Session) -> Result<()> {
        if self.instance.restore_history(session).await? {
            self.traces.replaced().await;
        }
        Ok(())
    }

    /// Finds the binaries, and creates the directories. A witness needs neither.
    pub fn open(flavour: Flavour, host: Arc<Host>) -> Result<Self> {
        let config = &host.config;
        let installation = match host.has_database() {
            true => Installation::find(flavour, config.mariadb.bin_dir.as_deref())?,
            false => Installation::absent(flavour),
        };
        let instance = Instance {
            listen_addresses: host.inherited.with_addresses(host.listen_addresses()),
            node: host.node,
            ..describe(config, installation)
        };
        if host.has_database() {
            instance.prepare_dirs()?;
            instance.kill_orphans();
        }
        add_local_settings(&instance, &host)?;
        let source = host.clone();
        instance.shared.passwords.get_or_init(|| Box::new(move || source.admin_passwords().ok()));
        let source = host.clone();
        instance.shared.site.get_or_init(|| Box::new(move || Site::from(&*source.record())));
        let source = host.clone();
        // The server may enforce a change before or after the cluster state has it.
        let is_synchronous = move |member: &sempre_model::MemberId| {
            sempre_decide::sync::enforced(&source.record()).members.contains(member)
                || source.dir.applied().sync.members.contains(member)
        };
        instance.shared.is_synchronous.get_or_init(|| Box::new(is_synchronous));
        let saved = instance.layout.config_dir.join("parameters.json");
        Ok(Self {
            instance,
            host,
            donor: CloneDonor::default(),
            load: Default::default(),
            target_check: Default::default(),
            traces: CommitMarkers::default(),
            takeover: Default::default(),
            configuration: Configuration::open(saved),
            scheduler: Default::default(),
            control: Default::default(),
            source_session: Default::default(),
            applied_passwords: Default::default(),
        })
    }

    /// Examines the data directory: its contents, its identifier and the position of a clean
    /// shutdown.
    pub fn inspect_data(&self) -> DataState {
        let (record, resting) = (self.record(), self.dir.applied().resting);
        let known = record.cluster.as_ref().and_then(|cluster| cluster.system_identifier);
        let dir = self.instance.layout.data_dir.display();
        let unusable = |why: String, code: Code| {
            DataDir::Unusable(
                code.failure(format!("the data directory {dir} cannot be used: {why}")),
            )
        };
        let foreign = |why: String| unusable(why, codes::FOREIGN_DATA);
        let marks = match self.instance.inspect() {
            Ok(Data::Missing) => return (DataDir::Missing, None, None),
            Ok(Data::Foreign(why)) => return (foreign(why), None, None),
            Ok(Data::Owner { uid, me }) => {
                let why = format!("it belongs to user id {uid}, but sempre runs as user id {me}");
                return (unusable(why, codes::WRONG_OWNER), None, None);
            }
            Ok(Data::Newer { data, programs }) => {
                let ((major, minor), (older, of)) = (data, programs);
                let engine = record.engine().name();
                let why = format!(
                    "it was written by {engine} {major}.{minor}, and the installed version \
                     {older}.{of} may damage it; install {major}.{minor} or later, or point \
                     `bin_dir` to such a version"
                );
                return (unusable(why, codes::WRONG_VERSION), None, None);
            }
            Err(error) => return (foreign(error.to_string()), None, None),
            Ok(Data::Present(marks)) => marks,
        };
        let follows = record.topology() == Topology::Standbys;
        if known.is_some() && marks.is_none() && follows && self.instance.may_be_replica() {
            // The first step checks whose replica this is. A group would overwrite the data.
            return (DataDir::Present { was_primary: false }, known, None);
        }
        let identifier = marks.as_ref().map(|marks| marks.system_identifier);
        if let Some(known) = known.filter(|known| identifier != Some(*known)) {
            let why = match identifier {
                Some(theirs) => format!(
                    "it belongs to another cluster: its system identifier is {theirs}, and this cluster's is {known}"
                ),
                None => {
                    "no member of this cluster has used it (a member with an empty directory is cloned)".into()
                }
            };
            return (foreign(format!("{why}; it is left untouched")), identifier, None);
        }
        let was_primary = resting || marks.is_none_or(|marks| marks.primary);
        let end = (follows && was_primary && !resting).then(|| self.instance.clean_end()).flatten();
        (DataDir::Present { was_primary }, identifier, end.map(|history| history.end().1))
    }

    /// Opens the private connection to the running server.
    pub(crate) async fn session(&self) -> Result<Session> {
        Ok(self.instance.session(&self.secrets()?.admin).await?)
    }

    /// Whether the guard runs the server as a primary. It never does in a group.
    pub fn runs_primary(&self) -> bool {
        self.guard.status().borrow().postmaster.as_ref().is_some_and(|p| p.generation.is_some())
    }

    /// Succeeds if the server answers a new connection, even with a refusal. The length of the binary
    /// log is read in a task, because that statement waits while commits wait for standbys.
    pub async fn probe_connection(self: &Arc<Self>) -> Result<()> {
        let Some(mut session) = self.instance.probe(&self.secrets()?.admin).await? else {
            return Ok(());
        };
        let server = self.clone();
        // Galera's binary log serves backups only. Without its positions, the outcome of a lost
        // COMMIT is reported as unknown.
        let is_galera = self.instance.flavour() == Flavour::Mariadb
            && self.record().topology() == Topology::Group;
        tokio::spawn(async move {
            if !is_galera && let Err(error) = server.traces.note_end(&mut session).await {
                tracing::debug!(%error, "could not read the end of the binary log");
            }
            session.close().await;
        });
        Ok(())
    }

    /// Stops a server without clients if only its next start can restore the agent's account.
    pub(crate) async fn stop_if_locked_out(&self) -> Result<()> {
        if self.instance.is_locked_out() && !self.dir.applied().admitted {
            tracing::warn!("the agent cannot log in; restarting the server to restore its account");
            self.guard.stop(sempre_guard::StopMode::Fast, sempre_engine::GUARD_TIMEOUT).await?;
        }
        Ok(())
    }

    /// The credentials for a login to the primary. They are read for each login, because they are
    /// rotated.
    pub(crate) fn credentials(&self) -> Credentials {
        let host = self.host.clone();
        let read = move || {
            let identity = Identity::load(&host.dir.tls())?;
            let mut tls = sempre_net::client_config(Arc::new(identity))?;
            tls.alpn_protocols.clear();
            // Only a primary of this site waits for acknowledgements.
            let me = &host.config.name;
            anyhow::Ok((Arc::new(tls), crate::incarnations::password(&host.record(), me, me)?))
        };
        Arc::new(move || read().map_err(|error| Error::InvalidState(format!("{error:#}"))))
    }

    /// Opens a separate connection for observations.
    pub async fn watch(&self) -> Result<Watch> {
        Ok(Watch::new(&self.instance, &self.secrets()?.admin).await?)
    }
}
