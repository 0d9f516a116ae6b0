//! Applies the commands that choose the primary and its sync set.

use super::apply::Text;
use crate::{
    Topology,
    cluster_state::{Cause, ClusterState, Fenced, HistoryEntry, Phase, SyncSet},
    ids::{Generation, Lsn, MemberId, Timeline},
    refusal::{Rejected, not_eligible, refused, stale},
};

impl ClusterState {
    pub(super) fn bootstrap(&mut self, at: u64, primary: &MemberId, timeline: Timeline) -> Text {
        if self.phase != Phase::Forming {
            return Err(stale("the cluster already has its first primary"));
        }
        if !self.known(primary)?.can_lead() {
            return Err(not_eligible(primary));
        }
        let first = Generation(u64::from(timeline.0));
        self.generation = self.generation.next().max(first);
        self.primary = Some(primary.clone());
        self.phase = Phase::Serving;
        self.sync = SyncSet::default();
        self.push_history(HistoryEntry {
            generation: self.generation,
            primary: primary.clone(),
            from: None,
            cause: Cause::Bootstrap,
            timeline: timeline.max(Timeline(1)),
            lsn: Lsn(0),
            at_unix_ms: at,
            stall_ms: 0,
            evidence: vec![],
        });
        Ok(format!("{primary} is the first primary"))
    }

    pub(super) fn begin_failover(
        &mut self,
        at: u64,
        cause: &Cause,
        target: Option<&MemberId>,
        allow_data_loss: bool,
        served_until_unix_ms: u64,
        evidence: &[String],
    ) -> Text {
        if self.phase == Phase::Forming {
            return Err(refused("there is no primary to replace yet"));
        }
        if let Some(target) = target {
            self.known(target)?;
        }
        if *cause == Cause::RestoredInPlace && self.backups.in_place.is_none() {
            return Err(stale("the in-place restore was cancelled"));
        }
        let from = match &self.phase {
            Phase::Promoting { from, .. } | Phase::Fencing { from, .. } => {
                self.primary.clone().or_else(|| from.clone())
            }
            _ => self.primary.clone(),
        };
        self.generation = self.generation.next();
        self.primary = None;
        self.switchover = None;
        let text = format!(
            "generation {}: replacing {} ({})",
            self.generation,
            from.as_ref().map_or("the primary", |m| m.as_str()),
            evidence.join("; ")
        );
        self.phase = Phase::Fencing {
            from,
            cause: cause.clone(),
            target: target.cloned(),
            allow_data_loss,
            began_unix_ms: at,
            served_until_unix_ms,
            evidence: evidence.to_vec(),
        };
        Ok(text)
    }

    pub(super) fn promote(
        &mut self,
        to: &MemberId,
        fenced: &[Fenced],
        sync: &SyncSet,
        evidence: &[String],
    ) -> Text {
        let Phase::Fencing {
            from, cause, began_unix_ms, served_until_unix_ms, evidence: seen, ..
        } = self.phase.clone()
        else {
            return Err(stale(format!("the cluster is {}", self.phase.name())));
        };
        // The member with the newest commits bootstraps a group, whatever its tags.
        let may = match self.topology() {
            Topology::Standbys | Topology::ReplicaSet | Topology::Ndb => self.known(to)?.can_lead(),
            Topology::Group => !self.known(to)?.database_less(),
        };
        if !may {
            return Err(not_eligible(to));
        }
        self.primary = Some(to.clone());
        self.sync_wanted = sync.clone();
        if self.feature_level >= crate::FeatureLevel::OPERATIONS {
            // The request would discard the data at the next demotion.
            self.reinits.remove(to);
        }
        let seen = seen.into_iter().chain(evidence.iter().cloned()).collect();
        self.phase = Phase::Promoting {
            from,
            cause,
            fenced: fenced.to_vec(),
            sync: sync.clone(),
            began_unix_ms,
            served_until_unix_ms,
            evidence: seen,
        };
        Ok(format!("generation {}: {to} ({})", self.generation, evidence.join("; ")))
    }

    pub(super) fn confirm_serving(&mut self, at: u64, timeline: Timeline, lsn: Lsn) -> Text {
        let Phase::Promoting { from, cause, sync, served_until_unix_ms, evidence, .. } =
            self.phase.clone()
        else {
            return Err(stale(format!("the cluster is {}", self.phase.name())));
        };
        let Some(primary) = self.primary.clone() else {
            return Err(stale("there is no primary"));
        };
        let (generation, stall_ms) = (self.generation, at.saturating_sub(served_until_unix_ms));
        if cause == Cause::RestoredInPlace {
            // The newest backups may belong to the discarded history, so new ones are due.
            self.backups.newest_unix_ms.values_mut().for_each(|newest| *newest = 0);
        }
        self.phase = Phase::Serving;
        self.sync = sync;
        self.end_takeover();
        self.push_history(HistoryEntry {
            generation,
            primary: primary.clone(),
            from,
            cause,
            timeline,
            lsn,
            at_unix_ms: at,
            stall_ms,
            evidence,
        });
        let start = match self.engine().transactions(lsn.0) {
            _ if self.is_ndb() => "through its SQL node".into(),
            Some(_) => format!("from {}", self.engine().position_text(lsn)),
            None => format!("on timeline {timeline} from {lsn}"),
        };
        Ok(format!(
            "generation {generation}: {primary} is serving {start}, after {stall_ms} ms without a primary"
        ))
    }

    pub(super) fn set_sync(
        &mut self,
        expect: &SyncSet,
        sync: &SyncSet,
        wanted: &SyncSet,
    ) -> Result<(), Rejected> {
        if self.sync != *expect {
            return Err(stale("the sync set was changed concurrently"));
        }
        let restoring = self.backups.in_place.as_ref().filter(|order| order.has_begun());
        let restoring = restoring.filter(|_| !self.is_replica_set());
        if let Some(order) = restoring.filter(|o| wanted.members.contains(&o.member)) {
            return Err(stale(format!("{} is being restored in place", order.member)));
        }
        match &mut self.phase {
            Phase::Serving | Phase::HandingOver { .. } => self.sync = sync.clone(),
            // No client is admitted yet, so nothing relies on the new primary's set.
            Phase::Promoting { sync: first, .. } => *first = wanted.clone(),
            other => {
                return Err(stale(format!("the cluster is {}", other.name())));
            }
        }
        self.sync_wanted = wanted.clone();
        Ok(())
    }
}
