//! Chooses the database's maintenance jobs: sampling positions, moving replication off lost network
//! paths, and housekeeping of replication slots.

use super::{ControlLoop, HOUSEKEEPING_MS, SYNC_SETTLE_MS};
use crate::state::Report;
use sempre_decide::{
    Millis, member,
    sync::{enforced, others_acknowledge},
};
use sempre_engine::Job;
use sempre_member::clock;
use sempre_model::{
    Member, MemberId, backup::archiver_of, cluster_state::Phase, observation::Role,
};
use std::collections::BTreeMap;

/// A lost network path is used again after it has worked for this long, ms.
const PATH_BACK_MS: u64 = 2_000;
/// The server's report of its sync set is trusted this long after the last change, ms.
const SYNC_TRUST_MS: u64 = 1_000;

impl ControlLoop {
    /// The maintenance job that is due, if any.
    pub(super) fn maintenance_job(&self, now: Millis) -> Option<Job> {
        let state = &self.state;
        let answers = state.process_answers();
        let generation = state.record.generation;
        if state.record.phase == Phase::Forming {
            let first = state.member_identity.first
                && state.record.engine().has_database()
                && state.record.cluster.as_ref().is_some_and(|it| {
                    !state.record.topology().forms_with_all_members()
                        || it.system_identifier.is_none()
                })
                && state.record.replica_set.name.is_empty();
            return (first && now >= state.retry_at).then_some(Job::Bootstrap);
        }
        if !answers || !state.record.topology().has_standbys() {
            return None;
        }
        if state.applied.resting && state.report.database.role == Role::Standby {
            // A former primary that is read-only without quorum is not a failover candidate.
            return None;
        }
        match state.report.database.role {
            Role::Standby if matches!(state.record.phase, Phase::Fencing { .. }) => {
                let reported = state.fenced.as_ref().is_some_and(|f| f.generation == generation);
                (state.applied.upstream.is_none() && !reported).then_some(Job::ReadFence)
            }
            Role::Standby => self.lost_upstream_path(now),
            Role::Primary if state.applied.recovered.is_none() => Some(Job::SampleRecovered),
            Role::Primary if state.applied.sync_since.is_none() => {
                // The sync set in effect is unknown while a reload is pending.
                let known = !self.state.settings_differ;
                (known && now >= self.sync_written_at + SYNC_SETTLE_MS).then_some(Job::SampleSync)
            }
            Role::Primary => self.stale_walsender(now),
            Role::Unknown => None,
        }
        .or_else(|| self.housekeeping(now))
    }

    /// Whether the running primary's sync set differs from the one that the agent set. An
    /// administrator can change it.
    pub(super) fn sync_was_changed(&self) -> bool {
        let Report { asked_at, database, answers, is_old, .. } = &self.state.report;
        let Some(there) = &database.sync else { return false };
        let ours = &self.state.applied.sync;
        // MariaDB and MySQL report only the number of synchronous standbys.
        let by_name = self.state.record.capabilities().sync_set_by_name;
        let is_same =
            there.k == ours.k && (there.k == 0 || !by_name || there.members == ours.members);
        let has_settled = *asked_at > self.sync_written_at + SYNC_TRUST_MS;
        *answers && !is_old && database.role == Role::Primary && has_settled && !is_same
    }

    pub(super) fn housekeeping(&self, now: Millis) -> Option<Job> {
        if !self.state.record.is_settled() || now < self.housekeeping_at + HOUSEKEEPING_MS {
            return None;
        }
        let lsn = |h: &sempre_decide::LastHeartbeat| h.observation.database.as_ref().map(|d| d.lsn);
        let heard = self.state.heard.iter();
        let archived = heard.clone().flat_map(|(_, heard)| &heard.observation.archives);
        let archived =
            archived.filter_map(|(name, archive)| Some((archiver_of(name).ok()?, archive.flushed)));
        let remote = self.state.site.best(now).map(|(_, message)| message.report.positions.clone());
        let positions = heard
            .filter_map(|(name, heard)| Some((name.clone(), lsn(heard)?)))
            .chain(archived)
            .chain(remote.unwrap_or_default())
            .collect();
        Some(Job::Housekeeping { positions })
    }

