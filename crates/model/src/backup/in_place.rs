//! The state of an in-place restore, which returns the cluster to an earlier point in time.
//!
//! One member restores its own data while the others keep serving. The others are then fenced, the
//! member is promoted, and they follow it. [`Stage`] says whether the restore can still be
//! cancelled without loss.

use super::RecoveryTarget;
use crate::{
    cluster_state::{Cause, ClusterState, HistoryEntry, Phase},
    command::{Change, Refusal, Rejected},
    ids::{Lsn, MemberId, Timeline},
    legacy::events::NO_TRIAL,
    refusal::{not_eligible, refused, refused_as, stale},
};
use serde::{Deserialize, Serialize};

/// The stage of an in-place restore.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Stage {
    /// Requested, but not started. Commits may still wait for the member.
    #[default]
    Ordered,
    /// The member is replacing its data, and no commit relies on it. The other members have all
    /// data, so the restore can be cancelled.
    Beside,
    /// The restore began without a primary, so the member may have had the only copy of the newest
    /// commits. The restore can only complete or get another target.
    Alone,
}

/// An in-place restore of the cluster to an earlier point in time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct InPlace {
    /// The member that restores its data and then becomes primary.
    pub member: MemberId,
    /// The repository to restore from.
    pub repository: String,
    /// The recovery target.
    pub moment: RecoveryTarget,
    /// The state version of the request, which identifies it.
    pub version: u64,
    /// The time of the request, Unix ms.
    pub at_unix_ms: u64,
    /// The current stage.
    #[serde(default)]
    pub stage: Stage,
    /// The member has the only database, and must first restore into a scratch directory.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub needs_trial: bool,
}

/// The position at which a member waits after it has restored its data in place.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restored {
    /// The version of the request.
    pub version: u64,
    /// The member's timeline.
    pub timeline: Timeline,
    /// The exact end of the member's WAL.
    pub lsn: Lsn,
}

/// A change of the in-place restore.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum InPlaceChange {
    /// Requests an in-place restore.
    Order {
        /// The member that restores its data.
        member: MemberId,
        /// The repository to restore from.
        repository: String,
        /// The recovery target.
        moment: RecoveryTarget,
        /// See [`InPlace::needs_trial`].
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        needs_trial: bool,
    },
    /// Ends the trial restore, so that the restore can begin.
    EndTrial {
        /// The version of the request.
        version: u64,
        /// Why the trial has not replayed the log.
        omission: Option<String>,
    },
    /// Allows the member to replace its data.
    Begin {
        /// The version of the request.
        version: u64,
        /// The stage to enter.
        stage: Stage,
    },
    /// Cancels the restore.
    GiveUp {
        /// The version of the request. `None` matches any.
        version: Option<u64>,
        /// The reason.
        why: String,
    },
}

impl InPlace {
    /// Whether the member has begun to replace its data, or is allowed to.
    pub fn has_begun(&self) -> bool {
        self.stage != Stage::Ordered
    }

    /// The event for a restore that ends without success.
    fn failure_text(&self, why: &str) -> String {
        format!("{} is not restored in place: {why}", self.member)
    }
}

impl ClusterState {
    /// The in-place restore, if no other member may be promoted until it completes or is cancelled.
    pub fn decisive_restore(&self) -> Option<&InPlace> {
        let Phase::Fencing { cause, .. } = &self.phase else { return None };
        let order = self.backups.in_place.as_ref()?;
        match order.stage {
            Stage::Ordered | Stage::Beside => (*cause == Cause::RestoredInPlace).then_some(order),
            Stage::Alone => Some(order),
        }
    }

    /// Whether the member of an in-place restore is being promoted.
    pub fn promotes_restored_member(&self) -> bool {
        matches!(self.phase, Phase::Promoting { cause: Cause::RestoredInPlace, .. })
    }

    /// Whether a member's data may be those of a restore that has not taken over yet.
    pub fn is_restoring(&self, member: &MemberId) -> bool {
        let order = self.backups.in_place.as_ref();
        order.is_some_and(|order| order.has_begun() && order.member == *member)
    }

    /// The last change of primary that an in-place restore caused. A member on an earlier timeline
    /// may have commits that the restore discarded.
    pub fn last_restore(&self) -> Option<&HistoryEntry> {
        self.history.iter().rfind(|entry| entry.cause == Cause::RestoredInPlace)
    }

    /// Whether the member is in the current or the desired sync set.
    fn counts(&self, member: &MemberId) -> bool {
        self.sync.members.contains(member) || self.sync_wanted.members.contains(member)
    }

