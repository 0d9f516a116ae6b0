//! The copies of a page that members give each other, and the checkpoints that bring them up to date.

use super::files::{Place, Stored};
use crate::PostgresServer;
use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use sempre_engine::peer_call::{read, write};
use sempre_fs_util::run_blocking;
use sempre_model::{Lsn, MemberId, Timeline, integrity::Damage};
use sempre_net::RpcError;
use sempre_postgres::ControlData;
use serde::{Deserialize, Serialize};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// The name of the peer call that reads a page.
pub(crate) const PAGE: &str = "postgresql-page";

/// The time limit for a checkpoint. The server completes it anyway, and a later attempt gains by it.
const CHECKPOINT_LIMIT: Duration = Duration::from_secs(30);
/// How long a standby may take to replay a new checkpoint record.
const REPLAY_LIMIT: Duration = Duration::from_secs(5);
const REPLAY_POLL: Duration = Duration::from_millis(20);
/// The time limit of a call that needs no checkpoint.
const CALL_LIMIT: Duration = Duration::from_secs(5);

#[derive(Serialize, Deserialize)]
struct Request {
    page: Damage,
    /// A standby first replays up to this position, and makes a restartpoint.
    flush_to: Option<Lsn>,
}

/// A page from the disk of a member or from a backup.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct PageCopy {
    pub system_identifier: u64,
    /// It is empty if the file ends before the page.
    pub page: Vec<u8>,
    /// The copy has every change before this position.
    pub redo: Lsn,
    /// The copy has no hint bit that depends on WAL after this position.
    pub horizon: (Timeline, Lsn),
}

#[derive(Serialize, Deserialize)]
pub(super) enum Answer {
    Intact(PageCopy),
    /// The member will not have a usable copy later either. The text gives the reason.
    Unusable(String),
}

/// The position up to which a standby must replay after a crash, or else a primary's last checkpoint.
pub(super) fn durable_position(control: &ControlData) -> (Timeline, Lsn) {
    let timeline = control.timeline.max(control.min_recovery_timeline);
    (timeline, control.checkpoint_lsn.max(control.min_recovery_lsn))
}

impl PostgresServer {
    /// Answers [`PAGE`].
    pub(crate) async fn page_call(&self, body: &[u8]) -> Result<Bytes, RpcError> {
        let request: Request = read(body)?;
        if let Some(position) = request.flush_to {
            self.restartpoint(position).await;
        }
        let answer = run_blocking(|| self.copy_page(&request.page));
        write(&answer.map_err(|error| RpcError::Failed(format!("{error:#}")))?)
    }

    fn copy_page(&self, page: &Damage) -> Result<Answer> {
        // The control file of an unfinished clone or rewind does not describe its pages.
        let pid = self.server_pid();
        let runs = || self.serves_pages() && self.server_pid() == pid;
        ensure!(runs() && self.instance.backup_start().is_none(), "its server is not ready");
        let files = self.data_files()?;
        let place = files.place_of(page).context("the file is not a relation file")?;
        if !files.control.data_checksums {
            return Ok(Answer::Unusable("it has no data checksums".into()));
        }
        let page = match files.read(&place)? {
            Stored::Bytes(page) if files.is_intact(&page, place.block) => page,
            Stored::Absent => Vec::new(),
            _ => {
                ensure!(files.is_damaged(&place)?, "its server was writing the page");
                return Ok(Answer::Unusable("its copy is damaged too".into()));
            }
        };
        let horizon = durable_position(&self.instance.control_data()?);
        ensure!(runs(), "its server has stopped");
        let ControlData { system_identifier, redo_lsn: redo, .. } = files.control;
        Ok(Answer::Intact(PageCopy { system_identifier, page, redo, horizon }))
    }

    /// Asks another member for its copy of a page.
    pub(super) async fn ask_for_page(
        &self,
        member: &MemberId,
        place: &Place,
        flush_to: Option<Lsn>,
    ) -> Result<Answer> {
        let body = write(&Request { page: place.damage(), flush_to })?;
        let limit = CALL_LIMIT + flush_to.map_or(Duration::ZERO, |_| CHECKPOINT_LIMIT);
        Ok(read(&self.peers.call(member, PAGE, body, limit).await?)?)
    }

    /// Makes the primary and this server write their changed pages. Returns the position after the
    /// primary's checkpoint, if it has made one. A standby needs that record for a restartpoint.
    pub(super) async fn flush_pages(&self) -> Option<Lsn> {
        let primary = self.record().followed_primary().cloned();
        let checkpoint = async {
            let session = match primary.filter(|primary| *primary != self.instance.me) {
                Some(primary) => self.session_at(&primary, None).await?,
                None => self.session().await?,
            };
            session.checkpoint().await?;
            // The flush position can be within a record, which a standby cannot reach.
            let sql = "SELECT checkpoint_lsn + 1 FROM pg_control_checkpoint()";
            let value = session.texts(sql, &[]).await?.into_iter().flatten().next();
            anyhow::Ok(value.and_then(|value| value.parse::<Lsn>().ok()))
        };
        let position = timeout(CHECKPOINT_LIMIT, checkpoint).await.ok().and_then(|it| it.ok()?);
        self.restartpoint(position.unwrap_or(Lsn(0))).await;
        position
    }

    /// Lets a standby replay up to a position and write its pages, as far as that is possible soon.
    pub(super) async fn restartpoint(&self, position: Lsn) {
        let is_delayed = self.replay_delay_ms(&self.record()) > 0;
        let work = async {
            let (session, began) = (self.session().await?, Instant::now());
            if session.is_primary().await? {
                return anyhow::Ok(());
            }
            while !is_delayed
                && session.replay_lsn().await? < position
                && began.elapsed() < REPLAY_LIMIT
            {
                sleep(REPLAY_POLL).await;
            }
            // The second one finds no new checkpoint record. It then advances the minimum recovery
            // position to the replay position.
            session.checkpoint().await?;
            session.checkpoint().await?;
            anyhow::Ok(())
        };
        if let Ok(Err(error)) = timeout(CHECKPOINT_LIMIT, work).await {
            tracing::debug!(%error, "could not make a restartpoint");
        }
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn messages_of_release_0_4_0_keep_every_field() {
        use sempre_test_support::released::assert_state_file;
        assert_state_file::<Vec<super::Request>>("c1b24fc4", "page-requests");
        assert_state_file::<Vec<super::Answer>>("c1b24fc4", "page-answers");
    }
}
