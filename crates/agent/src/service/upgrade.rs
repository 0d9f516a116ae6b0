//! Handles the requests of a major upgrade of the database.

use super::Service;
use bytes::Bytes;
use sempre_api::{
    ActionError, codes,
    upgrade::{UpgradeRequest, UpgradeState},
};
use sempre_decide::{
    LeaderView,
    major_upgrade::{all_ready_for, check, conversion_limit_ms},
};
use sempre_engine::{
    peer_call::{read, write},
    upgrade::{CHECK, CheckRequest, Checked},
};
use sempre_model::{FeatureLevel, MemberId, command::Change, major_upgrade::UpgradeChange};
use sempre_net::RpcError;
use std::{path::Path, time::Duration};
use tokio::task::JoinSet;

const WHAT: &str = "nothing was upgraded";
/// The longest wait for a member's check. A REST request ends after 90 s.
const CHECK_TIMEOUT: Duration = Duration::from_secs(85);
/// The longest wait of one request for the members to become ready.
const READY_WAIT: Duration = Duration::from_secs(1);

fn refusal(why: String) -> ActionError {
    codes::REFUSED.error(WHAT, why).next("Remove the cause, and run the command again.")
}

impl Service {
    pub(super) async fn upgrade_step(
        &self,
        request: UpgradeRequest,
    ) -> Result<UpgradeState, ActionError> {
        if !self.record().capabilities().major_upgrade {
            let why = format!("{} is upgraded one member at a time", self.record().engine().name());
            let next = "Install the new version, and run `sempre restart --rolling`.";
            return Err(codes::ENGINE_CANNOT.error(WHAT, why).next(next));
        }
        self.check_feature_level(FeatureLevel::MAJOR_UPGRADE)?;
        match request {
            UpgradeRequest::Check { bin_dir } => {
                let Checked { release, rehearsal_ms, .. } =
                    self.check_members(&bin_dir, false).await?;
                let rehearsal_ms = rehearsal_ms.unwrap_or_default();
                let limit_ms = conversion_limit_ms(&self.record().policy);
                if rehearsal_ms > limit_ms / 2 {
                    return Err(refusal(format!(
                        "the rehearsal took {rehearsal_ms} ms, so held clients could time out; set route_hold_timeout_ms to at least {}",
                        rehearsal_ms * 4
                    )));
                }
                Ok(UpgradeState::Checked { release, rehearsal_ms })
            }
            UpgradeRequest::Begin { bin_dir } => {
                let expect = self.record().generation;
                let major = self.check_members(&bin_dir, true).await?.major;
                let begin = UpgradeChange::Begin { expect, bin_dir: bin_dir.into(), major };
                let record = self.propose(Change::Upgrade(begin)).await?;
                let version = record.upgrades.last.as_ref().map_or(0, |upgrade| upgrade.version);
                Ok(UpgradeState::Converting { version })
            }
            UpgradeRequest::Commit { version } => self.commit_upgrade(version).await,
        }
    }

    /// Has all members check concurrently. Returns the primary's answer.
    async fn check_members(&self, bin_dir: &str, prepare: bool) -> Result<Checked, ActionError> {
        if !Path::new(bin_dir).is_absolute() {
            return Err(
                codes::BAD_REQUEST.error(WHAT, format!("{bin_dir} is not an absolute path"))
            );
        }
        let primary =
            self.with_fresh_state(|state| state.with_view(check).map_err(refusal)).await?;
        let body = write(&CheckRequest { bin_dir: bin_dir.into(), prepare });
        let body = body.map_err(|error| refusal(error.to_string()))?;
        let mut calls = JoinSet::new();
        for member in self.record().data_members() {
            let (name, body) = (member.name.clone(), body.clone());
            let (host, instance) = (self.host.clone(), self.instance.clone());
            calls.spawn(async move {
                let answer: Result<Bytes, String> = if name == host.config.name {
                    let answer = instance.peer_call(CHECK, &name, &body).await;
                    let unknown = || Err(RpcError::UnknownMethod(CHECK.into()));
                    answer.unwrap_or_else(unknown).map_err(|error| error.to_string())
                } else {
                    let answer = host.peers.call(&name, CHECK, body, CHECK_TIMEOUT).await;
                    answer.map_err(|error| error.to_string())
                };
                let parse = |answer: Bytes| -> Result<Checked, String> {
                    read(&answer).unwrap_or_else(|error| Err(error.to_string()))
                };
                (name, answer.and_then(parse))
            });
        }
        let mut answers = calls.join_all().await;
        answers.sort_by_key(|(name, _)| (*name != primary, name.clone()));
        let mut first: Option<(MemberId, Checked)> = None;
        for (name, answer) in answers {
            let checked = answer.map_err(|why| refusal(format!("{name}: {why}")))?;
            let release = checked.release.clone();
            let (other, known) = first.get_or_insert((name.clone(), checked));
            if known.release != release {
                let known = &known.release;
                return Err(refusal(format!(
                    "{bin_dir} has version {known} on {other}, but {release} on {name}"
                )));
            }
        }
        first.map(|(_, checked)| checked).ok_or_else(|| refusal("no member has a database".into()))
    }

    async fn commit_upgrade(&self, version: u64) -> Result<UpgradeState, ActionError> {
        let is_ready = |view: &LeaderView| {
            let upgrade = view.record.upgrades.running().filter(|u| u.version == version);
            upgrade.is_some_and(|upgrade| all_ready_for(view, upgrade).is_some())
        };
        let record = match self.wait_until(READY_WAIT, is_ready).await {
            true => self.propose(Change::Upgrade(UpgradeChange::Commit { version })).await?,
            false => self.record(),
        };
        let last = record.upgrades.last.as_ref().filter(|upgrade| upgrade.version >= version);
        Ok(match last.map(|upgrade| (upgrade, upgrade.failure.clone())) {
            Some((upgrade, _)) if upgrade.version > version => {
                return Err(refusal("another upgrade has begun since".into()));
            }
            Some((_, Some(why))) => UpgradeState::Aborted { why },
            Some((upgrade, None)) if upgrade.ended.is_some() => UpgradeState::Committed,
            _ => UpgradeState::Converting { version },
        })
    }
}
