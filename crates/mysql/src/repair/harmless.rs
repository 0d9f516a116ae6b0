//! Removes errant transactions that changed no data, such as `FLUSH`, from a standby's history.
//!
//! Neither server can forget a single GTID. The binary log is therefore reset, and begins again
//! with the remaining history, as that of a clone does. The relay log is kept. If the agent exits
//! between the two statements, the standby counts as reset, and is cloned.

mod scan;

pub(crate) use scan::state_before;

use crate::{
    Error, Flavour, History, Instance, Result, Session, quoted, server::disk::write_durably,
};
use tokio::task::spawn_blocking;

/// The file with the highest number of MySQL's own GTIDs that was removed, as a GTID.
const REMOVED: &str = "sempre-removed-gtid";

impl Instance {
    /// Removes the errant transactions of this standby if none of them changed data. Returns
    /// whether it did. MySQL recognizes those of another server only by `upstream`'s history. With
    /// it, the receiver must be stopped, and the relay log must be applied.
    pub async fn forget_harmless(
        &self,
        password: &str,
        upstream: Option<&History>,
    ) -> Result<bool> {
        if self.fault().is_some() || !self.is_marked_standby() {
            return Ok(false);
        }
        // The read lock ends with this session, also after an error.
        let mut session = self.session(password).await?;
        let forgotten = self.forget_in(&mut session, upstream).await;
        session.close().await;
        forgotten
    }

    async fn forget_in(&self, session: &mut Session, upstream: Option<&History>) -> Result<bool> {
        let (own, kept) = self.split_history(session, upstream).await?;
        let errant = own.errant_beyond(&kept);
        if errant.is_empty() || self.shared.position.lock().await.harmful == errant {
            return Ok(false);
        }
        let is_inherited = own.standbys().iter().any(|id| *id != self.standby_id());
        let logs = self.binary_logs()?;
        let scan = spawn_blocking(move || scan::is_harmless(&logs, &own, &kept)).await;
        let scan = scan.map_err(|error| Error::InvalidState(error.to_string()))?;
        if !scan.map_err(Error::io("read the binary logs in", &self.layout.data_dir))? {
            self.shared.position.lock().await.harmful = errant;
            return Ok(false);
        }
        if is_inherited {
            // The receiver's position includes them.
            session.stop_receiving().await?;
        }
        session.wait_briefly().await?;
        let status = session.status().await?;
        let resumes = status.is_some_and(|now| now.is_receiver_running() && !now.is_paused());
        session.stop_applying().await?;
        let replaced = self.replace_history(session, upstream, &errant).await;
        session.run(["UNLOCK TABLES"]).await?;
        if self.flavour() == Flavour::Mysql && upstream.is_some() && matches!(replaced, Ok(true)) {
            // The received set still has the removed GTIDs, which would count as unapplied forever.
            session.run(["RESET REPLICA ALL"]).await?;
        }
        // Without a running receiver, MariaDB would discard the relay log.
        if resumes && session.status().await?.is_some_and(|now| now.is_receiver_running()) {
            session.run([session.translate("START SLAVE SQL_THREAD")]).await?;
        }
        replaced
    }

    /// The history, with and without errant transactions.
    async fn split_history(
        &self,
        session: &mut Session,
        upstream: Option<&History>,
    ) -> Result<(History, History)> {
        let own = session.committed().await?;
        let kept = match (self.flavour(), upstream) {
            (Flavour::Mariadb, _) => own.clone().without_errant(),
            (Flavour::Mysql, Some(theirs)) => {
                own.set().without(&own.set().without(theirs.set())).into()
            }
            (Flavour::Mysql, None) => {
                let known = self.marks().and_then(|marks| marks.own).unwrap_or(u64::MAX);
                own.clone().without_after(&session.server_uuid().await?, known)
            }
        };
        Ok((own, kept))
    }

    /// Does nothing if a client has written since the transactions `errant` were read.
    async fn replace_history(
        &self,
        session: &mut Session,
        upstream: Option<&History>,
        errant: &str,
    ) -> Result<bool> {
        let mut seen = self.shared.position.lock().await;
        session.run(["FLUSH TABLES WITH READ LOCK"]).await?;
        let (own, kept) = self.split_history(session, upstream).await?;
        if own.errant_beyond(&kept) != errant {
            return Ok(false);
        }
        let (reset, variable) = match self.flavour() {
            Flavour::Mariadb => ("RESET MASTER", "gtid_binlog_state"),
            Flavour::Mysql => {
                let uuid = session.server_uuid().await?;
                let last = own.last_of(&uuid).max(self.removed().last_of(&uuid));
                if last > 0 {
                    let gtid = format!("{uuid}:{last}");
                    write_durably(&self.layout.data_dir.join(REMOVED), gtid.as_bytes())?;
                }
                ("RESET BINARY LOGS AND GTIDS", "gtid_purged")
            }
        };
        session.disconnect_standbys().await?;
        session
            .run([reset, &format!("SET GLOBAL {variable} = {}", quoted(&kept.to_string()))])
            .await?;
        self.accept_reset(session, &mut seen).await?;
        let text = format!(
            "statements that changed no data were run on this standby ({errant}); they have been removed from its history"
        );
        session.repairs().report("forget-errant", text);
        Ok(true)
    }

    fn removed(&self) -> History {
        let text = std::fs::read_to_string(self.layout.data_dir.join(REMOVED));
        text.ok().and_then(|text| text.parse().ok()).unwrap_or_default()
    }

    /// Before a promotion, uses up the GTIDs that were removed. A replica or a backup of this MySQL
    /// standby may have them, and would skip a new transaction with the same GTID.
    pub async fn retire_removed_gtids(&self, session: &mut Session) -> Result<()> {
        let removed = self.removed();
        if removed == History::default() {
            return Ok(());
        }
        let uuid = session.server_uuid().await?;
        for number in session.last_own_number().await? + 1..=removed.last_of(&uuid) {
            let next = format!("SET gtid_next = '{uuid}:{number}'");
            session.run([&next, "BEGIN", "COMMIT", "SET gtid_next = 'AUTOMATIC'"]).await?;
        }
        Ok(())
    }
}
