//! Reconnects the receiver of a standby while its applier is busy.
//!
//! MySQL can change the source and the account meanwhile. MariaDB can only restart the receiver and
//! switch its acknowledgements. A MariaDB standby that has left the sync set therefore keeps its
//! synchronous account, and the primary admits one connection without acknowledgements (ADR 32).

use crate::{
    Flavour, History, Instance, ReplicationState, Result, Session, Upstream, account, member_of,
    quoted, replication::standby::Status, server::parameters::is_same,
};
use sempre_model::MemberId;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The polling interval.
const POLL: Duration = Duration::from_millis(5);
/// The longest time for which a locked account is open for one login. Jobs wait meanwhile.
const ADMIT_TIMEOUT: Duration = Duration::from_millis(500);

/// The connection that a receiver is configured for.
#[derive(Debug)]
pub struct Receiver {
    /// The source's address.
    pub host: String,
    /// The source's port.
    pub port: u16,
    /// It logs in with a synchronous account.
    pub has_sync_account: bool,
}

impl Status {
    /// Whether the applier runs without an error or a delay, on what a member has sent since the
    /// server started.
    pub(crate) fn is_sound(&self, flavour: Flavour) -> bool {
        let is_broken = matches!(
            self.link(),
            ReplicationState::Broken(_)
                | ReplicationState::Diverged(_)
                | ReplicationState::Purged(_)
        );
        let is_recent = self.has_received || flavour == Flavour::Mariadb;
        self.applies
            && self.delay_s == 0
            && is_recent
            && member_of(&self.user).is_some()
            && !is_broken
    }
}

impl History {
    /// Whether a server with this history has applied all of `received`.
    pub(crate) fn covers(&self, received: &History) -> bool {
        received.is_within(self) && self.end().1 >= received.end().1
    }
}

impl Session {
    async fn sound_status(&mut self) -> Result<Option<Status>> {
        Ok(self.status().await?.filter(|status| status.is_sound(self.flavour)))
    }

    /// The receiver, if it can be restarted without the applier.
    pub async fn restartable_receiver(&mut self) -> Result<Option<Receiver>> {
        Ok(self.sound_status().await?.map(|status| Receiver {
            has_sync_account: status.user.starts_with(crate::SYNC),
            host: status.host,
            port: status.port,
        }))
    }

    /// Whether the applier works for all of `period` on what has been received so far.
    pub async fn stays_busy(&mut self, period: Duration) -> Result<bool> {
        let (ends, mut received) = (Instant::now() + period, None);
        while let Some(status) = self.sound_status().await? {
            if self.committed().await?.covers(received.get_or_insert(status.received)) {
                break;
            }
            if Instant::now() >= ends {
                return Ok(true);
            }
            sleep(POLL).await;
        }
        Ok(false)
    }

    /// Whether the receiver offers acknowledgements when it connects.
    pub async fn acknowledges(&mut self) -> Result<bool> {
        let now =
            self.query(&self.translate("SELECT @@global.rpl_semi_sync_slave_enabled")).await?;
        Ok(is_same(now.value(), "ON"))
    }

    /// Restarts the receiver with or without acknowledgements.
    pub async fn restart_receiver(&mut self, acknowledges: bool) -> Result<()> {
        self.stop_receiving().await?;
        self.set_acknowledges(acknowledges).await?;
        self.start_receiver().await
    }

    /// Reconnects to the primary immediately instead of after the one-second retry interval.
    pub async fn connect_again(&mut self) -> Result<()> {
        self.stop_receiving().await?;
        self.start_receiver().await
    }

    /// Does nothing if the applier has stopped, because MariaDB would then discard the relay log.
    async fn start_receiver(&mut self) -> Result<()> {
        let applies = self.status().await?.is_some_and(|status| status.applies);
        self.run(applies.then(|| self.translate("START SLAVE IO_THREAD"))).await
    }

    /// On a primary, lets `member` log in once with its locked synchronous account. The member must
    /// have switched its acknowledgements off. The caller must not cancel this.
    pub async fn admit_once(&mut self, member: &MemberId) -> Result<()> {
        let name = account(member, true);
        if self.accounts().await?.get(&name) != Some(&true) {
            return Ok(());
        }
        let alter = |how| vec![format!("ALTER USER {}@'%' ACCOUNT {how}", quoted(&name))];
        let newest = format!(
            "SELECT MAX(ID) FROM information_schema.PROCESSLIST WHERE COMMAND = 'Binlog Dump' AND USER = {}",
            quoted(&name)
        );
        let before = self.query(&newest).await?;
        self.run_unlogged(alter("UNLOCK")).await?;
        let ends = Instant::now() + ADMIT_TIMEOUT;
        while Instant::now() < ends && self.query(&newest).await.is_ok_and(|now| now == before) {
            sleep(POLL).await;
        }
        self.run_unlogged(alter("LOCK")).await
    }
}

impl Instance {
    /// Makes the stopped receiver of MySQL connect to `upstream`. The applier keeps running.
    pub async fn redirect_receiver(
        &self,
        session: &mut Session,
        upstream: &Upstream,
    ) -> Result<()> {
        session.set_acknowledges(upstream.counts).await?;
        let options = self.source_options(session.flavour, upstream);
        session.run([format!("CHANGE REPLICATION SOURCE TO {options}")]).await?;
        session.run(["START REPLICA IO_THREAD"]).await
    }
}
