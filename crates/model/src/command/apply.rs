//! Applies a command to the cluster state.

use super::{Change, Command, Refusal, Rejected};
use crate::{
    cluster_state::{ClusterState, EVENTS_MAX, Event, HISTORY_MAX, HistoryEntry, Phase},
    ids::{Generation, MemberId, NodeId},
    member::Member,
    refusal::{refused, refused_as, stale},
};

/// The text of the event of a command that was applied.
pub(super) type Text = Result<String, Rejected>;

impl ClusterState {
    /// Applies one command. On `Err`, the state is unchanged.
    pub fn apply(&mut self, command: &Command) -> Result<(), Rejected> {
        let mut next = self.clone();
        let event = next.change(command.at_unix_ms, &command.change)?;
        if let Some(text) = next.settle_in_place(&command.change, &self.phase) {
            next.push_event(command.at_unix_ms, "restore-in-place".into(), text);
        }
        next.queue_notifications(self, command.at_unix_ms);
        if let Some(text) = next.settle_upgrade() {
            next.push_event(command.at_unix_ms, "upgrade".into(), text);
        }
        if !matches!(next.phase, Phase::HandingOver { .. }) {
            next.postponable = None;
        }
        next.version += 1;
        if let Some((rule, text)) = event {
            next.push_event(command.at_unix_ms, rule, text);
        }
        if let Some(text) = next.advance_rotation() {
            next.push_event(command.at_unix_ms, "rotate".into(), text.into());
        }
        if let Some(text) = next.settle_failback(self) {
            next.push_event(command.at_unix_ms, "failback".into(), text);
        }
        next.settle_operations(self, command);
        *self = next;
        Ok(())
    }

    fn push_event(&mut self, at_unix_ms: u64, rule: String, text: String) {
        let seq = self.events.last().map_or(1, |e| e.seq + 1);
        self.events.push(Event { seq, at_unix_ms, rule, text });
        if self.events.len() > EVENTS_MAX {
            self.events.remove(0);
        }
    }

    fn expect_generation(&self, expect: Generation) -> Result<(), Rejected> {
        if self.generation == expect {
            Ok(())
        } else {
            Err(stale(format!("the generation is {}, not {expect}", self.generation)))
        }
    }

    pub(crate) fn known(&self, name: &MemberId) -> Result<&Member, Rejected> {
        self.members.get(name).ok_or_else(|| {
            refused_as(Refusal::UnknownMember, format!("there is no member `{name}`"))
        })
    }

