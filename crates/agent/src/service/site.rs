//! Handles the requests about a second site: pairing, site switchover and site failover.

use super::{Service, maintenance};
use crate::peer::{PairAnswer, PairRequest, PrimarySite, SITE_SWITCHOVER};
use sempre_api::{
    ActionError, Backend,
    action::TOKEN_TTL_MAX_SECONDS,
    codes,
    site::{FailoverPoint, SiteAnswer, SiteRequest, replica_set, site_status},
};
use sempre_decide::{
    LeaderView,
    site::{self, takeover},
};
use sempre_engine::{
    AgentSnapshot,
    peer_call::{read, write},
};
use sempre_member::clock;
use sempre_model::{
    ClusterState, FeatureLevel, Lsn, Phase, Timeline,
    cluster_state::Switchover,
    command::Change,
    operation::Kind,
    site::{LogPosition, Pair, SiteChange, Takeover},
};
use sempre_net::{RpcError, SiteToken};
use std::time::Duration;
use tokio::time::{Instant, sleep};

const NO_SWITCHOVER: &str = "no site switchover was started";
const NO_FAILOVER: &str = "no site failover was started";
/// The timeout of a request to the other site.
const CALL_TIMEOUT: Duration = Duration::from_secs(15);
/// The longest wait for the last signs of life of a lost site to expire.
const SILENCE_WAIT: Duration = Duration::from_millis(takeover::WRITABLE_MS + site::REACHABLE_MS);
/// A sign of life counts if it is this much newer than the request or the previous sign, ms. An
/// earlier one may have been on its way when the site failed.
const CONFIRMED_AFTER_MS: u64 = 500;
/// A site failover is refused after this many signs of life. A single one can come from a member
/// that is changing its upstream.
const SIGNS_MAX: u32 = 2;
/// The interval between two checks of a waiting request.
const RECHECK: Duration = Duration::from_millis(50);

fn paired<'a>(record: &'a ClusterState, what: &str) -> Result<&'a Pair, ActionError> {
    record.pair().ok_or_else(|| {
        let next = "Run `sempre site token` here, and `sempre init --standby-of TOKEN` at the second site.";
        codes::REFUSED.error(what, "the cluster is not paired with another site").next(next)
    })
}

fn refusal(error: impl Into<ActionError>) -> RpcError {
    RpcError::from(error.into())
}

impl Service {
    pub(super) async fn site_request(
        &self,
        request: SiteRequest,
    ) -> Result<SiteAnswer, ActionError> {
        if self.record().topology().spans_sites() {
            return Err(replica_set::refusal(&request, &site_status(&Backend::snapshot(self))));
        }
        let (mut token, mut point, mut unreplayed) = (None, None, Vec::new());
        match request {
            SiteRequest::Token { ttl_seconds } => token = Some(self.site_token(ttl_seconds).await?),
            SiteRequest::Switchover { epoch, force } if self.record().is_standby_site() => {
                self.ask_for_switchover(epoch, force).await?;
            }
            SiteRequest::Switchover { epoch, force } => {
                self.hand_over_site(epoch, force).await?;
            }
            SiteRequest::CheckFailover => {
                // An unreachable repository costs no time while the signs of life expire.
                let repositories = self.check_repositories(NO_FAILOVER);
                let (checked, repositories, ends) =
                    tokio::join!(self.check_site_failover(None), repositories, self.archive_ends());
                let (_, takeover) = point.insert(checked?);
                unreplayed = self.unreplayed(ends, takeover.position);
                repositories?;
            }
            SiteRequest::Failover(shown) => point = Some(self.site_failover(shown).await?),
            SiteRequest::Remove => self.remove_site().await?,
        }
        let point = point.map(|(point, _)| point);
        Ok(SiteAnswer { status: site_status(&Backend::snapshot(self)), token, point, unreplayed })
    }

    async fn site_token(&self, ttl_seconds: u64) -> Result<String, ActionError> {
        if !(1..=TOKEN_TTL_MAX_SECONDS).contains(&ttl_seconds) {
            let why = "the lifetime must be from 1 second to 30 days";
            return Err(codes::BAD_REQUEST.error("no site token was issued", why));
        }
        let (token, entry) = self.new_token(ttl_seconds)?;
        self.propose(SiteChange::IssueToken(entry).into()).await?;
        Ok(SiteToken(token).to_string())
    }