    pub(crate) fn change_in_place(
        &mut self,
        at_unix_ms: u64,
        change: &InPlaceChange,
    ) -> Result<Option<(String, String)>, Rejected> {
        let event = |text: String| Ok(Some(("restore-in-place".to_owned(), text)));
        let open = self.backups.in_place.as_ref();
        match change {
            InPlaceChange::Order { member, repository, moment, needs_trial } => {
                let name = self.backups.reached_by(member, Some(repository))?.to_owned();
                self.may_restore(member)?;
                let alone = open.is_some_and(|order| order.stage == Stage::Alone);
                if let Some(order) = open.filter(|_| !alone) {
                    return Err(refused(format!(
                        "{} is already being restored in place: cancel that first with `sempre restore --in-place --cancel`",
                        order.member
                    )));
                }
                if alone && !matches!(self.phase, Phase::Fencing { .. }) {
                    return Err(refused(
                        "the member that was restored in place is being promoted: repeat the request when it is serving",
                    ));
                }
                // A replica set keeps its data until the next restore has its own ready.
                let alone = alone && !self.is_replica_set();
                let text = format!("in-place restore of {member} from {name} requested");
                self.backups.in_place = Some(InPlace {
                    member: member.clone(),
                    repository: name,
                    moment: moment.clone(),
                    version: self.version + 1,
                    at_unix_ms,
                    // The previous request may have overwritten the newest commits, so no other
                    // member is promoted until this one completes.
                    stage: if alone { Stage::Alone } else { Stage::Ordered },
                    needs_trial: *needs_trial && !alone,
                });
                event(text)
            }
            InPlaceChange::EndTrial { version, omission } => {
                let order = self.backups.in_place.as_mut().filter(|it| it.version == *version);
                let order = order.ok_or_else(|| stale("the request was cancelled or replaced"))?;
                order.needs_trial = false;
                event(match omission {
                    Some(why) => {
                        format!("{} {NO_TRIAL}: {why}", order.member)
                    }
                    None => format!("the trial restore on {} succeeded", order.member),
                })
            }
            InPlaceChange::Begin { version, stage } => {
                let Some(order) = open.filter(|order| order.version == *version) else {
                    return Err(stale("the request was cancelled or replaced"));
                };
                let member = order.member.clone();
                let may = match stage {
                    Stage::Ordered => false,
                    // The member restores next to its data, and its server keeps running.
                    Stage::Beside if self.is_replica_set() => order.stage == Stage::Ordered,
                    Stage::Beside => {
                        self.phase == Phase::Serving
                            && self.primary.as_ref() != Some(&member)
                            && !self.counts(&member)
                    }
                    Stage::Alone => matches!(self.phase, Phase::Fencing { .. }),
                };
                if !may {
                    return Err(stale(format!("the cluster is {}", self.phase.name())));
                }
                if let Some(order) = &mut self.backups.in_place {
                    order.stage = *stage;
                }
                event(match self.is_replica_set() {
                    true => format!("{member} started to restore next to its data"),
                    false => format!("{member} started to replace its data"),
                })
            }
            InPlaceChange::GiveUp { version, why } => {
                let fits = |order: &&InPlace| version.is_none_or(|v| v == order.version);
                let Some(order) = open.filter(fits) else {
                    return Err(refused_as(
                        Refusal::NothingToCancel,
                        "no in-place restore is in progress",
                    ));
                };
                if order.stage == Stage::Alone {
                    return Err(refused(format!(
                        "the data of {} is being replaced and there is no primary, so the restore \
                         cannot be cancelled; choose another recovery target instead (`sempre \
                         restore --in-place --to-latest` restores everything in the repository)",
                        order.member
                    )));
                }
                if self.primary.as_ref() == Some(&order.member) && self.phase != Phase::Serving {
                    return Err(refused(format!("{} is already being promoted", order.member)));
                }
                let text = order.failure_text(why);
                self.backups.in_place = None;
                event(text)
            }
        }
    }

    /// The primary can be restored only if no other member can take its place.
    fn may_restore(&self, member: &MemberId) -> Result<(), Rejected> {
        if !self.known(member)?.can_lead() {
            return Err(not_eligible(member));
        }
        let others = self.data_members().any(|m| m.name != *member && m.can_lead());
        if self.primary.as_ref() == Some(member) && others && !self.is_replica_set() {
            return Err(refused_as(
                Refusal::IsPrimary,
                format!(
                    "{member} is the primary and keeps serving during the restore: name another member"
                ),
            ));
        }
        Ok(())
    }

    /// Ends the in-place restore if `change` completes it or makes it obsolete. Returns the event
    /// for a restore that did not succeed.
    pub(crate) fn settle_in_place(&mut self, change: &Change, was: &Phase) -> Option<String> {
        let order = self.backups.in_place.as_ref()?;
        let was_promoted =
            matches!(was, Phase::Promoting { cause, .. } if *cause == Cause::RestoredInPlace);
        let failure = match change {
            Change::ConfirmServing { .. } if self.primary.as_ref() == Some(&order.member) => {
                (!order.has_begun()).then_some("it became the primary before the restore began")
            }
            Change::RemoveMember { name, .. } if *name == order.member => Some("it was removed"),
            Change::BeginFailover { allow_data_loss: true, .. } => {
                Some("an operator chose another primary")
            }
            // The others still have all earlier data.
            Change::BeginFailover { .. } if was_promoted && order.stage == Stage::Beside => {
                Some("it failed before it served")
            }
            _ => return None,
        };
        // Members of the first release write no event here, and all must have the same state.
        let failure = failure.filter(|_| !self.feature_level.is_first());
        let event = failure.map(|why| order.failure_text(why));
        self.backups.in_place = None;
        event
    }
}
