//! The jobs that the control loop gives to the executor, and their outcomes.

use crate::{
    group::member as group,
    major_upgrade::UpgradeStep,
    member::{DataDir, Step},
    ndb::member::Step as NdbStep,
    replica_set::member as set,
};
use sempre_model::{
    ClusterState, Generation, Lsn, MemberId, applied::Applied, cluster_state::Fenced,
    command::Change, observation::Database,
};
use std::collections::BTreeMap;

/// The contents of a data directory, its system identifier, and the position of its clean shutdown.
pub type DataState = (DataDir, Option<u64>, Option<Lsn>);

/// The result of a job.
#[derive(Default)]
pub struct Outcome {
    /// What the server is now configured to do.
    pub applied: Option<Applied>,
    /// The state of the data directory.
    pub data: Option<DataState>,
    /// An observation of the server at the end of the job.
    pub observed: Option<Database>,
    /// The end of the stopped server's log, if its files show it.
    pub log_end: Option<sempre_model::site::LogPosition>,
    /// The position of the fenced standby.
    pub fenced: Option<Fenced>,
    /// The fenced standby has errant transactions.
    pub has_errant_transactions: bool,
    /// Its transactions in replication domains that its position does not count.
    pub other_domains: Option<u64>,
    /// The number of the latest settings change that the server's configuration includes.
    pub settings_written: Option<u64>,
    /// The checkpoint before a demotion is complete.
    pub hand_over_ready: bool,
    /// The restart has left the server running, because clients were at work. It is due again.
    pub is_postponed: bool,
    /// The history is compatible with the upstream's.
    pub checked: bool,
    /// Parameters that wait for a restart.
    pub pending_restart: Option<Vec<String>>,
    /// The result of a check of `pg_hba.conf`: its error, if it has one.
    pub hba_error: Option<Option<String>>,
    /// Changes to propose to the cluster state.
    pub propose: Vec<Change>,
}

/// A unit of work for the executor.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Job {
    /// A step that the member's rule table chose.
    Step(Step),
    /// Create or adopt the first data directory.
    Bootstrap,
    /// Read the position of a fenced standby.
    ReadFence,
    /// Sample the end of the log after a start or promotion.
    SampleRecovered,
    /// Sample the flush position after a change of the sync set took effect.
    SampleSync,
    /// Maintain replication slots, and read the parameters that wait for a restart.
    Housekeeping {
        /// How far each member and each archiver has received.
        positions: BTreeMap<MemberId, Lsn>,
    },
    /// Examine the data directory.
    Inspect,
    /// Close a standby's replication connection on a failed network.
    DisconnectStandby {
        /// The standby.
        member: MemberId,
        /// Its address on the failed network.
        address: String,
    },
}

