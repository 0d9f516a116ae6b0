//! Chooses the database's maintenance jobs: sampling positions, moving replication off lost network
//! paths, and housekeeping of replication slots.

use super::{Job, Report, State};
use crate::{
    Millis, member,
    sync::{enforced, others_acknowledge},
};
use sempre_model::{
    Member, MemberId, backup::archiver_of, cluster_state::Phase, observation::Role,
};

/// A lost network path is used again after it has worked for this long, ms.
const PATH_BACK_MS: u64 = 2_000;
/// The server's report of its sync set is trusted this long after the last change, ms.
const SYNC_TRUST_MS: u64 = 1_000;
/// The delay between a change of the sync set and the sampling of the position that the change
/// waits for, ms. WAL senders need this time to reload the configuration.
const SYNC_SETTLE_MS: u64 = 300;
/// The interval between housekeeping jobs, ms.
const HOUSEKEEPING_MS: u64 = 10_000;
/// The time that a server is given to load a configuration, ms. If it takes longer, the next
/// housekeeping job finds the settings that need a restart.
const SETTINGS_SETTLE_MS: u64 = 500;

impl State {
    /// The maintenance job that is due, if any. `upstream_host` is the address from which a standby
    /// streams.
    pub fn maintenance_job(&self, upstream_host: Option<String>, now: Millis) -> Option<Job> {
        let answers = self.process_answers();
        let generation = self.record.generation;
        if self.record.phase == Phase::Forming {
            let first = self.is_first
                && self.record.engine().has_database()
                && self.record.cluster.as_ref().is_some_and(|it| {
                    !self.record.topology().forms_with_all_members()
                        || it.system_identifier.is_none()
                })
                && self.record.replica_set.name.is_empty();
            return (first && now >= self.retry_at).then_some(Job::Bootstrap);
        }
        if !answers || !self.record.topology().has_standbys() {
            return None;
        }
        if self.applied.resting && self.report.database.role == Role::Standby {
            // A former primary that is read-only without quorum is not a failover candidate.
            return None;
        }
        match self.report.database.role {
            Role::Standby if matches!(self.record.phase, Phase::Fencing { .. }) => {
                let reported = self.fenced.as_ref().is_some_and(|f| f.generation == generation);
                (self.applied.upstream.is_none() && !reported).then_some(Job::ReadFence)
            }
            Role::Standby => self.lost_upstream_path(upstream_host, now),
            Role::Primary if self.applied.recovered.is_none() => Some(Job::SampleRecovered),
            Role::Primary if self.applied.sync_since.is_none() => {
                // The sync set in effect is unknown while a reload is pending.
                let known = !self.settings_differ;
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
        let Report { asked_at, database, answers, is_old, .. } = &self.report;
        let Some(there) = &database.sync else { return false };
        let ours = &self.applied.sync;
        // MariaDB and MySQL report only the number of synchronous standbys.
        let by_name = self.record.capabilities().sync_set_by_name;
        let is_same =
            there.k == ours.k && (there.k == 0 || !by_name || there.members == ours.members);
        let has_settled = *asked_at > self.sync_written_at + SYNC_TRUST_MS;
        *answers && !is_old && database.role == Role::Primary && has_settled && !is_same
    }

    /// Schedules housekeeping after a reload, to find the settings that need a restart.
    pub(super) fn schedule_housekeeping(&mut self, now: Millis) {
        self.housekeeping_at = (now + SETTINGS_SETTLE_MS).saturating_sub(HOUSEKEEPING_MS);
    }

    fn housekeeping(&self, now: Millis) -> Option<Job> {
        if !self.record.is_settled() || now < self.housekeeping_at + HOUSEKEEPING_MS {
            return None;
        }
        let lsn = |h: &crate::LastHeartbeat| h.observation.database.as_ref().map(|d| d.lsn);
        let heard = self.heard.iter();
        let archived = heard.clone().flat_map(|(_, heard)| &heard.observation.archives);
        let archived =
            archived.filter_map(|(name, archive)| Some((archiver_of(name).ok()?, archive.flushed)));
        let remote = self.site.best(now).map(|(_, message)| message.report.positions.clone());
        let positions = heard
            .filter_map(|(name, heard)| Some((name.clone(), lsn(heard)?)))
            .chain(archived)
            .chain(remote.unwrap_or_default())
            .collect();
        Some(Job::Housekeeping { positions })
    }

    /// Reconnects a standby if it streams over a lost network path while another path works, or if
    /// its preferred path has recovered.
    fn lost_upstream_path(&self, host: Option<String>, now: Millis) -> Option<Job> {
        let upstream = self.applied.upstream.clone()?;
        let host = host?;
        let member = self.record.member(&upstream)?;
        let path = member.paths.iter().position(|p| p.host == host)?;
        let leaves = self.path_lost(&upstream, path, now)
            || self.preferred_path(member, now).is_some_and(|own| {
                let paths = self.path_timers.get(&upstream);
                let back = paths.and_then(|paths| paths.get(own));
                own != path
                    // A path that was just lost still has recent heartbeats.
                    && !self.path_lost(&upstream, own, now)
                    && back.is_some_and(|p| p.steady(PATH_BACK_MS, now))
                    && self.others_acknowledge(&upstream)
            });
        leaves.then_some(Job::Step(member::Step::Follow { upstream: Some(upstream) }))
    }

    /// The preferred network path to `upstream`, if there is one. A MariaDB standby takes a second
    /// or more to leave a dead network, and commits would wait for it, so standbys are spread over
    /// the networks. The members of a group all use one network.
    pub fn preferred_path(&self, upstream: &Member, now: Millis) -> Option<usize> {
        let record = &self.record;
        if record.topology().chooses_one_network() {
            return Some(self.best_network(now));
        }
        if !record.capabilities().spread_standbys_over_networks || record.is_standby_site() {
            return None;
        }
        let standbys = record.data_members().filter(|m| m.name != upstream.name);
        let standbys: Vec<_> = standbys.map(|m| &m.name).collect();
        if standbys.len() < 2 {
            return None;
        }
        let rank = standbys.iter().position(|name| **name == self.me)?;
        rank.checked_rem(upstream.paths.len())
    }

    /// Whether commits continue while this member reconnects to `upstream`. MySQL takes a second to
    /// accept acknowledgements from a standby that connects while no other standby acknowledges.
    fn others_acknowledge(&self, upstream: &MemberId) -> bool {
        let heard = self.heard.get(upstream);
        let primary = heard.and_then(|h| h.observation.database.as_ref());
        let sync = enforced(&self.record);
        primary.is_some_and(|primary| others_acknowledge(sync, &self.me, primary))
    }

    /// Finds a WAL sender that still holds a standby's slot over a lost network path.
    fn stale_walsender(&self, now: Millis) -> Option<Job> {
        self.report.database.downstreams.iter().find_map(|(name, downstream)| {
            let member = self.record.member(name)?;
            let address = downstream.client_addr.as_ref()?;
            let path = member.paths.iter().position(|p| p.host == *address)?;
            self.path_lost(name, path, now)
                .then(|| Job::DisconnectStandby { member: name.clone(), address: address.clone() })
        })
    }
}
