//! Identifies transactions across the members of a Galera group.
//!
//! Each member counts GTIDs itself, and a new group reuses the numbers of discarded transactions.
//! A GTID is therefore trusted only together with the group's UUID and a *fingerprint*: the number
//! in the transaction's XID event, which is its sequence number in the group. DDL has no such event,
//! so the checksum of its text is used.

use crate::{
    dump::{Dump, Transaction},
    server::{MysqlServer, query},
    state::State,
};
use sempre_backup_jobs::{Error, Result};
use sempre_model::{MemberId, Timeline};
use sempre_mysql::{Session, gtid::DOMAIN};
use sempre_wire::my::binlog::Gtid;

/// The state after a transaction.
pub(crate) fn state(last: &State, group: &str, fingerprint: Option<u64>) -> String {
    format!("{last}@{group}:{}", fingerprint.map(|xid| xid.to_string()).unwrap_or_default())
}

/// Whether a transaction that is in the binary log of `group` is the last one of `state`.
pub(crate) fn is_same(state: &str, group: &str, fingerprint: u64) -> bool {
    let suffix = state.split_once('@').and_then(|(_, suffix)| suffix.split_once(':'));
    suffix.is_some_and(|(of, known)| {
        of == group && known.parse().ok().is_none_or(|known: u64| known == fingerprint)
    })
}

/// Refuses a member that runs without the binary log that backups need. Returns the group's UUID.
pub(crate) async fn check(session: &mut Session, member: &MemberId) -> Result<String> {
    let is_logged = "SELECT @@log_bin AND @@log_slave_updates AND @@global.wsrep_gtid_mode";
    if query(session, is_logged).await?.value() != "1" {
        return Err(Error::Refused(format!(
            "{member} runs without the binary log that backups of Galera need. Restart each member with `sempre restart MEMBER`"
        )));
    }
    let group = query(session, "SHOW GLOBAL STATUS LIKE 'wsrep_cluster_state_uuid'").await?;
    Ok(group.get("Value").to_owned())
}

/// The last replicated transaction of a member, and the last of those that only it has.
pub(crate) async fn position(session: &mut Session) -> Result<(State, State)> {
    Ok(State::parse(query(session, "SELECT @@global.gtid_binlog_pos").await?.value())?.split())
}

/// Reads the replicated transactions after `state`. See [`Dump::start`].
pub(crate) async fn dump(
    mut session: Session,
    state: &State,
    is_strict: bool,
) -> Result<Option<Dump>> {
    // The server would send any other domain from its beginning.
    let (_, mut after) = position(&mut session).await?;
    state.last().iter().for_each(|gtid| after.insert(gtid));
    Dump::start(session, &after, Some(DOMAIN), is_strict).await
}

/// The fingerprint of the last transaction of `state`. `None` if the binary log does not have it.
pub(crate) async fn fingerprint(session: Session, state: &State) -> Result<Option<u64>> {
    Ok(last_transaction(session, state).await?.map(|read| read.fingerprint))
}

/// The last transaction of `state`. `None` if the binary log does not have it.
pub(crate) async fn last_transaction(
    session: Session,
    state: &State,
) -> Result<Option<Transaction>> {
    let Some(wanted @ Gtid::Mariadb(domain, server, number)) = state.last().pop() else {
        return Ok(None);
    };
    let mut before = State::default();
    if number > 1 {
        before.insert(&Gtid::Mariadb(domain, server, number - 1));
    }
    crate::reused::first(dump(session, &before, false).await?, &wanted).await
}

/// Refuses a backup of a member that numbers transactions differently from the primary. It commits
/// a transaction without effect, and compares that.
pub(crate) async fn compare_numbers(server: &MysqlServer, local: &mut Session) -> Result<()> {
    let me = &server.me;
    check(local, me).await?;
    local.write_marker(Timeline(0)).await.map_err(Error::engine)?;
    let Some(primary) = &server.primary else { return Ok(()) };
    let (last, _) = position(local).await?;
    check(&mut server.connect_primary().await?, &primary.name).await?;
    server.connect_primary().await?.catch_up().await.map_err(Error::engine)?;
    let own = fingerprint(server.connect_local().await?, &last).await?;
    let mut session = server.connect_primary().await?;
    let has_it = position(&mut session).await?.0.contains(&last);
    if own.is_some() && has_it && own == fingerprint(session, &last).await? {
        return Ok(());
    }
    Err(Error::Refused(format!(
        "the GTID {last} names different transactions on {me} and on the primary {}, so the \
         archived log does not fit a backup of {me}. Run `sempre reinit MEMBER` for each member \
         but the primary",
        primary.name
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transaction_differs_in_another_group_or_with_another_fingerprint() {
        let last = State::parse("0-1-9").unwrap();
        let archived = state(&last, "old", Some(12));
        assert!(is_same(&archived, "old", 12));
        assert!(!is_same(&archived, "new", 12) && !is_same(&archived, "old", 13));
        assert!(is_same(&state(&last, "old", None), "old", 13));
        assert!(!is_same("0-1-9", "old", 12), "it was archived from a primary with standbys");
    }
}
