//! Periodically finds the tables that this member has and others lack.

use crate::{
    MysqlServer,
    lacks::{Lacks, names},
};
use anyhow::Result;
use sempre_model::{Condition, MemberId, Topology, Warning};
use sempre_mysql::{Flavour, History, Session, Table};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};
use tokio::{
    task::{JoinSet, spawn_blocking},
    time::{Instant, sleep, timeout},
};

/// The pause between two rounds is this, and [`PAUSE_PER_TABLE`] for each table.
const PAUSE: Duration = Duration::from_secs(4);
const PAUSE_PER_TABLE: Duration = Duration::from_millis(20);
/// After a round that failed, the pause is also this many times as long as the round.
const PAUSE_FACTOR_AFTER_FAILURE: u32 = 20;

/// Runs each round in a task, because it waits for other members.
#[derive(Default)]
pub(crate) struct TableAuditor {
    round: JoinSet<Survey>,
    warnings: Vec<Warning>,
}

#[derive(Default)]
struct Survey {
    members: BTreeMap<MemberId, Difference>,
    tables: u32,
    /// The number of InnoDB tablespaces, on MariaDB.
    tablespaces: u32,
    /// The duration of the last round, if it failed.
    failed_after: Duration,
}

/// The tables that one member lacks. Replication lag causes differences too. So a difference is
/// confirmed only if it lasts until each side has applied what the other had when it was found.
#[derive(Default)]
struct Difference {
    suspected: BTreeSet<Table>,
    /// Both histories at the time of the suspicion.
    own: History,
    theirs: History,
    confirmed: BTreeSet<Table>,
}

impl Difference {
    /// `before` and `after` are this member's history before and after it read its tables.
    fn update(&mut self, before: &History, after: &History, lacks: Lacks) {
        let now: BTreeSet<_> = lacks.tables.into_iter().collect();
        self.suspected.retain(|table| now.contains(table));
        self.confirmed.retain(|table| now.contains(table));
        let has_lasted = lacks.applied.has_reached(&self.own) && before.has_reached(&self.theirs);
        if has_lasted || self.suspected.is_empty() {
            self.confirmed.extend(std::mem::replace(&mut self.suspected, now));
            (self.own, self.theirs) = (after.clone(), lacks.received);
        }
    }
}

impl TableAuditor {
    /// The warnings of the last round.
    pub(crate) fn audit(&mut self, server: &Arc<MysqlServer>) -> Vec<Warning> {
        let ended = self.round.try_join_next().and_then(Result::ok);
        if self.round.is_empty() {
            let (mut survey, server) = (ended.unwrap_or_default(), server.clone());
            let (me, limit) = (&server.instance.me, sempre_mysql::open_files_limit());
            self.warnings = survey.warnings(me);
            self.warnings.extend(open_files_warning(me, survey.tablespaces.into(), limit));
            self.round.spawn(async move {
                let penalty = std::mem::take(&mut survey.failed_after) * PAUSE_FACTOR_AFTER_FAILURE;
                let tables = survey.tables.max(survey.tablespaces);
                sleep(PAUSE + PAUSE_PER_TABLE * tables + penalty).await;
                if server.instance.flavour() == Flavour::Mariadb {
                    let dir = server.instance.layout.data_dir.clone();
                    let count = spawn_blocking(move || sempre_mysql::tablespace_count(&dir));
                    survey.tablespaces = count.await.unwrap_or_default();
                }
                let began = Instant::now();
                if let Err(error) = survey.run(&server).await {
                    survey.failed_after = began.elapsed();
                    tracing::debug!(
                        error = format!("{error:#}"),
                        "could not compare the lists of tables"
                    );
                }
                survey
            });
        }
        self.warnings.clone()
    }
}