impl Job {
    /// The job's name in logs and in the status. Retries back off separately for each name.
    pub fn name(&self) -> &'static str {
        match self {
            Job::Step(Step::Fence { .. }) => "fence",
            Job::Step(Step::StartPrimary { .. }) => "start as primary",
            Job::Step(Step::StartStandby { .. }) => "start as standby",
            Job::Step(Step::ReadLogEnd) => "read the end of the log",
            Job::Step(Step::Follow { .. }) => "follow",
            Job::Step(Step::Promote { .. }) => "promote",
            Job::Step(Step::SetSync { .. }) => "set sync set",
            Job::Step(Step::Admit(_)) => "admit clients",
            Job::Step(Step::Reload) => "reload",
            Job::Step(Step::Checkpoint) => "checkpoint",
            Job::Step(Step::HandOver) => "demote",
            Job::Step(Step::Rejoin { .. }) => "rejoin",
            Job::Step(Step::Clone { .. }) => "clone",
            Job::Step(Step::Fill { .. }) => "seed from backup",
            Job::Step(Step::TakeArchived { .. }) => "fetch archived WAL",
            Job::Step(Step::Recover { .. }) => "recover from backup",
            Job::Step(Step::RestoreInPlace(_)) => "restore in place",
            Job::Step(Step::Upgrade(UpgradeStep::Convert(_))) => "convert the data",
            Job::Step(Step::Upgrade(_)) => "complete the upgrade",
            Job::Step(Step::Restart) => "restart",
            Job::Step(Step::Rest) => "start read-only",
            Job::Step(Step::EndRest) => "stop the server",
            Job::Step(Step::Group(step)) => match step {
                group::Step::Leave { .. } => "leave the group",
                group::Step::Stand => "report position",
                group::Step::Form { .. } => "form the group",
                group::Step::Join { .. } => "join the group",
                group::Step::Open(_) => "set write access",
                group::Step::HandOver => "demote",
            },
            Job::Step(Step::ReplicaSet(step)) => match step {
                set::Step::Start => "start the server",
                set::Step::Stop => "stop the server",
                set::Step::Discard => "discard the data",
                set::Step::Disconnect(_) => "close connections to a lost server",
                set::Step::StepUp => "call an election",
                set::Step::HandOver(_) => "demote",
                set::Step::Reconfigure(..) => "reconfigure the replica set",
                set::Step::Reform => "re-form the replica set",
                set::Step::Seed(_) => "seed from backup",
                set::Step::Fence => "stop the server for a restore",
                set::Step::UseRestored => "use the restored data",
                set::Step::FollowRestore => "discard the data from before a restore",
                set::Step::RemoveStaged => "remove the files of a restore",
            },
            Job::Step(Step::Ndb(step)) => match step {
                NdbStep::Start => "start the SQL node",
                NdbStep::Prepare => "prepare the SQL node",
                NdbStep::Open(_) => "set write access",
                NdbStep::HandOver => "demote",
                NdbStep::Discard => "discard the data",
            },
            Job::Bootstrap => "bootstrap",
            Job::ReadFence => "read fenced position",
            Job::SampleRecovered => "sample recovered position",
            Job::SampleSync => "sample sync position",
            Job::Housekeeping { .. } => "housekeeping",
            Job::Inspect => "inspect",
            Job::DisconnectStandby { .. } => "close replication connection",
        }
    }

    /// The activity that `sempre status` shows during a long job.
    pub fn busy(&self) -> Option<&'static str> {
        match self {
            Job::Step(Step::Rejoin { .. }) => Some("rejoining"),
            Job::Step(Step::Clone { .. }) => Some("cloning"),
            Job::Step(Step::Fill { .. } | Step::ReplicaSet(set::Step::Seed(_))) => {
                Some("restoring from a repository")
            }
            Job::Step(Step::Recover { .. }) => Some("restoring from backup"),
            Job::Step(Step::RestoreInPlace(_)) => Some("restoring to a point in time"),
            Job::Step(Step::Upgrade(_)) => Some("upgrading"),
            Job::Step(Step::Restart) => Some("restarting"),
            Job::Step(Step::Ndb(NdbStep::Prepare)) => Some("loading the SQL node"),
            Job::Step(Step::Ndb(NdbStep::Discard)) => Some("discarding the data"),
            Job::Bootstrap => Some("initializing the database"),
            _ => None,
        }
    }

    /// Whether the job is a fence. A fence runs alongside other jobs and does not change their
    /// inputs.
    pub fn is_fence(&self) -> bool {
        matches!(self, Job::Step(Step::Fence { .. }))
    }

    /// Whether the job must be aborted now that `record` has replaced a cluster state of the
    /// generation `earlier`.
    pub fn is_obsolete(&self, earlier: Generation, record: &ClusterState) -> bool {
        earlier != record.generation && self.ends_with_generation() || self.is_cancelled(record)
    }

    /// Whether the job is cancelled when the generation changes.
    pub fn ends_with_generation(&self) -> bool {
        !matches!(
            self,
            Job::Step(
                Step::HandOver
                    | Step::Fence { .. }
                    | Step::RestoreInPlace(_)
                    | Step::Upgrade(_)
                    // The cluster state would not learn of the restart, and would request it again.
                    | Step::Restart
                    // No step of a replica set depends on the cluster state's primary.
                    | Step::ReplicaSet(_)
                    | Step::Ndb(NdbStep::Start | NdbStep::Prepare | NdbStep::Discard)
                    // The join is needed whichever member is the primary.
                    | Step::Group(group::Step::Join { .. })
                    // The server is already stopping. Left alone it may take minutes, and the
                    // member that forms the next group waits for it.
                    | Step::Group(group::Step::Leave { .. })
            ) | Job::Inspect
                | Job::Bootstrap
        )
    }

    /// Whether the request for this job was cancelled or replaced.
    pub fn is_cancelled(&self, record: &ClusterState) -> bool {
        if let Job::Step(Step::Upgrade(UpgradeStep::Convert(upgrade))) = self {
            return record.upgrades.running() != Some(upgrade);
        }
        if let Job::Step(Step::ReplicaSet(set::Step::Seed(_))) = self {
            return record.fencing_restore().is_some();
        }
        if let Job::Step(Step::Clone { from, .. }) = self {
            return record.member_of_any_site(from).is_none();
        }
        let Job::Step(Step::RestoreInPlace(order)) = self else { return false };
        record.backups.in_place.as_ref().is_none_or(|o| o.version != order.version)
    }

    /// Whether a failure of the job counts as a failed start.
    pub fn is_attempt(&self) -> bool {
        matches!(
            self,
            Job::Step(
                Step::StartPrimary { .. }
                    | Step::StartStandby { .. }
                    | Step::Rejoin { .. }
                    | Step::Clone { .. }
                    | Step::Fill { .. }
                    | Step::TakeArchived { .. }
                    | Step::Recover { .. }
                    | Step::RestoreInPlace(_)
                    | Step::Promote { .. }
                    | Step::ReplicaSet(set::Step::Start)
                    | Step::Ndb(NdbStep::Start)
                    | Step::Group(
                        group::Step::Stand | group::Step::Form { .. } | group::Step::Join { .. }
                    )
            ) | Job::Bootstrap
        )
    }
}
