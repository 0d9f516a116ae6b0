//! Cloning of a data directory from another member.
//!
//! MySQL uses its clone plugin. For MariaDB, the donor runs `mariadb-backup` and serves the stream
//! in chunks, which the recipient requests one by one.

mod donor;
pub(crate) mod series;

pub use donor::CloneDonor;

use crate::{MysqlJob, MysqlServer, standbys::SITE_TIMEOUT};
use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use sempre_engine::Outcome;
use sempre_guard::StopMode;
use sempre_model::{MemberId, Topology, command::Change};
use sempre_mysql::{Flavour, History};
use sempre_net::{CallError, RpcError};
use serde::{Deserialize, Serialize};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// The peer call that requests the next chunk of a clone.
pub const COPY: &str = "mariadb/copy";
/// The peer call that requests the end position of each timeline.
pub const HISTORY: &str = "mariadb/history";
/// The peer call of a member that joins the group. MySQL answers with the group's members and
/// transactions, and MariaDB with the networks that Galera uses.
pub const GROUP: &str = "mysql/group";
/// The time limit of one request. A donor that is not asked for this long may serve another member.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(60);
/// A clone that has begun waits this long for a donor that is unreachable.
const OUTAGE_MAX: Duration = Duration::from_secs(300);
/// The interval at which the files of a MySQL clone are measured.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
/// The retry interval while the donor is unreachable, or serves another member.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// The request for one chunk.
#[derive(Debug, Serialize, Deserialize)]
pub struct ChunkRequest {
    /// Identifies the clone. The recipient chooses it at random.
    copy: u64,
    /// The chunk's number, from 0.
    number: u64,
}

impl MysqlServer {
    /// Answers [`sempre_mysql::RESTORE_ACCOUNT_CALL`].
    pub async fn serve_restore_account(&self, password: &[u8]) -> Result<Bytes> {
        let mut session = self.session().await?;
        session.prepare_restore_account(str::from_utf8(password)?, true).await?;
        session.close().await;
        Ok(Bytes::new())
    }

    /// Calls [`HISTORY`].
    pub(crate) async fn history_of(&self, member: &MemberId, within: Duration) -> Result<History> {
        if self.record().unmanaged_source().is_some_and(|(source, _)| source.name == *member) {
            return timeout(within, self.source_history()).await?;
        }
        let history = self.peers.call(member, HISTORY, Bytes::new(), within).await?;
        Ok(std::str::from_utf8(&history)?.parse()?)
    }

    /// Answers [`HISTORY`].
    pub async fn serve_history(&self) -> Result<Bytes> {
        Ok(self.session().await?.history().await?.to_string().into())
    }

    /// Answers [`GROUP`].
    pub async fn serve_group(&self) -> Result<Bytes> {
        if self.instance.flavour() == Flavour::Mariadb {
            let networks = self.instance.networks_in_group(&self.record());
            return Ok(serde_json::to_vec(&networks)?.into());
        }
        let others = self.session().await?.others().await?;
        Ok(serde_json::to_vec(&others.context("this member is not in a group")?)?.into())
    }
}

impl MysqlJob {
    /// Clones the best source, which is `preferred` unless that is damaged or has failed.
    pub(crate) async fn clone_best(
        &mut self,
        preferred: &MemberId,
        discard: bool,
    ) -> Result<Outcome> {
        self.refuse_foreign().await?;
        let from = self.intact_source(&self.clone_sources(Some(preferred))).await?;
        let saved = self.save_before_automatic_clone(&from).await?;
        let mut done = self.clone_data(&from, discard).await?;
        done.propose.extend(saved);
        Ok(done)
    }

    /// Replaces the data directory with a clone of another member's.
    pub(crate) async fn clone_data(&mut self, from: &MemberId, discard: bool) -> Result<Outcome> {
        self.refuse_foreign().await?;
        ensure!(
            self.upstream(from)?.unmanaged.is_none()
                || self.server.instance.flavour() == Flavour::Mysql,
            "an unmanaged MariaDB server cannot be cloned; if no other member replicates from it, \
             create this cluster again from a new backup"
        );
        self.refuse_other_series(from).await?;
        self.refuse_incomplete_clone(from).await?;
        // The copy is not relied on to verify pages, and the old data stay only if there is room.
        self.intact_source(std::slice::from_ref(from)).await?;
        self.stop(StopMode::Fast).await?;
        if let Err(error) = self.copy_from(from).await {
            return Err(self.clone_failed(from, error, false).await);
        }
        self.clone_succeeded();
        self.finish_clone(discard).await
    }

