//! The removal of a member, for `sempre remove` and `sempre leave`.
//!
//! If one other copy remains, the agent starts a scrub of it. A request cannot last as long as the
//! scrub of a large database, so the agent then refuses, and the command waits in its place.

use crate::{
    cluster::wait::{Limit, Poll, SILENCE_TIMEOUT, Wait},
    terminal::{Progress, fail::Fail},
};
use sempre_api::{
    Action, Client, ClientError, Done, codes,
    status::{MemberState, MemberStatus},
};
use sempre_model::{MemberId, integrity::RunningScrub};
use std::time::Duration;

/// A scrub can take hours, so the status is read less often than usual.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Removes a member.
pub async fn remove(client: &Client, member: &MemberId, force: bool) -> Result<Done, Fail> {
    let action = Action::Remove { member: member.clone(), force };
    match client.act(&action).await {
        Err(ClientError::Refused(error)) if error.code == codes::REFUSED && !force => {}
        result => return Ok(result?),
    }
    // The scrub may have ended just after the refusal, so the agent is asked again in any case.
    wait_for_scrub(client, member).await?;
    Ok(client.act(&action).await?)
}

/// The member's running scrub, if it may still show that the member is a usable and intact copy.
fn decisive_scrub(member: &MemberStatus) -> Option<RunningScrub> {
    let report = member.integrity.as_ref().filter(|_| !member.tags.is_delayed())?;
    let is_damaged = report.damaged_pages > 0 && report.not_repairable.is_some();
    report.running.filter(|_| !is_damaged && report.scrub_error.is_none())
}

/// Waits for the end of the scrub of a remaining copy, if one is running.
async fn wait_for_scrub(client: &Client, leaving: &MemberId) -> Result<(), Fail> {
    let members = client.status().await?.members.into_iter();
    let mut others = members.filter(|it| it.name != *leaving && it.state != MemberState::Silent);
    let Some((run, name)) = others.find_map(|it| Some((decisive_scrub(&it)?.run, it.name))) else {
        return Ok(());
    };
    let title = format!("waiting for the scrub of {name}");
    let progress = Progress::start(title.as_str());
    let poll = async || {
        let members = client.status().await.map(|status| status.members).unwrap_or_default();
        let heard = members.iter().find(|it| it.name == name && it.state != MemberState::Silent);
        let Some(member) = heard else { return Ok(Poll::Unanswered) };
        let completed = member.integrity.as_ref().and_then(|it| it.completed);
        let has_ended = completed.is_some_and(|it| it.run >= run);
        let Some(running) = decisive_scrub(member).filter(|_| !has_ended) else {
            return Ok(Poll::Ready(()));
        };
        progress.note(format!("{title}: {}", sempre_api::scrub::progress(&running)));
        Ok(Poll::Pending)
    };
    let wait = Wait::new(client, Limit::Silence(SILENCE_TIMEOUT)).every(POLL_INTERVAL);
    wait.until(poll).await.map(drop)
}
