//! The state that outlasts a job: a spare private connection, and repairs that are not reported
//! yet.
//!
//! On a busy machine, opening a connection takes as long as the work that is done with it. Clients
//! wait for that work during a switchover.

use super::PostgresServer;
use anyhow::Result;
use sempre_fs_util::locked;
use sempre_model::{Generation, Lsn, integrity::Damage};
use sempre_postgres::{Instance, SequencePositions, Session};
use std::{
    collections::BTreeSet,
    sync::{Mutex, MutexGuard},
    time::{Duration, Instant},
};
use tokio::{task::JoinHandle, time::timeout};

/// The spare connection is replaced if it takes longer than this to answer.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(250);

/// The repairs that may wait for the next audit. Further ones are only logged.
const REPAIRS_MAX: usize = 32;

type SequenceReading = JoinHandle<SequencePositions>;

/// The state that outlasts a job.
#[derive(Default)]
pub struct BetweenJobs {
    /// The spare connection. Housekeeping closes it.
    session: Mutex<Option<Session>>,
    unreported: Mutex<Unreported>,
    /// The reading of the sequences that began when this standby was fenced for a generation.
    reading: Mutex<Option<(Generation, SequenceReading)>>,
    /// The end of this standby's WAL when the upstream was found to lack the rest, and since when.
    pub stalled: Mutex<Option<(Lsn, Instant)>>,
    /// The position at which replay waits for `restore_command`, and when that was first and last seen.
    pub restoring: Mutex<Option<(Lsn, Instant, Instant)>>,
    /// The page that the server last found to be beyond the end of its file, and when.
    pub absent_page: Mutex<Option<(Damage, Instant)>>,
}

/// The actions of jobs that the next audit reports as events.
#[derive(Default)]
pub struct Unreported {
    /// The rule name and the text of each repair.
    pub repairs: Vec<(&'static str, String)>,
    /// Managed parameters that were set with `ALTER SYSTEM` when a step began.
    pub overrides: BTreeSet<String>,
}

impl BetweenJobs {
    pub fn unreported(&self) -> MutexGuard<'_, Unreported> {
        locked(&self.unreported)
    }

    fn put(&self, session: Option<Session>) -> Option<Session> {
        let mut place = locked(&self.session);
        std::mem::replace(&mut *place, session)
    }
}

impl PostgresServer {
    /// Queues an event about this member for the next audit.
    pub(crate) fn report_repair(&self, rule: &'static str, text: &str) {
        let repair = (rule, format!("{}: {text}", self.instance.me));
        let repairs = &mut self.between_jobs.unreported().repairs;
        if repairs.len() >= REPAIRS_MAX {
            tracing::warn!(rule, "{text}");
        } else if !repairs.contains(&repair) {
            repairs.push(repair);
        }
    }

    /// Any step may rewrite the configuration, and remove an override before the audit sees it.
    pub(crate) fn note_overrides(&self) {
        let overrides = self.instance.auto_conf_overrides();
        self.between_jobs.unreported().overrides.extend(overrides);
    }

    /// Returns the spare connection to the running server, or opens a new one.
    pub(crate) async fn spare_session(&self) -> Result<Session> {
        if let Some(session) = self.between_jobs.put(None).filter(|session| !session.is_closed())
            && let Ok(Ok(_)) = timeout(ANSWER_TIMEOUT, session.is_primary()).await
        {
            return Ok(session);
        }
        self.session().await
    }

    /// Keeps a connection as the spare one for the next job.
    pub(crate) fn keep_spare(&self, session: Session) {
        self.between_jobs.put(Some(session));
    }

    /// Closes the spare connection.
    pub(crate) fn close_spare(&self) {
        self.between_jobs.put(None);
    }

    /// Starts to read the sequences of a fenced standby, while the next primary is being chosen.
    pub(crate) fn read_sequences_ahead(&self, generation: Generation) {
        let mut ahead = locked(&self.between_jobs.reading);
        *ahead = self.read_sequences(generation).ok().map(|reading| (generation, reading));
    }

    /// Returns the reading that began ahead, or starts one.
    pub(crate) fn sequence_reading(&self, generation: Generation) -> Result<SequenceReading> {
        let mut ahead = locked(&self.between_jobs.reading);
        match ahead.take() {
            Some((fenced_for, reading)) if fenced_for == generation => Ok(reading),
            _ => self.read_sequences(generation),
        }
    }

    fn read_sequences(&self, generation: Generation) -> Result<SequenceReading> {
        let password = self.secrets()?.admin;
        Ok(tokio::spawn(Instance::clone(&self.instance).sequence_positions(password, generation)))
    }

    /// Runs a checkpoint before a switchover, so that the shutdown has less to write.
    pub async fn checkpoint_ahead(&self) {
        let done = async { anyhow::Ok(self.session().await?.checkpoint().await?) };
        if let Err(error) = done.await {
            tracing::debug!(
                error = format!("{error:#}"),
                "could not run a checkpoint before the switchover"
            );
        }
    }

    /// Opens the spare connection for an imminent job.
    pub async fn open_spare(&self) {
        match self.spare_session().await {
            Ok(session) => {
                // A primary needs the connection immediately.
                if self.instance.is_standby_prepared() {
                    crate::steps::listeners::load_catalogs(&session).await;
                }
                self.keep_spare(session);
            }
            Err(error) => {
                tracing::debug!(error = format!("{error:#}"), "could not open a spare connection")
            }
        }
    }
}