    /// Tells the holder of a site token what it must be able to run. Nothing changes.
    pub(super) async fn describe_site(
        &self,
        request: &PairRequest,
    ) -> Result<PrimarySite, RpcError> {
        let record = self.consensus.read_barrier().await;
        let record = record.map_err(|error| RpcError::Failed(error.to_string()))?;
        record.check_site_token(&request.secret_hash, clock::now_unix_ms()).map_err(refusal)?;
        record.check_pairing().map_err(refusal)?;
        if let Some(why) = record.conflicting_operation(Kind::Pairing) {
            return Err(refusal(codes::REFUSED.error("no site was paired", why)));
        }
        if request.feature_level < record.feature_level.max(FeatureLevel::OLDEST) {
            let why = "the primary site runs a newer sempre; upgrade sempre on this machine";
            return Err(RpcError::Refused(why.into()));
        }
        let cluster = record.cluster.clone().ok_or(RpcError::Busy("not initialized".into()))?;
        let snapshot = self.snapshot.borrow().clone();
        let running =
            snapshot.with_view(|view| view.database(record.primary.as_ref()?)?.version_num);
        let major_version = running.and_then(|version| self.driver.0?.major_version(version));
        let major_version = major_version.or(cluster.major_version);
        let (name, engine) = (cluster.name, cluster.engine);
        Ok(PrimarySite { name, engine, major_version })
    }

    /// Redeems a site token.
    pub(super) async fn pair_site(&self, request: PairRequest) -> Result<PairAnswer, RpcError> {
        self.describe_site(&request).await?;
        let PairRequest { secret_hash: token_hash, name, member, .. } = request;
        let change = SiteChange::Pair { token_hash, name, member };
        let record = self.propose(change.into()).await.map_err(refusal)?;
        let (Some(pair), Some(cluster)) = (record.pair(), record.cluster.clone()) else {
            return Err(RpcError::Failed("the site was removed again".into()));
        };
        Ok(PairAnswer { id: pair.id.clone(), cluster, other: record.site_description() })
    }

    /// Requests the switchover on the primary site. Returns the version that has the request.
    pub(super) async fn hand_over_site(&self, epoch: u64, force: bool) -> Result<u64, ActionError> {
        let check = |snapshot: &AgentSnapshot| {
            let record = &snapshot.record;
            paired(record, NO_SWITCHOVER)?;
            check_epoch(record, epoch, NO_SWITCHOVER)?;
            if record.phase != Phase::Serving || record.switchover.is_some() {
                let why = match record.switchover {
                    Some(_) => "another switchover is requested".to_owned(),
                    None => format!("the primary site is {}", record.phase.name()),
                };
                return Err(codes::BUSY.error(NO_SWITCHOVER, why));
            }
            maintenance::check_barrier(record, NO_SWITCHOVER)?;
            if let Some(why) = record.conflicting_operation(Kind::SiteSwitchover) {
                let next = "Wait for its end, or cancel it. `sempre operations` at the primary site shows it.";
                return Err(codes::BUSY.error(NO_SWITCHOVER, why).next(next));
            }
            snapshot.with_view(takeover::switchover_target).map_err(|why| {
                let next = "`sempre status` at the standby site shows its condition.";
                codes::TARGET_LAGS.error(NO_SWITCHOVER, why).next(next)
            })
        };
        let to = Some(self.with_fresh_state(check).await?);
        let patience = sempre_model::drain::Patience::of(force);
        let request =
            Change::RequestSwitchover(Switchover { patience, ..Switchover::now(to.clone()) });
        let error = match self.propose(request).await {
            Ok(state) => return Ok(state.version),
            Err(error) => error,
        };
        // A hedged call arrives twice, and its other copy may have been committed since the check.
        let state = self.record();
        let target = match &state.phase {
            Phase::HandingOver { to, .. } => Some(to),
            _ => state.switchover.as_ref().and_then(|request| request.to.as_ref()),
        };
        if target == to.as_ref() { Ok(state.version) } else { Err(error) }
    }

    /// Asks the primary site for the switchover, and waits until its reports show the request.
    async fn ask_for_switchover(&self, epoch: u64, force: bool) -> Result<(), ActionError> {
        let snapshot = self.snapshot.borrow().clone();
        let name = &paired(&snapshot.record, NO_SWITCHOVER)?.other.name;
        check_epoch(&snapshot.record, epoch, NO_SWITCHOVER)?;
        if snapshot.record.unmanaged_source().is_some() {
            let why = "sempre does not manage the source, so it cannot stop it";
            let next = "Shut the source down cleanly, and run `sempre site failover`.";
            return Err(codes::REFUSED.error(NO_SWITCHOVER, why).next(next));
        }
        let unreachable = |why: String| {
            let next = "Repeat the command at the primary site. If that site is gone, run `sempre site failover`.";
            codes::UNREACHABLE.error(NO_SWITCHOVER, why).next(next)
        };
        let serving = snapshot.with_view(site::current_report).and_then(|report| report.serving);
        let primary = serving.map(|entry| entry.primary).ok_or_else(|| {
            unreachable(format!("the site {name} is unreachable or has no primary"))
        })?;
        let body = write(&epoch).map_err(|error| unreachable(error.to_string()))?;
        let method = if force { crate::peer::SITE_FORCED_SWITCHOVER } else { SITE_SWITCHOVER };
        let version: u64 = match self.host.peers.call(&primary, method, body, CALL_TIMEOUT).await {
            Ok(answer) => read(&answer).map_err(|error| unreachable(error.to_string()))?,
            Err(error) => {
                let Some((code, why)) = error.answered().and_then(RpcError::refusal) else {
                    let what = "the outcome of the request is not known";
                    return Err(codes::TIMED_OUT.error(what, error.to_string()));
                };
                return Err(code.error(NO_SWITCHOVER, why));
            }
        };
        let is_reported =
            |view: &LeaderView| site::contact(view).is_some_and(|c| c.report.version >= version);
        self.wait_until(CALL_TIMEOUT, is_reported).await;
        Ok(())
    }

