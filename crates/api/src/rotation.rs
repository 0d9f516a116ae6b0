//! The request and the status of a rotation of secrets.

use crate::Snapshot;
use sempre_model::{
    MemberId,
    rotation::{RotationPhase, Secret},
};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use utoipa::ToSchema;

/// A request to start, continue or cancel a rotation.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct RotateBody {
    /// The secrets to replace. The default is those of the rotation in progress, or else all.
    pub secrets: BTreeSet<Secret>,
    /// Stop when the new secrets are accepted, before they are used.
    pub prepare: bool,
    /// Cancel a rotation whose new secrets are not used yet.
    pub cancel: bool,
}

/// The state of the rotation of secrets. It contains no secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RotationStatus {
    /// The version of the cluster state.
    pub record_version: u64,
    /// The rotation in progress.
    pub current: Option<RotationProgress>,
    /// The start time of the last complete rotation of each secret, Unix ms.
    pub replaced_unix_ms: BTreeMap<Secret, u64>,
}

/// A rotation in progress.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RotationProgress {
    /// The secrets that are replaced.
    pub secrets: BTreeSet<Secret>,
    /// The start time, Unix ms.
    pub began_unix_ms: u64,
    /// The phase.
    pub phase: RotationPhase,
    /// The rotation stays in the phase `trust` until it is confirmed.
    pub held: bool,
    /// The rotation was cancelled, and the members drop the new secrets.
    pub cancelled: bool,
    /// A member that was removed during the rotation may know the new secrets.
    #[serde(default)]
    pub exposed: bool,
    /// The members that have not applied the phase, each with the reason.
    pub waiting: BTreeMap<MemberId, String>,
    /// The other site, if the phase cannot end without it.
    pub waiting_site: Option<String>,
}

impl RotationStatus {
    /// The status as this member sees it.
    pub fn of(snapshot: &Snapshot) -> Self {
        let record = &snapshot.record;
        let current = record.rotations.current.as_ref().map(|rotation| {
            let why = |name: &MemberId| match rotation.waiting.get(name) {
                _ if snapshot.is_silent(name) => "it is unreachable; start it, or remove it".into(),
                Some(why) => why.clone(),
                None => "it is applying the change".to_owned(),
            };
            let late = record.members.keys().filter(|name| !rotation.ready.contains(*name));
            RotationProgress {
                secrets: rotation.secrets.clone(),
                began_unix_ms: rotation.began_unix_ms,
                phase: rotation.phase,
                held: rotation.held,
                cancelled: rotation.cancelled,
                exposed: rotation.exposed,
                waiting: late.map(|name| (name.clone(), why(name))).collect(),
                waiting_site: record
                    .pair()
                    .filter(|_| rotation.waits_for_other_site())
                    .map(|pair| pair.other.name.clone()),
            }
        });
        let replaced_unix_ms = record.rotations.replaced_unix_ms.clone();
        Self { record_version: record.version, current, replaced_unix_ms }
    }
}

impl RotationProgress {
    /// Whether only the confirmation is missing.
    pub fn is_prepared(&self) -> bool {
        self.held && self.waiting.is_empty() && self.waiting_site.is_none()
    }

    /// The phase, and what it waits for.
    pub fn describe(&self) -> String {
        let phase = match self.phase {
            _ if self.is_prepared() => "the new secrets are accepted, but not used yet",
            RotationPhase::Trust => "phase 1 of 3, accepting the new secrets",
            RotationPhase::Use => "phase 2 of 3, changing to the new secrets",
            RotationPhase::Drop if self.cancelled => "cancelled, dropping the new secrets",
            RotationPhase::Drop => "phase 3 of 3, dropping the old secrets",
        };
        let waiting = self.waiting.iter().map(|(name, why)| format!("waiting for {name}: {why}"));
        let site = self.waiting_site.iter().map(|name| format!("waiting for the site {name}"));
        std::iter::once(phase.to_owned()).chain(waiting).chain(site).collect::<Vec<_>>().join("; ")
    }
}

/// The warning about an unfinished rotation.
pub(crate) fn warning(snapshot: &Snapshot) -> Option<crate::Warning> {
    let rotation = RotationStatus::of(snapshot).current?;
    let advice = match rotation.held {
        _ if rotation.waiting_site.is_some() => {
            "`sempre status` at the other site shows its part; if that site is gone, run `sempre site remove`"
        }
        true => {
            "update the clients, then run `sempre rotate --yes`; or run `sempre rotate --cancel`"
        }
        false => "the rotation continues by itself when every member is ready",
    };
    let what = format!("the rotation of {} is not finished", Secret::list(&rotation.secrets));
    Some(sempre_model::Condition::RotationUnfinished.warning(what, rotation.describe(), advice))
}
