//! Finds the replicas that are not members, and keeps them from acknowledging commits.
//!
//! PostgreSQL chooses synchronous standbys by `application_name` alone. A replica with the name of
//! a member reconnects when it is disconnected, so the member also gets a new name.

use anyhow::Result;
use sempre_engine::Audit;
use sempre_model::{ClusterState, Condition, MemberId, command::Change, incarnation::ReplicaNames};
use sempre_postgres::{ADMIN_ROLE, REPLICATION_ROLE, Replica, Session};

/// The state that is kept between two audits.
#[derive(Default)]
pub(crate) struct OutsideReplicas {
    /// The walsenders that the last audit suspected.
    suspected: Vec<i32>,
}

impl OutsideReplicas {
    pub(crate) async fn check(
        &mut self,
        (me, record): (&MemberId, &ClusterState),
        session: &Session,
        replicas: &[Replica],
        audit: &mut Audit,
    ) -> Result<()> {
        let (names, suspected) = (record.replica_names(), std::mem::take(&mut self.suspected));
        for replica in replicas.iter().filter(|replica| !is_managed(replica)) {
            self.suspected.push(replica.pid);
            // A member's walsender that exits releases its slot first.
            if has_own_role(replica) && !suspected.contains(&replica.pid) {
                continue;
            }
            let address = replica.address.as_deref().unwrap_or("a local socket");
            let who = format!("the replica `{}` at {address}", replica.name);
            let has_name =
                |m: &&MemberId| names.application_name(m).eq_ignore_ascii_case(&replica.name);
            // A standby that is being adopted has its name before it has its slot.
            let competes = replica.synchronous
                || replicas.iter().any(|other| {
                    is_managed(other) && other.name.eq_ignore_ascii_case(&replica.name)
                });
            let imitated = names.0.keys().find(has_name).filter(|_| competes);
            if let Some(member) = imitated {
                let (expect, why) =
                    (record.incarnation(member).number, format!("{who} used its name"));
                audit.propose.push(Change::RenewIncarnation {
                    member: member.clone(),
                    expect,
                    why,
                });
            }
            let part = format!("{}@{address}", replica.name);
            let what = format!("{who} streams from {me}, but is not a member");
            if imitated.is_some() || replica.synchronous {
                session.execute(&format!("SELECT pg_terminate_backend({})", replica.pid)).await?;
                audit.findings.warnings.push(Condition::ForeignReplicaStopped.of_part(me, part).warning(
                    what,
                    "it was disconnected, because its name lets it acknowledge commits that a failover could lose",
                    "give that client another application_name",
                ));
            } else if !is_expected(replica, record) {
                audit.findings.warnings.push(Condition::ForeignReplica.of_part(me, part).warning(
                    what,
                    "it cannot acknowledge commits, and a failover disregards it",
                    "join it, stop it, or let it use a slot that the policy key physical_slots lists",
                ));
            }
        }
        Ok(())
    }
}

fn has_own_role(replica: &Replica) -> bool {
    replica.role.as_deref().is_some_and(|role| [ADMIN_ROLE, REPLICATION_ROLE].contains(&role))
}

/// A member or an archiver holds the slot that belongs to its name. The name of a clone has a colon.
fn is_managed(replica: &Replica) -> bool {
    ReplicaNames::parse(&replica.name).is_some_and(|(_, slot)| replica.slot == Some(slot))
        || has_own_role(replica) && replica.name.contains(':')
        || replica.role.as_deref() == Some(ADMIN_ROLE) && !replica.synchronous
}

/// Logical replication, a base backup, or the consumer of a declared slot.
fn is_expected(replica: &Replica, record: &ClusterState) -> bool {
    let declared = record.policy.physical_slot_names();
    replica.logical
        || replica.name == "pg_basebackup"
        || replica.slot.as_deref().is_some_and(|slot| declared.contains(&slot))
}