    /// Waits until the primary site shows no sign of life. Returns what a failover would keep.
    async fn check_site_failover(
        &self,
        epoch: Option<u64>,
    ) -> Result<(FailoverPoint, Takeover), ActionError> {
        let began = Instant::now();
        let (mut signs, mut last_sign) = (0, began);
        loop {
            let snapshot = self.snapshot.borrow().clone();
            let record = &snapshot.record;
            paired(record, NO_FAILOVER)?;
            check_epoch(record, epoch.unwrap_or(record.sites.epoch), NO_FAILOVER)?;
            if snapshot.with_view(site::is_removed) {
                let refusal = codes::REFUSED.error(NO_FAILOVER, "this site was removed");
                return Err(refusal.next(super::site_fence::RESTORE_INSTEAD));
            }
            if !record.is_standby_site() {
                let next = "No action is needed. A site failover is run at the standby site.";
                let why = "this cluster is the primary site";
                return Err(codes::ALREADY_PRIMARY.error(NO_FAILOVER, why).next(next));
            }
            let Some(sign) = snapshot.with_view(takeover::sign_of_life) else {
                let takeover =
                    snapshot.with_view(|view| match takeover::position_in_upgrade(view) {
                        Some(position) => Ok(position),
                        None => takeover::failover_position(view),
                    });
                let takeover =
                    takeover.map_err(|why| codes::NO_CANDIDATE.error(NO_FAILOVER, why))?;
                let LogPosition { timeline, lsn } = takeover.position;
                let point =
                    FailoverPoint { epoch: record.sites.epoch, timeline: timeline.0, lsn: lsn.0 };
                return Ok((point, takeover));
            };
            let age = sign.age_ms.map(|age_ms| Duration::from_millis(age_ms + CONFIRMED_AFTER_MS));
            if age.is_some_and(|age| age < last_sign.elapsed()) {
                (signs, last_sign) = (signs + 1, Instant::now());
            }
            if signs >= SIGNS_MAX || began.elapsed() > SILENCE_WAIT {
                let next = match record.unmanaged_source() {
                    Some(_) => "Shut the source down cleanly first.",
                    None => {
                        "Use `sempre site switchover`, which loses nothing. To give up that site anyway, stop its members first."
                    }
                };
                return Err(codes::REFUSED.error(NO_FAILOVER, sign.text).next(next));
            }
            sleep(RECHECK).await;
        }
    }

    async fn site_failover(
        &self,
        shown: FailoverPoint,
    ) -> Result<(FailoverPoint, Takeover), ActionError> {
        let (point, takeover) = self.check_site_failover(Some(shown.epoch)).await?;
        let announced = LogPosition { timeline: Timeline(shown.timeline), lsn: Lsn(shown.lsn) };
        if takeover.position < announced {
            let why = "the member with the announced position is no longer available";
            return Err(codes::OUT_OF_DATE.error(NO_FAILOVER, why));
        }
        let snapshot = self.snapshot.borrow().clone();
        let change =
            snapshot.with_view(|view| takeover::failover(view, shown.epoch, takeover.clone()));
        self.propose(change.into()).await?;
        Ok((point, takeover))
    }

    async fn remove_site(&self) -> Result<(), ActionError> {
        let what = "no site was removed";
        let is_silent = |view: &LeaderView| {
            let has_waited = view.now.saturating_sub(view.started) >= site::REACHABLE_MS;
            has_waited && site::contact(view).is_none_or(|c| c.age_ms >= site::REACHABLE_MS)
        };
        let record = self.record();
        let name = &paired(&record, what)?.other.name;
        super::checks::check_primary_site(&record, what)?;
        if !self.wait_until(Duration::from_millis(2 * site::REACHABLE_MS), is_silent).await {
            let why = format!("the site {name} is reachable");
            return Err(codes::REFUSED.error(what, why).next("Stop all of its members first."));
        }
        self.remove_and_fence().await
    }
}

/// Refuses a request that was prepared before the roles of the sites changed.
fn check_epoch(record: &ClusterState, expected: u64, what: &str) -> Result<(), ActionError> {
    let epoch = record.sites.epoch;
    if epoch == expected {
        return Ok(());
    }
    let why = format!("the site epoch is {epoch}, not {expected}: the sites have changed roles");
    Err(codes::OUT_OF_DATE.error(what, why).next("Check `sempre site status`."))
}