    async fn copy_from(&self, from: &MemberId) -> Result<()> {
        let mut upstream = self.upstream(from)?;
        let identifier = self.system_identifier()?;
        let server = &self.server;
        if server.instance.flavour() == Flavour::Mysql {
            (self.progress)(format!("cloning from {from}"));
            let (password, parameters) = (self.password()?, self.file_parameters()?);
            // A stopped member leaves the sync set, which locks its synchronous account.
            upstream.counts = false;
            let report = async {
                loop {
                    sleep(PROGRESS_INTERVAL).await;
                    let bytes = sempre_fs_util::run_blocking(|| server.instance.fetched_bytes());
                    (self.progress)(format!("cloning from {from}: {} MB", bytes >> 20));
                }
            };
            tokio::select! {
                done = server.instance.fetch(&upstream, &password, &parameters, identifier) => done?,
                () = report => {}
            }
            if self.record.topology() == Topology::Standbys
                && let Ok(Some(why)) = server.clone_obstacle_of(from).await
            {
                server.instance.mark_fault(&format!("its clone may be incomplete: {why}"))?;
            }
            return Ok(());
        }
        let peers = server.peers.clone();
        let mut target = None;
        let (copy, mut bytes) = (rand::random(), 0);
        let (mut number, mut answered) = (0, Instant::now());
        loop {
            let asked = serde_json::to_vec(&ChunkRequest { copy, number })?;
            let chunk = match peers.call(from, COPY, asked.into(), CHUNK_TIMEOUT).await {
                Err(CallError::Answered { error: RpcError::Busy(why), .. })
                    if number == 0 || server.record().generation == self.record.generation =>
                {
                    answered = Instant::now();
                    (self.progress)(format!("waiting: {why}"));
                    sleep(RETRY_INTERVAL).await;
                    continue;
                }
                // After a failover, the donor may have another history.
                Err(CallError::Unreachable { .. })
                    if number > 0
                        && answered.elapsed() < OUTAGE_MAX
                        && server.record().generation == self.record.generation =>
                {
                    (self.progress)(format!(
                        "cloning from {from}: {} MB, waiting for it",
                        bytes >> 20
                    ));
                    sleep(RETRY_INTERVAL).await;
                    continue;
                }
                answer => answer?,
            };
            (number, answered) = (number + 1, Instant::now());
            if chunk.is_empty() {
                break;
            }
            let target = match &mut target {
                Some(target) => target,
                // This may delete the old data, so it waits for the first chunk.
                None => target.insert(server.instance.begin_writing()?),
            };
            target.take(&chunk).await?;
            bytes += chunk.len();
            let text = format!("cloning from {from}: {} MB", bytes >> 20);
            (self.progress)(text);
        }
        let target = target.with_context(|| format!("{from} has no data"))?;
        target.complete(&server.history_of(from, CHUNK_TIMEOUT).await?, identifier).await?;
        Ok(())
    }

    /// The end position of each timeline on another member.
    pub(crate) async fn history_of(&self, member: &MemberId) -> Result<History> {
        let within = if self.record.is_remote(member) { SITE_TIMEOUT } else { CHUNK_TIMEOUT };
        self.server.history_of(member, within).await
    }

    async fn finish_clone(&mut self, discard: bool) -> Result<Outcome> {
        self.server.traces.replaced().await;
        self.applied.checked_for = match self.record.topology() {
            Topology::Standbys | Topology::ReplicaSet | Topology::Ndb => self.record.generation,
            Topology::Group => self.record.group_of(),
        };
        self.applied.resting = false;
        self.applied.upstream = None;
        self.server.dir.set_applied(&self.applied)?;
        let me = self.server.instance.me.clone();
        let propose = if discard { vec![Change::ReinitDone(me)] } else { Vec::new() };
        Ok(Outcome { data: Some(self.server.inspect_data()), ..self.finished(propose) })
    }
}
