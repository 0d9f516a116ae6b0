//! Refuses a restart after which the database would not start.

use super::Service;
use crate::monitor::programs::{CHECK_TIMEOUT, check_restart};
use bytes::Bytes;
use futures_util::future::join_all;
use sempre_api::{ActionError, codes};
use sempre_model::MemberId;
use std::time::Duration;

/// The peer call that checks whether a member's database would start again.
pub const CHECK_RESTART: &str = "restart/check";
/// The wait for another member, which must outlast its check.
const CALL_TIMEOUT: Duration = Duration::from_secs(CHECK_TIMEOUT.as_secs() + 5);

impl Service {
    /// Checks this member's database. A restart does no harm to one that is not running.
    pub(super) async fn check_own_restart(&self) -> Result<(), String> {
        match self.instance.as_ref().filter(|_| self.host.is_running()) {
            Some(instance) => check_restart(&**instance).await,
            None => Ok(()),
        }
    }

    /// Fails if the database of `member` would not start again.
    pub(super) async fn check_return(&self, member: &MemberId) -> Result<(), ActionError> {
        let what = format!("{member} was not restarted");
        let checked = match *member == self.host.config.name {
            true => self.check_own_restart().await,
            false => self.ask_for_check(member).await.map_err(|error| {
                let why = format!("it is unknown whether its database would start again: {error}");
                codes::REFUSED.error(what.clone(), why).next("Repeat the command.")
            })?,
        };
        checked.map_err(|why| {
            let why = format!("the database of {member} would not start again: {why}");
            let next = format!("Correct that on {member}. Its database keeps running until then.");
            codes::REFUSED.error(what, why).next(next)
        })
    }

    /// Fails if the database of any member would not start again. A rolling restart checks all of
    /// them first, because its switchover stops the primary without a request for a restart.
    pub(super) async fn check_return_of_all(&self) -> Result<(), ActionError> {
        let record = self.record();
        let checks = record.members.keys().map(|member| self.check_return(member));
        join_all(checks).await.into_iter().collect()
    }

    /// The result of another member's check. A silent member carries out the request when it returns.
    async fn ask_for_check(&self, member: &MemberId) -> anyhow::Result<Result<(), String>> {
        let is_silent = self.snapshot.borrow().with_view(|view| !view.fresh(member));
        if is_silent {
            return Ok(Ok(()));
        }
        let answer =
            self.host.peers.call(member, CHECK_RESTART, Bytes::new(), CALL_TIMEOUT).await?;
        Ok(serde_json::from_slice(&answer)?)
    }
}
