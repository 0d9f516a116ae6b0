//! Warnings about conditions that would prevent the next failover, or that lock clients out.

use super::MemberStatus;
use crate::{snapshot::Snapshot, units::show_ms};
use sempre_model::{
    Condition, MemberId, Warning,
    observation::{Database, ProcessState, Replay, Role},
};

/// Warnings about the cluster as a whole.
pub(super) fn cluster(snapshot: &Snapshot, found: &mut Vec<Warning>) {
    let record = &snapshot.record;
    if record.maintenance.is_some() {
        found.push(Condition::Maintenance.warning(
            "the cluster is in maintenance mode: no member is promoted",
            "an operator enabled it",
            "start every agent, then run `sempre maintenance off`",
        ));
    } else if let Some(hold) = record.hold {
        let limit = hold.limit_ms.map(|ms| format!(", for at most {}", show_ms(ms)));
        found.push(Condition::LeaseHeld.warning(
            "no failover is possible: the primary's lease is held",
            format!(
                "an agent was stopped, and the primary runs without lease renewals{}",
                limit.unwrap_or_default()
            ),
            "start the agent; if the primary's host is down, run `sempre maintenance off --force`",
        ));
    }
    if record.members.len() == 2
        && !record.topology().forms_with_all_members()
        && (record.tie_breaker.place.is_none() || record.is_standby_site())
    {
        let has_standbys = !record.topology().counts_own_votes();
        let (condition, advice) = match has_standbys && !record.is_standby_site() {
            true => (
                Condition::TieBreakerMissing,
                "join a third member (a witness needs no database), or run `sempre tie-breaker set REPOSITORY`",
            ),
            false => (Condition::TwoVoters, "join a third member; a witness needs no database"),
        };
        found.push(condition.warning(
            "two voters tolerate no failure",
            "a majority needs both members, so the loss of either stops writes",
            advice,
        ));
    }
}

/// Warnings about the database of a reachable member.
pub(super) fn database(name: &MemberId, database: &Database, found: &mut Vec<Warning>) {
    if let Some(why) = &database.control_error {
        found.push(Condition::DatabaseLoginFails.of(name).warning(
            format!("the agent of {name} cannot log in to its database or query it"),
            why,
            format!("fix the cause; until then {name} cannot be fenced or promoted"),
        ));
    }
    if let Some(why) = &database.configuration_error {
        found.push(Condition::ConfigurationRejected.of(name).warning(
            format!("{name} did not start with the current configuration"),
            why,
            "correct it with `sempre config edit`, or correct the member's files or `[parameters]` \
             and run `sempre reload` there; restarts and switchovers are refused until then",
        ));
    }
    if database.process != ProcessState::Running {
        return;
    }
    if let Some(why) = database.not_writable.as_ref().filter(|_| database.role == Role::Primary) {
        found.push(Condition::NotWritable.of(name).warning(
            format!("new clients cannot write on {name}"),
            why,
            "fix the cause",
        ));
    }
    if database.role == Role::Standby && database.replay.paused {
        found.push(Condition::ReplayPaused.of(name).warning(
            format!("replay is paused on {name}"),
            database.replication_error.as_deref().unwrap_or("an operator or the server paused it"),
            "resume replay on this standby; it receives no read-only clients until then",
        ));
    }
}

/// Adds a warning for each webhook that does not accept notifications.
pub(super) fn webhooks(snapshot: &Snapshot, found: &mut Vec<Warning>) {
    for (name, webhook) in &snapshot.record.webhooks.receivers {
        found.extend(webhook.error.as_ref().map(|why| {
            let advice = format!(
                "repair the receiver, or correct the URL with `sempre webhook add {name} URL`"
            );
            Condition::WebhookFailing.of(name).warning(
                format!("webhook {name} does not accept notifications"),
                why,
                advice,
            )
        }));
    }
}

/// The warning for a standby that streams but whose replay is delayed.
pub(super) fn late_replay(name: &MemberId, database: &Database) -> Option<Warning> {
    (database.replay.is_stale() && !database.replay.paused).then(|| {
        let usual =
            "a query blocks replay, a setting delays it, or the server is slow";
        Condition::ReplayLag.of(name).warning(
            format!("replay on {name} is {} behind", show_ms(database.replay.delay_ms)),
            database.replication_error.as_deref().unwrap_or(usual),
            "check it for long-running queries; it receives no read-only clients until it catches up",
        )
    })
}

/// The warning for a delayed standby that is further behind than its delay.
pub(super) fn beyond_delay(member: &MemberStatus, database: &Database) -> Option<Warning> {
    let (intended, replay) = (member.tags.replay_delay_ms, database.replay);
    (replay.delay_ms > intended + Replay::STALE_MS && !replay.paused).then(|| {
        Condition::ReplayLag.of(&member.name).warning(
            format!(
                "replay on {} is {} behind, but its delay is {}",
                member.name,
                show_ms(replay.delay_ms),
                show_ms(intended)
            ),
            "a query blocks replay, the server is slow, or its clock is behind the primary's",
            "check it for long-running queries, and check its clock",
        )
    })
}
