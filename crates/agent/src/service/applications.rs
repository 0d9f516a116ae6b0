//! Creates the accounts of applications, and performs the steps of a failover drill on the primary.

use super::Service;
use anyhow::{Context, Result, ensure};
use rustix::process::{Pid, Signal, kill_process};
use sempre_api::{
    ActionError, Backend, Details, Done,
    application::{ApplicationRequest, crash_obstacle},
    codes,
    status::status,
};
use sempre_engine::peer_call::{read, write};
use sempre_model::command::Change;
use std::time::Duration;

/// The peer call that passes an [`ApplicationRequest`] to the primary.
pub const APPLICATION: &str = "application";
/// Creating or dropping a database can include a checkpoint.
const TIMEOUT: Duration = Duration::from_secs(80);

impl Service {
    pub(super) async fn application(
        &self,
        request: ApplicationRequest,
    ) -> Result<Done, ActionError> {
        let done = async {
            let primary = self.record().primary.clone().context("the cluster has no primary")?;
            let done = match primary == self.host.config.name {
                true => self.application_here(request).await,
                false => read(
                    &self.host.peers.call(&primary, APPLICATION, write(&request)?, TIMEOUT).await?,
                )?,
            };
            done.map_err(anyhow::Error::msg)
        };
        done.await.map_err(|why| codes::REFUSED.error("the request failed", why.to_string()))
    }

    pub(super) async fn application_here(
        &self,
        request: ApplicationRequest,
    ) -> Result<Done, String> {
        self.perform(request).await.map_err(|error| format!("{error:#}"))
    }

    async fn perform(&self, request: ApplicationRequest) -> Result<Done> {
        let (current, me) = (self.record().generation.0, &self.host.config.name);
        ensure!(self.verify_route(current), "{me} is not the serving primary");
        let instance =
            || self.instance.as_ref().ok_or_else(|| anyhow::anyhow!(sempre_engine::NO_DATABASE));
        match request {
            ApplicationRequest::Create(account) => {
                account.check().map_err(anyhow::Error::msg)?;
                let engine = self.driver.engine().capabilities();
                ensure!(
                    account.networks.is_empty() || engine.checks_client_address && !engine.hba,
                    "an account of {} cannot be limited to networks",
                    engine.name
                );
                let created = instance()?.create_account(&account).await?;
                let result = if created { "was created" } else { "exists, and keeps its password" };
                let data = Some(Details::Account { created });
                Ok(Done { data, ..Done::said(format!("user {} {result}", account.user)) })
            }
            ApplicationRequest::EndDrill {} => {
                instance()?.drop_drill_account().await?;
                Ok(Done::said("the user and the database of the drill were removed"))
            }
            ApplicationRequest::CrashPrimary { generation } => {
                ensure!(generation == current, "the primary has changed");
                if let Some(why) = crash_obstacle(&status(&Backend::snapshot(self))) {
                    anyhow::bail!(why);
                }
                let text = format!("a failover drill kills the database of {me}");
                self.propose(Change::Note { rule: "drill".into(), text: text.clone() }).await?;
                let pid =
                    self.host.server_pid().and_then(|pid| Pid::from_raw(pid.try_into().ok()?));
                kill_process(pid.context("the database is not running")?, Signal::KILL)?;
                Ok(Done::said(text))
            }
        }
    }
}