    /// Reconnects a standby if it streams over a lost network path while another path works, or if
    /// its preferred path has recovered.
    pub(super) fn lost_upstream_path(&self, now: Millis) -> Option<Job> {
        let upstream = self.state.applied.upstream.clone()?;
        let host = self.host.upstream_host()?;
        let member = self.state.record.member(&upstream)?;
        let path = member.paths.iter().position(|p| p.host == host)?;
        let leaves = self.state.path_lost(&upstream, path, now)
            || self.preferred_path(member).is_some_and(|own| {
                let paths = self.state.path_timers.get(&upstream);
                let back = paths.and_then(|paths| paths.get(own));
                own != path
                    // A path that was just lost still has recent heartbeats.
                    && !self.state.path_lost(&upstream, own, now)
                    && back.is_some_and(|p| p.steady(PATH_BACK_MS, now))
                    && self.others_acknowledge(&upstream)
            });
        leaves.then_some(Job::Step(member::Step::Follow { upstream: Some(upstream) }))
    }

    /// The preferred network path to `upstream`, if there is one. A MariaDB standby takes a second
    /// or more to leave a dead network, and commits would wait for it, so standbys are spread over
    /// the networks. The members of a group all use one network.
    fn preferred_path(&self, upstream: &Member) -> Option<usize> {
        let record = &self.state.record;
        if record.topology().chooses_one_network() {
            return Some(self.state.best_network(clock::now_ms()));
        }
        if !record.capabilities().spread_standbys_over_networks || record.is_standby_site() {
            return None;
        }
        let standbys = record.data_members().filter(|m| m.name != upstream.name);
        let standbys: Vec<_> = standbys.map(|m| &m.name).collect();
        if standbys.len() < 2 {
            return None;
        }
        let rank = standbys.iter().position(|name| **name == self.state.me)?;
        rank.checked_rem(upstream.paths.len())
    }

    /// Whether commits continue while this member reconnects to `upstream`. MySQL takes a second to
    /// accept acknowledgements from a standby that connects while no other standby acknowledges.
    fn others_acknowledge(&self, upstream: &MemberId) -> bool {
        let heard = self.state.heard.get(upstream);
        let primary = heard.and_then(|h| h.observation.database.as_ref());
        let sync = enforced(&self.state.record);
        primary.is_some_and(|primary| others_acknowledge(sync, &self.state.me, primary))
    }

    /// Finds a WAL sender that still holds a standby's slot over a lost network path.
    pub(super) fn stale_walsender(&self, now: Millis) -> Option<Job> {
        self.state.report.database.downstreams.iter().find_map(|(name, downstream)| {
            let member = self.state.record.member(name)?;
            let address = downstream.client_addr.as_ref()?;
            let path = member.paths.iter().position(|p| p.host == *address)?;
            self.state
                .path_lost(name, path, now)
                .then(|| Job::DisconnectStandby { member: name.clone(), address: address.clone() })
        })
    }

    /// Each member's addresses, working network paths first.
    pub(super) fn hosts(&self) -> BTreeMap<MemberId, Vec<String>> {
        self.hosts_beginning_with(|_| 0)
    }

    /// Like [`Self::hosts`], with the preferred path for replication first among the working ones.
    pub(super) fn replication_hosts(&self) -> BTreeMap<MemberId, Vec<String>> {
        self.hosts_beginning_with(|member| self.preferred_path(member).unwrap_or(0))
    }

    fn hosts_beginning_with(
        &self,
        first: impl Fn(&Member) -> usize,
    ) -> BTreeMap<MemberId, Vec<String>> {
        let now = clock::now_ms();
        let hosts = |m: &Member| {
            let first = first(m);
            let paths = m.paths.iter().enumerate();
            let mut paths: Vec<(bool, bool, usize, String)> = paths
                .map(|(i, p)| {
                    (self.state.path_comes_last(&m.name, i, now), i != first, i, p.host.clone())
                })
                .collect();
            paths.sort();
            paths.into_iter().map(|(.., host)| host).collect()
        };
        self.state.record.members_of_all_sites().map(|m| (m.name.clone(), hosts(m))).collect()
    }

    /// The unreachable addresses of members that are reachable on another network path.
    pub(super) fn dead_hosts(&self, now: Millis) -> Vec<String> {
        let members = self.state.record.members.values();
        members
            .flat_map(|m| m.paths.iter().enumerate().map(move |(i, p)| (m, i, p)))
            .filter(|(m, i, _)| self.state.path_is_dead(&m.name, *i, now))
            .map(|(_, _, p)| p.host.clone())
            .collect()
    }
}
