//! Handles the requests of a major upgrade of the database.

use super::Service;
use sempre_api::{
    ActionError, codes,
    upgrade::{UpgradeRequest, UpgradeState},
};
use sempre_decide::{
    LeaderView,
    major_upgrade::{all_ready_for, check, conversion_limit_ms},
    site,
};
use sempre_engine::{
    Host,
    peer_call::{read, write},
    upgrade::{CheckPoll, CheckRequest, CheckState, Checked, POLL_CHECK},
};
use sempre_model::{MemberId, command::Change, major_upgrade::UpgradeChange};
use sempre_net::RpcError;
use std::{
    hash::{BuildHasher, BuildHasherDefault, DefaultHasher},
    path::Path,
    time::Duration,
};
use tokio::{task::JoinSet, time::sleep};

const WHAT: &str = "nothing was upgraded";
/// The timeout of one poll of a member's check.
const POLL_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause after a poll that a member did not answer.
const RETRY_PAUSE: Duration = Duration::from_millis(500);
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
        super::checks::check_primary_site(&self.record(), WHAT)
            .map_err(|error| error.next("Run the command at the primary site."))?;
        match request {
            UpgradeRequest::Check { bin_dir, id } => {
                let Checked { release, rehearsal_ms, warnings, .. } =
                    match self.check_members(&bin_dir, false, id).await? {
                        Ok(checked) => checked,
                        Err(progress) => return Ok(UpgradeState::Checking { progress }),
                    };
                let rehearsal_ms = rehearsal_ms.unwrap_or_default();
                let limit_ms = conversion_limit_ms(&self.record().policy);
                if rehearsal_ms > limit_ms / 2 {
                    return Err(refusal(format!(
                        "the rehearsal took {rehearsal_ms} ms, so held clients could time out; set route_hold_timeout_ms to at least {}",
                        rehearsal_ms * 4
                    )));
                }
                let record = self.record();
                let delayed = record.data_members_of_all_sites().filter(|m| m.tags.is_delayed());
                let delayed = delayed.map(|member| member.name.to_string()).collect();
                Ok(UpgradeState::Checked { release, rehearsal_ms, delayed, warnings })
            }
            UpgradeRequest::Begin { bin_dir, id } => {
                let expect = self.record().generation;
                let major = match self.check_members(&bin_dir, true, id).await? {
                    Ok(checked) => checked.major,
                    Err(progress) => return Ok(UpgradeState::Checking { progress }),
                };
                // A standby may have fallen behind during the checkpoints.
                self.check_cluster().await?;
                let begin = UpgradeChange::Begin { expect, bin_dir: bin_dir.into(), major };
                let record = self.propose(Change::Upgrade(begin)).await?;
                let version = record.upgrades.last.as_ref().map_or(0, |upgrade| upgrade.version);
                Ok(UpgradeState::Converting { version })
            }
            UpgradeRequest::Commit { version } => self.commit_upgrade(version).await,
        }
    }

    async fn check_cluster(&self) -> Result<MemberId, ActionError> {
        self.with_fresh_state(|state| state.with_view(check).map_err(refusal)).await
    }

    /// Has all members check concurrently, and returns the primary's answer. With an `id`, it
    /// returns the progress instead of waiting. Only the members keep the state of a check, so any
    /// member can answer the next request.
    async fn check_members(
        &self,
        bin_dir: &str,
        prepare: bool,
        id: Option<u64>,
    ) -> Result<Result<Checked, String>, ActionError> {
        if !Path::new(bin_dir).is_absolute() {
            return Err(
                codes::BAD_REQUEST.error(WHAT, format!("{bin_dir} is not an absolute path"))
            );
        }
        self.with_fresh_state(|state| {
            state.with_view(|view| site::partner(view).map(drop)).map_err(refusal)
        })
        .await?;
        let request = CheckRequest { bin_dir: bin_dir.into(), prepare };
        // A client may use one ID for all its requests.
        let own = id.unwrap_or_else(rand::random);
        let run = BuildHasherDefault::<DefaultHasher>::default().hash_one((own, bin_dir, prepare));
        loop {
            let key = (run, self.record().generation.0);
            let mut states = self.poll_members(CheckPoll { key, start: None }).await;
            if states.iter().any(|(_, state)| matches!(state, CheckState::Unknown)) {
                self.check_cluster().await?;
                let start = Some(request.clone());
                states = self.poll_members(CheckPoll { key, start }).await;
            }
            match combine(bin_dir, states).map_err(refusal)? {
                Err(_) if id.is_none() => {}
                result => return Ok(result),
            }
        }
    }

    /// The state of each member's check, the primary's first.
    async fn poll_members(&self, poll: CheckPoll) -> Vec<(MemberId, CheckState)> {
        let (record, mut calls) = (self.record(), JoinSet::new());
        for member in record.data_members_of_all_sites() {
            let (name, poll) = (member.name.clone(), poll.clone());
            let (host, checks) = (self.host.clone(), self.upgrade_checks.clone());
            calls.spawn(async move {
                let state = match name == host.config.name {
                    true => Ok(checks.poll(poll).await),
                    false => poll_remote(&host, &name, &poll).await,
                };
                (name, state.unwrap_or_else(|error| CheckState::Ended(Err(error.to_string()))))
            });
        }
        let mut states = calls.join_all().await;
        states.sort_by_key(|(name, _)| (Some(name) != record.primary.as_ref(), name.clone()));
        states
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

/// The state of another member's check. It is unknown if the member does not answer.
async fn poll_remote(
    host: &Host,
    member: &MemberId,
    poll: &CheckPoll,
) -> Result<CheckState, RpcError> {
    match host.peers.call(member, POLL_CHECK, write(poll)?, POLL_TIMEOUT).await {
        Ok(answer) => read(&answer),
        Err(error) if error.answered().is_some() => Ok(CheckState::Ended(Err(error.to_string()))),
        Err(_) => {
            sleep(RETRY_PAUSE).await;
            Ok(CheckState::Unknown)
        }
    }
}

/// The first member's answer with the warnings of all, or else the progress. Fails if a member
/// cannot upgrade.
fn combine(
    bin_dir: &str,
    states: Vec<(MemberId, CheckState)>,
) -> Result<Result<Checked, String>, String> {
    let mut first: Option<(MemberId, Checked)> = None;
    let mut steps = Vec::new();
    for (name, state) in states {
        match state {
            CheckState::Unknown => steps.push(format!("{name}: no answer")),
            CheckState::Running(step) => steps.push(format!("{name}: {step}")),
            CheckState::Ended(Err(why)) => return Err(format!("{name}: {why}")),
            CheckState::Ended(Ok(checked)) => {
                let (release, mut warnings) = (checked.release.clone(), checked.warnings.clone());
                let (other, known) = first.get_or_insert((name.clone(), checked));
                warnings.retain(|warning| !known.warnings.contains(warning));
                known.warnings.extend(warnings);
                if known.release != release {
                    let known = &known.release;
                    return Err(format!(
                        "{bin_dir} has version {known} on {other}, but {release} on {name}"
                    ));
                }
            }
        }
    }
    match first {
        _ if !steps.is_empty() => Ok(Err(steps.join("; "))),
        Some((_, checked)) => Ok(Ok(checked)),
        None => Err("no member has a database".into()),
    }
}
