//! Warnings about data that went backwards.

use crate::codes;
use sempre_decide::{LeaderView, ndb, rollback};
use sempre_model::{Condition, MemberId, Warning, condition::Remedy};

/// Puts the warnings first, and withdraws the advice to replace copies that may be the better ones.
pub(super) fn warnings(view: &LeaderView, found: &mut Vec<Warning>) {
    let accept = |member: Option<&MemberId>| {
        let member = member.map_or("MEMBER", MemberId::as_str);
        format!("run `sempre failover --to {member} --allow-data-loss`")
    };
    let mut first = Vec::new();
    let shortfalls = rollback::shortfalls(view);
    if !shortfalls.is_empty() {
        withdraw(found, |other| match other.condition() {
            // Without a primary, this advice is already to keep the data.
            Some(Condition::DatabaseDoesNotStart) => false,
            Some(Condition::DatabaseDown) => !view.record.paused,
            // The remedy of an object can be a new clone of the other members.
            Some(Condition::UnreplicatedObjects) => true,
            _ => may_advise(other, Remedy::Reinit) || may_advise(other, Remedy::Wait),
        });
        let resume = match view.record.paused {
            true => format!("run {}, ", super::warnings::advice::resume(view.record)),
            false => String::new(),
        };
        let site = match view.record.pair() {
            Some(_) => ", or run `sempre site failover` at the standby site if it has them",
            None => "",
        };
        let restore = match view.record.backups.repositories.is_empty()
            || !view.record.topology().has_log()
        {
            true => "",
            false => ", or run `sempre restore --in-place --to-latest`",
        };
        // The oplog of a stopped secondary does not show whether it ever had the later commits.
        let or_behind = match view.record.topology().has_oplog() {
            true => ", or no running server has the newest commits",
            false => "",
        };
        let otherwise = match ndb::rollback::is_partial(view) {
            true => {
                "otherwise rebuild the cluster from a backup, because the node groups differ".into()
            }
            false => format!(
                "to continue with the best reachable copy and give up the rest, {}",
                accept(rollback::best_copy(view))
            ),
        };
        first.push(Condition::DataWentBack.warning(
            format!("writes are refused: data went backwards, as after a return to a snapshot{or_behind} ({})", codes::DATA_WENT_BACK),
            shortfalls.join("; "),
            format!("{resume}bring back the member or the volume with the newer data{site}{restore}; {otherwise}"),
        ));
    }
    for member in view.record.members.keys().filter(|m| rollback::is_ahead(view, m)) {
        withdraw(found, |other| {
            other.owner() == member.as_str() && may_advise(other, Remedy::Reinit)
        });
        first.push(Condition::MemberAhead.of(member).warning(
            format!("{member} has commits that the primary has lost ({})", codes::DATA_WENT_BACK),
            "the primary went back to older data and accepted writes while this member was away",
            format!("keep {member}, which stays readable on its database port, until you have copied the missing data from it"),
        ));
    }
    for name in rollback::forked_repositories(view) {
        first.push(Condition::RepositoryDiverged.of(&name).warning(
            format!("repository {name} has another history than the database ({})", codes::OTHER_HISTORY),
            "the database went back to older data; nothing is archived, and a restore returns the history that the database has lost",
            format!(
                "get what you need with `sempre restore --target DIR`; then, to begin a new history with a base backup, {}",
                accept(view.record.primary.as_ref())
            ),
        ));
    }
    found.splice(..0, first);
}

/// The remedies of a newer release's condition are unknown.
fn may_advise(warning: &Warning, remedy: Remedy) -> bool {
    warning.condition().is_none_or(|condition| condition.remedies().contains(&remedy))
}

fn withdraw(found: &mut [Warning], is_wrong: impl Fn(&Warning) -> bool) {
    for other in found.iter_mut().filter(|other| is_wrong(other)) {
        other.what_to_do = format!("keep the data of all members; see {}", codes::DATA_WENT_BACK);
    }
}
