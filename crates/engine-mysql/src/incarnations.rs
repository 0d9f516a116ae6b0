//! Gives each incarnation of a member a replication password of its own.
//!
//! The accounts keep their names, because MySQL limits those to 32 characters. A first incarnation
//! has the cluster's password, as in earlier releases. The passwords keep out a forgotten server,
//! not a person who has the cluster state.

use crate::MysqlServer;
use anyhow::{Context, Result};
use sempre_member::member_dir::{read_json, write_json};
use sempre_model::{ClusterState, MemberId, Topology};
use sempre_mysql::{Session, account};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The incarnations whose passwords a server process was given. It is stored, so that the restart
/// of an agent disconnects no standby.
#[derive(Default, PartialEq, Serialize, Deserialize)]
struct Granted {
    process: Option<i32>,
    numbers: BTreeMap<MemberId, u32>,
}

/// The members that have a password of their own, with the numbers of their incarnations.
pub(crate) fn renewed(record: &ClusterState) -> BTreeMap<MemberId, u32> {
    let mut numbers = record.replica_names().0;
    numbers.retain(|_, number| *number > 1 && record.topology() == Topology::Standbys);
    numbers
}

/// The password with which `member` logs in to the server of `upstream`.
pub(crate) fn password(
    record: &ClusterState,
    member: &MemberId,
    upstream: &MemberId,
) -> Result<String> {
    let cluster = record.cluster.as_ref().context("the cluster is not initialized")?;
    let shared = &cluster.secrets.replication;
    Ok(match renewed(record).get(member).filter(|_| !record.is_remote(upstream)) {
        // Replication allows 32 characters, and a password policy may require every class.
        Some(number) => {
            format!("{:.28}-aA1", sempre_net::hash_secret(&format!("{shared} {member} {number}")))
        }
        None => shared.clone(),
    })
}

fn accounts(member: &MemberId) -> [String; 2] {
    [true, false].map(|counts| account(member, counts))
}

impl MysqlServer {
    /// Creates or restores these replication accounts, each with the password of its member.
    pub(crate) async fn restore_member_accounts(
        &self,
        session: &mut Session,
        record: &ClusterState,
        names: &[String],
    ) -> Result<()> {
        for member in record.members_of_all_sites().map(|member| &member.name) {
            let own: Vec<_> = accounts(member).into_iter().filter(|a| names.contains(a)).collect();
            session.restore_accounts(&own, &password(record, member, &self.instance.me)?).await?;
        }
        Ok(())
    }

    /// Sets the passwords of new incarnations, and disconnects the earlier ones.
    pub(crate) async fn admit_incarnations(
        &self,
        session: &mut Session,
        record: &ClusterState,
    ) -> Result<()> {
        let process = self.guard.status().borrow().postmaster.as_ref().map(|server| server.pid);
        let due = Granted { process, numbers: renewed(record) };
        if due.numbers.is_empty() {
            return Ok(());
        }
        let path = self.dir.root().join("incarnations.json");
        let granted: Granted = read_json(&path).ok().flatten().unwrap_or_default();
        for (member, number) in &due.numbers {
            let present = session.replication_accounts(std::slice::from_ref(member)).await?;
            let is_new = granted.numbers.get(member) != Some(number);
            if is_new || granted.process != process || present.values().any(Vec::is_empty) {
                self.applied_passwords().were_renewed = true;
                self.restore_member_accounts(session, record, &accounts(member)).await?;
            }
            if is_new {
                session.kill_and_wait(&accounts(member)).await?;
            }
        }
        if granted != due {
            write_json(&path, &due)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_of_release_0_3_0_keeps_every_field() {
        sempre_test_support::released::assert_state_file::<Granted>("ce985631", "incarnations");
    }
}
