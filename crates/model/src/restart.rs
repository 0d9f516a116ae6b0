//! Scheduled restarts and their conditions.

use crate::{
    cluster_state::ClusterState,
    command::{Refusal, Rejected},
    ids::MemberId,
    member::MemberKind,
    observation::{Database, Role},
    refusal::{refused, refused_as, stale},
};
use serde::{Deserialize, Serialize};

/// A restart that is scheduled for a later time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct ScheduledRestart {
    /// The earliest start, Unix ms.
    pub at_unix_ms: u64,
    /// Conditions that are evaluated when the restart is due.
    #[serde(default)]
    pub only_if: RestartConditions,
    /// The timeout that the operator gave, seconds. It is only displayed.
    pub timeout_seconds: Option<u64>,
}

/// The conditions under which a restart is performed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct RestartConditions {
    /// The database has this role.
    pub role: Option<WantedRole>,
    /// The server is older than this `server_version_num`.
    pub below_version_num: Option<u32>,
    /// A changed parameter requires a restart.
    pub pending: bool,
}

/// A role in a restart condition. The names are Patroni's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum WantedRole {
    /// The primary.
    Primary,
    /// A standby.
    Replica,
    /// The standby leader of a standby site.
    StandbyLeader,
}

impl WantedRole {
    /// The name in the REST API.
    pub fn name(self) -> &'static str {
        match self {
            WantedRole::Primary => "primary",
            WantedRole::Replica => "replica",
            WantedRole::StandbyLeader => "standby_leader",
        }
    }
}

impl RestartConditions {
    /// A description of the first condition that the database does not meet.
    pub fn unmet(&self, database: Option<&Database>, is_standby_leader: bool) -> Option<String> {
        let is = |role| match (role, database) {
            _ if is_standby_leader => role == WantedRole::StandbyLeader,
            (WantedRole::Primary, Some(d)) => d.role == Role::Primary,
            (WantedRole::Replica, Some(d)) => {
                d.role == Role::Standby || (d.has_data && d.role != Role::Primary)
            }
            _ => false,
        };
        if let Some(role) = self.role.filter(|role| !is(*role)) {
            return Some(format!("the member's role is not {}", role.name()));
        }
        let version = database.and_then(|d| d.version_num);
        if let Some(limit) = self.below_version_num
            && version.is_none_or(|version| version >= limit)
        {
            return Some("the database is not older than the given version".into());
        }
        let pending = database.is_some_and(|d| !d.pending_restart.is_empty());
        (self.pending && !pending).then(|| "no parameter change requires a restart".into())
    }
}

/// The event that an applied change produces: its rule and its text.
type Applied = Result<Option<(String, String)>, Rejected>;

fn event(text: String) -> Applied {
    Ok(Some(("restart".into(), text)))
}

impl ClusterState {
    /// Rejects a member that has no database to restart.
    pub(crate) fn has_database(&self, name: &MemberId) -> Result<(), Rejected> {
        let has_arbiter =
            self.is_replica_set() && self.feature_level >= crate::FeatureLevel::OPERATIONS;
        match self.known(name)?.kind {
            MemberKind::Witness if has_arbiter => Ok(()),
            MemberKind::Witness => Err(refused(format!("{name} is a witness and has no database"))),
            MemberKind::Data => Ok(()),
        }
    }

    pub(crate) fn schedule_restart(&mut self, name: &MemberId, wish: &ScheduledRestart) -> Applied {
        self.has_database(name)?;
        if self.scheduled_restarts.contains_key(name) {
            let why = format!("a restart of {name} is already scheduled");
            return Err(refused_as(Refusal::AlreadyScheduled, why));
        }
        self.scheduled_restarts.insert(name.clone(), wish.clone());
        event(format!("restart of {name} scheduled"))
    }

    pub(crate) fn cancel_restart(&mut self, name: &MemberId) -> Applied {
        self.known(name)?;
        self.scheduled_restarts.remove(name).ok_or_else(|| {
            let why = format!("no restart of {name} is scheduled");
            refused_as(Refusal::NothingToCancel, why)
        })?;
        event(format!("scheduled restart of {name} cancelled"))
    }

    /// Requests a scheduled restart that is due, or drops it with a reason. `at_unix_ms` identifies
    /// the restart that was evaluated, because it may have been replaced since.
    pub(crate) fn end_schedule(
        &mut self,
        name: &MemberId,
        at_unix_ms: u64,
        dropped: Option<&str>,
    ) -> Applied {
        if self.scheduled_restarts.get(name).is_none_or(|wish| wish.at_unix_ms != at_unix_ms) {
            return Err(stale(format!("this restart of {name} is no longer scheduled")));
        }
        self.scheduled_restarts.remove(name);
        match dropped {
            Some(why) => event(format!("scheduled restart of {name} dropped: {why}")),
            None => {
                self.restarts.insert(name.clone(), self.version + 1);
                event(format!("restart of {name} begins as scheduled"))
            }
        }
    }

