//! The checks of `sempre backup prune` before it removes backups of the database.

use crate::{fail::Fail, maintenance::REPORT_TIMEOUT};
use sempre_api::{BackupRequest, Client, Status, codes};
use sempre_backup::{Repository, Verdict};
use sempre_model::{Timeline, backup::copies::DATABASE, engine::Positions};
use serde_json::Value;
use std::time::{Duration, Instant};

/// The time that an archiver may need to start after a promotion.
const HISTORY_TIMEOUT: Duration = Duration::from_secs(10);

/// The primary's timeline, if the repository does not learn in time where it forked. Retention could
/// then keep the backups that a restore has abandoned, and remove those that lead to the current data.
pub async fn unknown_timeline(
    status: &Status,
    repository: &Repository,
) -> sempre_backup::Result<Option<Timeline>> {
    let capabilities = repository.identity().engine.capabilities();
    let primary = status.members.iter().find(|it| status.primary.as_ref() == Some(&it.name));
    let timeline = primary.and_then(|it| Some(Timeline(it.database.as_ref()?.timeline)));
    // The archives of other logs have timelines of their own.
    let is_wal = capabilities.log_archive && capabilities.positions == Positions::Bytes;
    let Some(timeline) = timeline.filter(|_| is_wal) else { return Ok(None) };
    if repository.backups().await?.last().is_none_or(|it| it.timeline >= timeline) {
        return Ok(None);
    }
    let deadline = Instant::now() + HISTORY_TIMEOUT;
    while repository.fetch_history(timeline).await?.is_none() {
        if Instant::now() > deadline {
            return Ok(Some(timeline));
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    Ok(None)
}

/// Refuses a plan that removes backups while the primary's timeline is `unknown`.
pub fn expect_known(plan: &[Verdict], unknown: Option<Timeline>) -> Result<(), Fail> {
    let Some(timeline) = unknown.filter(|_| plan.iter().any(|it| !it.is_kept())) else {
        return Ok(());
    };
    let why = format!(
        "the repository does not have the history of timeline {timeline}, so it is unknown which backups lead to the current data"
    );
    Err(Fail::coded(codes::REPOSITORY, "nothing was removed", why).next(
        "Repeat the command when `sempre status` shows that WAL is archived. To free space before that, first run `sempre backup forget ID` for backups that you do not need. After a restore in place, keep the backup from which it began.",
    ))
}

/// Refuses a plan that removes a backup whose removal was not confirmed.
pub fn expect_confirmed(plan: &[Verdict], confirmed: &[Verdict]) -> Result<(), Fail> {
    let is_confirmed = |id: &str| confirmed.iter().any(|it| it.id == id && !it.is_kept());
    let Some(other) = plan.iter().find(|it| !it.is_kept() && !is_confirmed(&it.id)) else {
        return Ok(());
    };
    let why = format!("the repository has changed, and backup {} would now be removed", other.id);
    Err(Fail::coded(codes::REPOSITORY, "nothing was removed", why).next("Repeat the command."))
}

/// Forgets the newest backup of the database through the cluster, which would otherwise report it as
/// lost. It expires if it belongs to an abandoned history, and so may the one that takes its place.
pub async fn forget_expired_newest(
    client: &Client,
    repository: &str,
    plan: &[Verdict],
) -> Result<Vec<String>, Fail> {
    let mut forgotten = Vec::new();
    loop {
        let known =
            client.status().await?.repositories.into_iter().find(|it| it.name == repository);
        let newest = known.and_then(|mut it| it.newest_backups.remove(DATABASE)).map(|it| it.id);
        let has_expired = |id: &String| plan.iter().any(|it| it.id == *id && !it.is_kept());
        let Some(backup) = newest.filter(|id| has_expired(id) && !forgotten.contains(id)) else {
            return Ok(forgotten);
        };
        forgotten.push(backup.clone());
        let forget = BackupRequest::Forget { repository: Some(repository.into()), backup };
        client.backups::<Value>(&forget, REPORT_TIMEOUT).await?;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_confirmed_plan_for_a_known_timeline_removes_backups() {
        let plan = |expired: &str| {
            ["a", "b"].map(|id| Verdict {
                id: id.into(),
                ended_unix_ms: 0,
                reasons: Vec::from_iter((id != expired).then_some(sempre_backup::Reason::Newest)),
            })
        };
        assert!(expect_confirmed(&plan("a"), &plan("a")).is_ok());
        assert!(expect_confirmed(&plan(""), &plan("a")).is_ok());
        assert!(expect_confirmed(&plan("b"), &plan("a")).is_err());
        assert!(expect_known(&plan("a"), None).is_ok());
        assert!(expect_known(&plan(""), Some(Timeline(2))).is_ok());
        assert!(expect_known(&plan("a"), Some(Timeline(2))).is_err());
    }
}