impl Survey {
    async fn run(&mut self, server: &MysqlServer) -> Result<()> {
        if !server.record().is_settled() {
            return Ok(());
        }
        let (instance, began) = (&server.instance, Instant::now());
        let mut session = server.brief_session().await?;
        let members = neighbours(server, &mut session).await?;
        self.members.retain(|member, _| members.contains(member));
        if members.is_empty() {
            session.close().await;
            return Ok(());
        }
        let known = instance.unique_tables();
        let is_known = |table: &Table| known.iter().any(|known| known.is(table));
        let before = session.committed().await?;
        let tables = session.tables(|_| true, &known).await?;
        let after = session.history().await?;
        let may_load = server.runs_primary() && instance.flavour() == Flavour::Mysql;
        let purged =
            if may_load { instance.purged(&mut session).await? } else { History::default() };
        self.tables = u32::try_from(tables.len())?;
        let (mut unique, within) = (None, PAUSE + 2 * began.elapsed());
        for member in members {
            let Ok(Ok(Some(mut lacks))) = timeout(within, server.lacks_of(&member, &tables)).await
            else {
                continue;
            };
            lacks.tables.retain(|table| is_known(table) || !lacks.written.contains(table));
            // A table that the member cannot read stays as it was found last.
            let unreadable = std::mem::take(&mut lacks.unreadable);
            let difference = self.members.entry(member).or_default();
            lacks
                .tables
                .extend(unreadable.iter().filter(|t| difference.confirmed.contains(t)).cloned());
            if lacks.streams && !lacks.received.has_reached(&purged) {
                // The load began while no agent was running.
                let mut load = server.load.lock().await;
                if load.sessions().is_none() {
                    load.begin(&mut session).await?;
                }
            }
            let unique: &mut BTreeSet<Table> = unique.get_or_insert_default();
            unique.extend(lacks.tables.iter().chain(&unreadable).filter(|t| is_known(t)).cloned());
            difference.update(&before, &after, lacks);
            unique.extend(difference.confirmed.iter().cloned());
        }
        session.close().await;
        // A job may replace the data directory, or add to the list.
        if let (Some(unique), Ok(_guard)) = (unique, server.control.try_lock())
            && instance.unique_tables() == known
        {
            instance.set_unique_tables(&unique)?;
        }
        Ok(())
    }

    fn warnings(&self, me: &MemberId) -> Vec<Warning> {
        let differing = self.members.iter().filter(|(_, found)| !found.confirmed.is_empty());
        let warning = |(member, found): (&MemberId, &Difference)| {
            Condition::TablesDiffer.of_part(member, me).warning(
                format!("{member} lacks tables or rows that {me} has: {}", names(&found.confirmed)),
                "they were written without the binary log, or their storage engine is not replicated or cloned",
                format!(
                    "If {me} is a standby, dump them there, and load the dump into the primary. \
                     Otherwise convert them to InnoDB and run `sempre reinit {member}`."
                ),
            )
        };
        differing.map(warning).collect()
    }
}

/// Warns from nine tenths of the limit on, before a backup or a clone fails.
fn open_files_warning(me: &MemberId, tablespaces: u64, limit: u64) -> Option<Warning> {
    (tablespaces > 0 && tablespaces * 10 >= limit * 9).then(|| {
        Condition::OpenFilesNearlyExhausted.of(me).warning(
            format!("{me} has nearly too many tables for a backup or a clone"),
            format!(
                "`mariadb-backup` keeps a file open for each of {tablespaces} tables and partitions, and may open {limit} files"
            ),
            "Raise `LimitNOFILE` of the agent's systemd unit, and restart the agent.",
        )
    })
}

/// The members that this one replicates from or to.
async fn neighbours(server: &MysqlServer, session: &mut Session) -> Result<BTreeSet<MemberId>> {
    let record = server.record();
    if record.topology() == Topology::Group {
        let names = record.data_members().map(|member| member.name.clone());
        return Ok(names.filter(|name| *name != server.instance.me).collect());
    }
    let mut members = session.connected_members().await?;
    members.extend(server.dir.applied().upstream);
    Ok(members)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tables_are_reported_before_they_reach_the_limit_of_open_files() {
        let warns = |tables| open_files_warning(&MemberId::new("a").unwrap(), tables, 20_000);
        assert!(warns(17_999).is_none() && warns(18_000).is_some());
    }

    #[test]
    fn missing_table_is_confirmed_only_after_both_members_have_caught_up() {
        let at = |number: u64| format!("0-1-{number}").parse::<History>().unwrap();
        let table = r#"[{"schema": "s", "name": "t", "engine": "INNODB", "has_rows": false}]"#;
        let mut difference = Difference::default();
        let mut confirmed = |own, theirs, tables| {
            let tables = serde_json::from_str(tables).unwrap();
            let lacks =
                Lacks { tables, applied: at(theirs), received: at(theirs), ..Lacks::default() };
            difference.update(&at(own), &at(own), lacks);
            difference.confirmed.len()
        };
        // The other member has yet to apply a CREATE.
        assert_eq!([confirmed(5, 3, table), confirmed(6, 4, table), confirmed(6, 5, "[]")], [0; 3]);
        // This member has yet to apply a DROP.
        assert_eq!([confirmed(6, 9, table), confirmed(8, 9, table)], [0; 2]);
        assert_eq!([confirmed(9, 9, table), confirmed(9, 9, "[]")], [1, 0]);
    }
}
