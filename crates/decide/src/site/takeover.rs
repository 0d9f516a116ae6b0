//! The conditions of a site switchover and a site failover, and the choice of the new primary.

use super::{REACHABLE_MS, contact, current_report, has_followed, position, report, standbys};
use crate::{LeaderView, leader, promote, readiness};
use sempre_model::{
    MemberId,
    cluster_state::Fenced,
    site::{SiteChange, Takeover},
};

/// A reachable site that was writable within this time may be replacing its primary, ms. The same
/// time of silence shows that a replication connection is dead.
pub const WRITABLE_MS: u64 = 10_000;
/// How long a takeover waits for running standbys to be fenced, ms. They form the first sync set.
const FENCED_TOGETHER_MS: u64 = 1_000;

/// The member of the other site that a site switchover promotes, or the reason why there is none.
pub fn switchover_target(view: &LeaderView) -> Result<MemberId, String> {
    let record = view.record;
    let name = &record.pair().ok_or("the cluster is not paired with another site")?.other.name;
    let other = current_report(view).ok_or_else(|| format!("the site {name} is unreachable"))?;
    if let Some(why) = other.not_ready {
        return Err(format!("the site {name} cannot take over: {why}"));
    }
    let not_following = || format!("the site {name} does not follow the current primary yet");
    let (end, _) = report::progress(view).ok_or_else(not_following)?;
    let lag = record.engine().lag_bytes(end, other.secured.unwrap_or_default()).unwrap_or(0);
    let limit = record.policy.switchover_max_lag_bytes;
    if lag > limit {
        let lag = record.lag_text(lag);
        return Err(format!(
            "the site {name} is {lag} behind, more than switchover_max_lag_bytes ({limit})"
        ));
    }
    let to = other.leader.filter(|leader| record.is_remote(leader)).ok_or_else(not_following)?;
    readiness::describe(&to, &readiness::lasting_obstacles(view, &to)).map_or(Ok(to), Err)
}

/// A sign that the primary site is alive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SignOfLife {
    /// The description, for a refusal.
    pub text: String,
    /// Its age, ms. `None` if the sign does not show that the site is writable now.
    pub age_ms: Option<u64>,
}

/// The newest sign that the primary site accepts writes. A site failover is refused while there is
/// one.
pub fn sign_of_life(view: &LeaderView) -> Option<SignOfLife> {
    let record = view.record;
    let name = &record.pair()?.other.name;
    let contact = contact(view);
    if contact.is_none() && view.now.saturating_sub(view.started) < REACHABLE_MS {
        return Some(SignOfLife { text: "this member has just started".into(), age_ms: None });
    }
    let reported = contact.filter(|contact| contact.age_ms < REACHABLE_MS).and_then(|contact| {
        let age_ms = contact.writable_age_ms.filter(|age_ms| *age_ms < WRITABLE_MS);
        let text = match age_ms {
            Some(_) => format!("the site {name} is reachable and writable"),
            None if record.pair()?.released_at.is_some() && contact.report.hears_majority => {
                format!("the site {name} is reachable and is taking over")
            }
            None if record.upgrades.running().is_some() && contact.report.hears_majority => {
                format!("the site {name} is reachable and is being upgraded")
            }
            None => return None,
        };
        Some(SignOfLife { text, age_ms })
    });
    // The primary may run without its agents.
    let streamed = standbys(view).filter_map(|(member, database)| {
        let from = database.streaming_from.as_ref().filter(|from| record.is_remote(from))?;
        let age_ms = database.receiver_age_ms.map(|ms| ms + view.age(&member.name).unwrap_or(0));
        let text = format!("{} still replicates from {from} at the site {name}", member.name);
        age_ms.is_none_or(|ms| ms < WRITABLE_MS).then_some(SignOfLife { text, age_ms })
    });
    reported.into_iter().chain(streamed).min_by_key(|sign| sign.age_ms.unwrap_or(u64::MAX))
}

/// The position up to which a site failover keeps everything, or the reason why there is none.
pub fn failover_position(view: &LeaderView) -> Result<Takeover, String> {
    // The data of a member that is to be cloned or rewound may be gone before the promotion.
    let able = standbys(view).filter(|(member, database)| {
        let rewinds = database.repair.is_some_and(|c| c.active) && !has_followed(view, database);
        promote::fit(view, member) && !view.record.reinits.contains_key(&member.name) && !rewinds
    });
    let best = able.max_by_key(|(_, database)| (has_followed(view, database), position(database)));
    let (member, database) = best.ok_or(match view.record.reinits.is_empty() {
        true => "no member of this site runs a database that can be promoted",
        false => {
            "no member of this site runs a database that can be promoted; one that waits for a \
                 reinitialization can be after that is cancelled (`sempre operations`)"
        }
    })?;
    Ok(Takeover { position: position(database), reported_by: Some(member.name.clone()) })
}

/// The position that a site failover keeps after it has aborted a major upgrade. The databases may
/// be stopped, so it is the last one that they reported.
pub fn position_in_upgrade(view: &LeaderView) -> Option<Takeover> {
    view.record.upgrades.running()?;
    let able = view.record.data_members().filter(|member| member.can_lead());
    let position = able.filter_map(|m| view.database(&m.name)).map(position).max()?;
    Some(Takeover { position, reported_by: None })
}

/// The change that begins a site failover. `epoch` and `takeover` are what the operator was shown.
pub fn failover(view: &LeaderView, epoch: u64, takeover: Takeover) -> SiteChange {
    let contact = contact(view);
    let silent_ms = contact.as_ref().and_then(|contact| contact.writable_age_ms);
    // The other site has not been writable since this agent started, and perhaps for longer.
    let silent_ms = silent_ms.unwrap_or(view.now.saturating_sub(view.started));
    SiteChange::TakeOver {
        expect: epoch,
        planned: false,
        other_generation: contact.map(|contact| contact.report.generation).unwrap_or_default(),
        takeover,
        served_until_unix_ms: view.now_unix_ms.saturating_sub(silent_ms),
    }
}

/// The first primary of a site that takes over. `fenced` is ordered by position.
pub(crate) fn choose(
    view: &LeaderView,
    takeover: &Takeover,
    fenced: &[Fenced],
    target: Option<&MemberId>,
) -> Result<MemberId, String> {
    let record = view.record;
    let is_fenced = |name: &MemberId| fenced.iter().any(|f| f.member == *name);
    let late = record.data_members().find(|m| leader::alive(view, &m.name) && !is_fenced(&m.name));
    if let Some(late) = late.filter(|_| view.now.saturating_sub(view.since) < FENCED_TOGETHER_MS) {
        return Err(format!("waiting briefly for {} to be fenced", late.name));
    }
    let (timeline, lsn) = (takeover.position.timeline, takeover.position.lsn);
    // A standby reports the timeline that it replays, and may have received a later one.
    let has_log = |f: &&Fenced| {
        f.contains(timeline, lsn)
            || takeover.reported_by.as_ref() == Some(&f.member) && f.lsn >= lsn
    };
    let is_fit = |f: &&Fenced| record.member(&f.member).is_some_and(|m| promote::fit(view, m));
    let able = || fenced.iter().filter(has_log).filter(is_fit);
    let chosen = able().find(|f| Some(&f.member) == target).or_else(|| able().next());
    chosen.map(|f| f.member.clone()).ok_or_else(|| {
        format!(
            "no reachable member has the log up to {}; start the others, or accept the loss with \
             `sempre failover --to MEMBER --allow-data-loss`",
            record.position_text(timeline, lsn)
        )
    })
}
