//! Protects the data of a joining Galera member from a full state transfer.

use crate::{MysqlJob, MysqlServer, standbys::note};
use anyhow::{Context, Result};
use bytes::Bytes;
use sempre_model::{MemberId, command::Change};
use sempre_mysql::{GaleraPosition, Lineage, StateTransfer, gtid::position};
use std::time::Duration;

/// Asks which [`StateTransfer`] a member would give a server at a [`GaleraPosition`].
pub const TRANSFER: &str = "mysql/galera-transfer";
/// The timeout of that call. The join is repeated if the primary does not answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);

impl MysqlServer {
    /// Answers [`TRANSFER`].
    pub(crate) async fn serve_transfer(&self, body: &[u8]) -> Result<Bytes> {
        let joiner: GaleraPosition = serde_json::from_slice(body)?;
        let mut session = self.session().await?;
        let mut transfer = self.instance.transfer_to(&mut session, &joiner).await?;
        if transfer == StateTransfer::Diverged {
            // This server may not have applied everything that it has received.
            self.session().await?.catch_up().await?;
            transfer = self.instance.transfer_to(&mut session, &joiner).await?;
        }
        session.close().await;
        Ok(serde_json::to_vec(&transfer)?.into())
    }

    /// Calls [`TRANSFER`].
    async fn transfer_from(&self, donor: &MemberId, own: &GaleraPosition) -> Result<StateTransfer> {
        let body = serde_json::to_vec(own)?.into();
        Ok(serde_json::from_slice(&self.peers.call(donor, TRANSFER, body, ANSWER_TIMEOUT).await?)?)
    }
}

impl MysqlJob {
    /// Saves what a full state transfer would destroy, and waits for this member's turn. `stand` is
    /// the position from which the server can resume. It is cleared if the data must be replaced.
    pub(crate) async fn prepare_transfer(
        &mut self,
        stand: &mut Option<GaleraPosition>,
        group: &Lineage,
    ) -> Result<Option<Change>> {
        let instance = self.server.instance.clone();
        let own = match stand.clone() {
            // Data that cannot even be recovered are replaced.
            None => instance.last_position().await.ok().flatten(),
            own => own,
        };
        // An in-place restore has given up the old history on purpose.
        let transfer = match own.filter(|_| !self.was_restored_since(self.applied.checked_for.0)) {
            Some(own) if self.has_left(position(own.last), group)? => Some(StateTransfer::Diverged),
            Some(own) => self.best_transfer(&own).await?,
            None => None,
        };
        if stand.is_some() && transfer.is_none_or(|it| it == StateTransfer::Incremental) {
            return Ok(None);
        }
        self.refuse_foreign().await?;
        if let Some(primary) = &self.record.primary {
            self.keep_unique_tables(primary).await?;
        }
        let has_diverged = transfer == Some(StateTransfer::Diverged);
        let copy = self.plan_saved_copy(has_diverged || instance.was_found_inconsistent(), None)?;
        self.wait_for_repair_turn().await;
        // The transfer itself would delete the data, without a scrub of the donor.
        *stand = None;
        let Some(name) = copy else { return Ok(None) };
        Ok(Some(note(self.save_copy(&name).await?)))
    }

    /// The best transfer that any member offers, because Galera prefers a donor that can send an
    /// incremental one. `None` if no member has answered.
    async fn best_transfer(&self, own: &GaleraPosition) -> Result<Option<StateTransfer>> {
        let me = &self.server.instance.me;
        let others = self.others_in_group()?;
        let primary = self.record.primary.as_ref().filter(|primary| *primary != me);
        let mut donors: Vec<_> = others.iter().map(|member| &member.name).collect();
        donors.sort_by_key(|name| Some(*name) != primary);
        let mut best = None;
        for donor in donors {
            let offered = match self.server.transfer_from(donor, own).await {
                Ok(offered) => offered,
                Err(error) if Some(donor) == primary => {
                    return Err(error).context("could not compare the position with the group's");
                }
                Err(_) => continue,
            };
            best = Some(best.map_or(offered, |best: StateTransfer| best.min(offered)));
            if offered == StateTransfer::Incremental {
                break;
            }
        }
        Ok(best)
    }
}