    fn change(&mut self, at: u64, change: &Change) -> Result<Option<(String, String)>, Rejected> {
        let event = |rule: &str, text: String| Ok(Some((rule.to_owned(), text)));
        let any_event = |rule, text: Option<String>| text.map_or(Ok(None), |it| event(rule, it));
        self.check_barrier(change)?;
        self.check_sites(change)?;
        self.check_conflicts(change, self.feature_level)?;
        match change {
            Change::Init { cluster, policy, member } => {
                event("init", self.init(cluster, policy, member)?)
            }
            Change::Identify { system_identifier, major_version } => {
                self.identify(*system_identifier, *major_version).map(|()| None)
            }
            Change::Bootstrap { primary, timeline } => {
                event("bootstrap", self.bootstrap(at, primary, *timeline)?)
            }
            Change::PutMember { member, token_hash } => self.put_member(at, member, token_hash),
            Change::RemoveMember { name, force } => {
                event("remove", self.remove_member(name, *force)?)
            }
            Change::RenewIncarnation { member, expect, why } => {
                event("incarnation", self.renew_incarnation(member, *expect, why)?)
            }
            Change::SetPolicy { policy, expect_version } => {
                if expect_version.is_some_and(|v| v != self.version) {
                    return Err(stale("another change was applied after the policy was read"));
                }
                policy.validate()?;
                self.policy = (**policy).clone();
                self.virtual_ips.retain(|address, _| policy.virtual_ips.get(*address).is_some());
                event("config", "policy changed".into())
            }
            Change::SetParameters { parameters } => {
                for (name, value) in parameters {
                    match value {
                        Some(value) => self.parameters.insert(name.clone(), value.clone()),
                        None => self.parameters.remove(name),
                    };
                }
                let names: Vec<_> = parameters.keys().cloned().collect();
                let engine = self.engine().name();
                event("config", format!("{engine} parameters changed: {}", names.join(", ")))
            }
            Change::SetHba { lines } => {
                self.hba = lines.clone();
                event("config", "pg_hba lines changed".into())
            }
            Change::Together(changes) => {
                for change in changes {
                    if matches!(change, Change::Together(_)) {
                        return Err(refused("atomic changes cannot be nested"));
                    }
                    // The first rejection discards the earlier changes too.
                    if let Some((rule, text)) = self.change(at, change)? {
                        self.push_event(at, rule, text);
                    }
                }
                Ok(None)
            }
            Change::BeginFailover {
                expect,
                cause,
                target,
                allow_data_loss,
                served_until_unix_ms,
                evidence,
            } => {
                self.expect_generation(*expect)?;
                let text = self.begin_failover(
                    at,
                    cause,
                    target.as_ref(),
                    *allow_data_loss,
                    *served_until_unix_ms,
                    evidence,
                );
                event("begin-failover", text?)
            }
            Change::SkipGenerations { expect, to } => {
                self.expect_generation(*expect)?;
                self.generation = self.generation.max(*to);
                event("begin-failover", format!("a repository has used the generations up to {to}"))
            }
            Change::AcceptRollback { expect, accepted } => {
                event("accept-rollback", self.accept_rollback(*expect, accepted)?)
            }
            Change::Promote { generation, to, fenced, sync, evidence } => {
                self.expect_generation(*generation)?;
                event("promote", self.promote(to, fenced, sync, evidence)?)
            }
            Change::ConfirmServing { generation, timeline, lsn } => {
                self.expect_generation(*generation)?;
                event("serving", self.confirm_serving(at, *timeline, *lsn)?)
            }
            Change::SetSync { generation, expect, sync, wanted, why } => {
                self.expect_generation(*generation)?;
                self.set_sync(expect, sync, wanted)?;
                event("sync-set", why.clone())
            }
            Change::BeginHandOver { expect, to, terms } => {
                self.expect_generation(*expect)?;
                event("hand-over", self.begin_hand_over(at, to, *terms)?)
            }
            Change::Drain(change) => {
                let (rule, text) = self.change_drain(change)?;
                event(rule, text)
            }
            Change::AbortHandOver { expect, why } => {
                self.expect_generation(*expect)?;
                self.abort_hand_over()?;
                event("hand-over-aborted", why.clone())
            }
            Change::RequestSwitchover(wish) => event("switchover", self.request_switchover(wish)?),
            Change::CancelSwitchover => event("switchover", self.cancel_switchover()?),
            Change::Failback(change) => any_event("failback", self.change_failback(at, change)?),
            Change::SetPaused(paused) => {
                self.paused = *paused;
                let text = if *paused {
                    "paused: automatic failover and scheduled jobs are suspended"
                } else {
                    "resumed"
                };
                event("pause", text.into())
            }
            Change::RequestRestart(name) => {
                self.has_database(name)?;
                self.restarts.insert(name.clone(), self.version + 1);
                event("restart", format!("restart of {name} requested"))
            }
            Change::RestartDone(name) => self.restart_done(name),
            Change::ScheduleRestart { member, wish } => self.schedule_restart(member, wish),
            Change::CancelRestart(name) => self.cancel_restart(name),
            Change::EndScheduledRestart { member, at_unix_ms, dropped } => {
                self.end_schedule(member, *at_unix_ms, dropped.as_deref())
            }
            Change::RequestReinit(name) => event("reinit", self.request_reinit(name)?),
            Change::ReinitDone(name) => {
                self.reinits.remove(name).ok_or_else(|| stale("no reinit was requested"))?;
                event("reinit", format!("{name} was reinitialized"))
            }
            Change::IssueToken(token) => event("token", self.issue_token(at, token)?),
            Change::RaiseFeatureLevel { level, expect_version } => {
                event("feature-level", self.raise_feature_level(*level, *expect_version)?)
            }
            Change::SetMaintenance(on) => event("maintenance", self.set_maintenance(*on)?),
            Change::BeginHold { generation, limit_ms } => {
                event("lease-hold", self.begin_hold(*generation, *limit_ms)?)
            }
            Change::EndHold { version, why } => event("lease-hold", self.end_hold(*version, why)?),
            Change::SetAccess { name, token } => {
                event("access", self.set_access(name, token.as_ref())?)
            }
            Change::Compared(result) => event("compare", self.store_comparison(at, result)),
            Change::Webhook(change) => any_event("webhook", self.webhooks.change(at, change)?),
            Change::Backup(change) => self.change_backups(at, change),
            Change::ReplicaSet(change) => {
                let (rule, text) = self.change_replica_set(at, change)?;
                event(rule, text)
            }
            Change::Note { rule, text } => event(rule, text.clone()),
            Change::Rotation(change) => any_event("rotate", self.change_rotation(at, change)?),
            Change::PlaceVirtualIp(place) => event("virtual-ip", self.place_virtual_ip(place)?),
            Change::Upgrade(change) => event("upgrade", self.change_upgrade(at, change)?),
            Change::Operation(change) => {
                self.change_operations(at, change)?.map_or(Ok(None), |next| self.change(at, &next))
            }
            Change::Ndb(change) => event("ndb", self.change_ndb(at, change)?),
            Change::TieBreaker(change) => {
                any_event("tie-breaker", self.change_tie_breaker(at, change)?)
            }
            Change::Site(change) => any_event("site", self.change_sites(at, change)?),
        }
    }

    pub(crate) fn push_history(&mut self, entry: HistoryEntry) {
        self.history.push(entry);
        if self.history.len() > HISTORY_MAX {
            self.history.remove(0);
        }
    }

    /// The Raft node ID for the next new member.
    pub fn next_node(&self) -> NodeId {
        self.last_node + 1
    }
}