    /// A completed restart also drops the restart that is scheduled for later, as in Patroni.
    pub(crate) fn restart_done(&mut self, name: &MemberId) -> Applied {
        self.restarts.remove(name).ok_or_else(|| stale("no restart was requested"))?;
        let text = match self.scheduled_restarts.remove(name) {
            Some(_) => format!("{name} restarted; the restart scheduled for later is dropped"),
            None => format!("{name} restarted"),
        };
        event(text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Command, Member, Path, Tags, command::Change, member::Ports};

    fn name(text: &str) -> MemberId {
        MemberId::new(text).unwrap()
    }

    fn record() -> ClusterState {
        let mut record = ClusterState::default();
        for (member, node, kind) in [("m1", 1, MemberKind::Data), ("w1", 2, MemberKind::Witness)] {
            let member = Member {
                name: name(member),
                node,
                kind,
                paths: vec![Path { host: member.into() }],
                ports: Ports::default(),
                zone: None,
                tags: Tags::default(),
                own_certificate: false,
            };
            record.members.insert(member.name.clone(), member);
        }
        record
    }

    fn apply(record: &mut ClusterState, change: Change) -> Result<String, Rejected> {
        record.apply(&Command { at_unix_ms: 1, change })?;
        Ok(record.events.last().unwrap().text.clone())
    }

    fn schedule(member: &str) -> Change {
        let wish =
            ScheduledRestart { at_unix_ms: 9, only_if: Default::default(), timeout_seconds: None };
        Change::ScheduleRestart { member: name(member), wish }
    }

    fn end(at_unix_ms: u64, dropped: Option<&str>) -> Change {
        let dropped = dropped.map(str::to_owned);
        Change::EndScheduledRestart { member: name("m1"), at_unix_ms, dropped }
    }

    fn kind(refused: Result<String, Rejected>) -> Refusal {
        match refused.unwrap_err() {
            Rejected::Refused { kind, .. } => kind,
            other => panic!("{other}"),
        }
    }

    #[test]
    fn member_has_one_scheduled_restart_until_due_or_cancelled() {
        let mut record = record();
        assert_eq!(kind(apply(&mut record, schedule("m9"))), Refusal::UnknownMember);
        assert_eq!(kind(apply(&mut record, schedule("w1"))), Refusal::NotNow);
        let cancel = || Change::CancelRestart(name("m1"));
        assert_eq!(kind(apply(&mut record, cancel())), Refusal::NothingToCancel);

        apply(&mut record, schedule("m1")).unwrap();
        assert_eq!(kind(apply(&mut record, schedule("m1"))), Refusal::AlreadyScheduled);
        apply(&mut record, cancel()).unwrap();
        assert!(record.scheduled_restarts.is_empty() && record.restarts.is_empty());

        apply(&mut record, schedule("m1")).unwrap();
        assert!(matches!(apply(&mut record, end(8, None)), Err(Rejected::Stale(_))));
        apply(&mut record, end(9, None)).unwrap();
        assert!(record.scheduled_restarts.is_empty());
        assert_eq!(record.restarts[&name("m1")], record.version);
        assert_eq!(apply(&mut record, Change::RestartDone(name("m1"))).unwrap(), "m1 restarted");

        apply(&mut record, schedule("m1")).unwrap();
        let text = apply(&mut record, end(9, Some("the member's role is not replica"))).unwrap();
        assert_eq!(text, "scheduled restart of m1 dropped: the member's role is not replica");
        assert!(record.restarts.is_empty());
    }

    #[test]
    fn manual_restart_or_removal_drops_the_scheduled_restart() {
        let mut record = record();
        apply(&mut record, schedule("m1")).unwrap();
        apply(&mut record, Change::RequestRestart(name("m1"))).unwrap();
        assert_eq!(record.scheduled_restarts.len(), 1, "not before it is done");
        let text = apply(&mut record, Change::RestartDone(name("m1"))).unwrap();
        assert!(text.contains("dropped") && record.scheduled_restarts.is_empty(), "{text}");

        apply(&mut record, schedule("m1")).unwrap();
        apply(&mut record, Change::RemoveMember { name: name("m1"), force: false }).unwrap();
        assert!(record.scheduled_restarts.is_empty());
    }

    #[test]
    fn state_without_scheduled_restarts_is_readable() {
        let mut old = serde_json::to_value(record()).unwrap();
        old.as_object_mut().unwrap().remove("scheduled_restarts").unwrap();
        assert_eq!(serde_json::from_value::<ClusterState>(old).unwrap(), record());
        let wish: ScheduledRestart = serde_json::from_str(r#"{"at_unix_ms": 7}"#).unwrap();
        assert_eq!((wish.only_if, wish.timeout_seconds), (RestartConditions::default(), None));
    }

    #[test]
    fn restart_conditions_match_the_current_database() {
        let database = |role, pending: &[&str]| Database {
            role,
            has_data: true,
            version_num: Some(150_018),
            pending_restart: pending.iter().map(|p| (*p).to_owned()).collect(),
            ..Database::default()
        };
        let (primary, standby) = (database(Role::Primary, &[]), database(Role::Standby, &["x"]));
        let role = |role| RestartConditions { role: Some(role), ..Default::default() };
        let below = |num| RestartConditions { below_version_num: Some(num), ..Default::default() };
        let pending = RestartConditions { pending: true, ..Default::default() };
        for (conditions, for_primary, for_standby) in [
            (RestartConditions::default(), true, true),
            (role(WantedRole::Primary), true, false),
            (role(WantedRole::Replica), false, true),
            (role(WantedRole::StandbyLeader), false, false),
            (below(150_018), false, false),
            (below(150_019), true, true),
            (pending, false, true),
        ] {
            let met = |database| conditions.unmet(database, false).is_none();
            assert_eq!(met(Some(&primary)), for_primary, "{conditions:?}");
            assert_eq!(met(Some(&standby)), for_standby, "{conditions:?}");
            assert_eq!(met(None), conditions == Default::default(), "{conditions:?}");
        }
    }
}
