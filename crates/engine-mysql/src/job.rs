//! One job on MariaDB or MySQL, and the steps that both topologies share.

use crate::{MysqlServer, standbys::counts_at, unblock};
use anyhow::{Context, Result, bail};
use sempre_decide::member::{DataDir, Step};
use sempre_engine::{Job, JobContext, LOG_LINES, Outcome, Program};
use sempre_model::{
    MemberId, Timeline, Topology,
    codes::{self, Failure},
    command::Change,
};
use sempre_mysql::{Flavour, Session, Upstream};
use std::{
    ops::{Deref, DerefMut},
    sync::Arc,
    time::Duration,
};
use tokio::time::sleep;

/// The polling interval for short waits.
pub const POLL: Duration = Duration::from_millis(10);
/// The signal that stops the server. MariaDB shuts down cleanly on SIGTERM. MySQL takes ten seconds
/// for that while standbys are connected, and reports success for commits that still wait for them.
/// MySQL is therefore killed, except for a requested restart; its committed data are on disk.
const fn stop_signal(flavour: Flavour) -> i32 {
    match flavour {
        Flavour::Mariadb => 15,
        Flavour::Mysql => 9,
    }
}

/// One job on MariaDB or MySQL. It dereferences to the context that all engines share.
pub struct MysqlJob {
    pub server: Arc<MysqlServer>,
    pub context: JobContext,
}

impl Deref for MysqlJob {
    type Target = JobContext;

    fn deref(&self) -> &JobContext {
        &self.context
    }
}

impl DerefMut for MysqlJob {
    fn deref_mut(&mut self) -> &mut JobContext {
        &mut self.context
    }
}

impl MysqlJob {
    pub fn password(&self) -> Result<String> {
        Ok(self.server.secrets()?.admin)
    }

    /// The connection to the member from which this one replicates.
    pub fn upstream(&self, member: &MemberId) -> Result<Upstream> {
        let known = self
            .record
            .member_of_any_site(member)
            .with_context(|| format!("{member} is not a member"))?;
        let (port, password) = (known.ports.database, self.server.password_at(member)?);
        let host = self
            .hosts
            .get(member)
            .map_or(known.paths.first().map(|path| &path.host), |hosts| hosts.first());
        let host = host.cloned().context("the upstream has no address")?;
        let counts = counts_at(&self.record, &self.server.instance.me, member);
        let source = self.record.unmanaged_source().filter(|(source, _)| source.name == *member);
        Ok(Upstream { host, port, password, counts, unmanaged: source.map(|(_, server)| server) })
    }

    /// Starts the server with the written configuration, and waits until it answers. Returns `None`
    /// if the server exited, which the guard reports.
    pub async fn start(&self, lease: Option<sempre_guard::Lease>) -> Result<Option<Session>> {
        let server = &self.server;
        let command = server.instance.start_command()?;
        server.traces.begin().await;
        server.instance.record_start().await;
        let program = Program {
            program: command.program,
            args: command.args,
            env: server.instance.installation.environment(),
            stop_signal: Some(stop_signal(server.instance.flavour())),
        };
        self.start_program(program, lease).await?;
        server.configuration.starting();
        server.scheduler.apply_again();
        let guard = self.server.guard.status();
        loop {
            if let Ok(session) = self.server.session().await {
                server.configuration.started();
                return Ok(Some(session));
            }
            if guard.borrow().postmaster.is_none() {
                return Ok(None);
            }
            sleep(POLL).await;
        }
    }

    /// The error for a server that [`Self::start`] saw exit.
    pub(crate) fn start_failure(&self) -> Failure {
        let log = self.server.instance.tail_log(LOG_LINES).join(" / ");
        codes::DATABASE_DOES_NOT_START.failure(format!("the server exited during start-up: {log}"))
    }

    /// Executes a job.
    pub(crate) async fn execute(self, job: &Job) -> Result<Outcome> {
        let server = self.server.clone();
        let _guard = match job {
            // Housekeeping changes no setting.
            Job::Housekeeping { .. } => None,
            _ => Some(server.control.lock().await),
        };
        if *job == Job::Step(Step::Restart) {
            server.configuration.retry();
        }
        if self.record.topology() == Topology::Group {
            return self.execute_in_group(job).await;
        }
        let changes_upstream = matches!(job, Job::Step(Step::Follow { .. } | Step::Rejoin { .. }));
        tokio::select! {
            done = self.execute_with_standbys(job) => done,
            never = unblock::run(&server, changes_upstream) => match never {},
        }
    }

    async fn execute_with_standbys(mut self, job: &Job) -> Result<Outcome> {
        match job {
            Job::Step(step) => self.step(step).await,
            Job::Bootstrap => self.bootstrap().await,
            Job::ReadFence => self.read_fence().await,
            Job::SampleRecovered => self.sample_recovered().await,
            Job::SampleSync => {
                let history = self.server.session().await?.history().await?;
                self.applied.sync_since = Some(history.end().1);
                self.server.dir.set_applied(&self.applied)?;
                Ok(self.done())
            }
            Job::Housekeeping { .. } => Ok(Outcome::default()),
            Job::Inspect => bail!("`inspect` is not a job of the engine"),
            Job::DisconnectStandby { member, address } => {
                self.server.session().await?.disconnect(member, address).await?;
                Ok(Outcome::default())
            }
        }
    }

    pub(crate) async fn bootstrap(&mut self) -> Result<Outcome> {
        let password = self.password()?;
        let instance = self.server.instance.clone();
        let (data, marked, _) = self.server.inspect_data();
        let (timeline, parameters): (Timeline, _) = match data {
            DataDir::Unusable(why) => bail!(why),
            DataDir::Missing => {
                instance.init_db_with(&password, &self.record.parameters).await?;
                Default::default()
            }
            DataDir::Present { .. } => self.adopt_first(&password).await?,
        };
        // A cluster that is built from a backup begins above all generations of the original.
        let timeline = timeline.max(Timeline(u32::try_from(self.applied.generation.0)?));
        // The identifier is chosen only once: an interrupted agent may already have proposed it.
        let known = self.server.record().cluster.as_ref().and_then(|c| c.system_identifier);
        let system_identifier = marked.or(known).unwrap_or_else(|| rand::random::<u64>() >> 1);
        instance.mark(system_identifier, true)?;
        let (major, minor) = instance.installation.release;
        Ok(Outcome {
            data: Some(self.server.inspect_data()),
            propose: parameters
                .into_iter()
                .chain([
                    Change::Identify { system_identifier, major_version: major * 100 + minor },
                    Change::Bootstrap { primary: instance.me, timeline },
                ])
                .collect(),
            ..self.done()
        })
    }
}
