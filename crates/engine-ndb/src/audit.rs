//! Runs events on the primary only, and warns of the objects that only some SQL nodes have.

use crate::{
    catalog,
    definitions::{list_grants, list_programs, local_tables, shared_tables},
    member::{NdbMember, SALVAGE_DIR},
    sql_node::{ndb_tables, rows},
};
use anyhow::Result;
use async_trait::async_trait;
use sempre_engine::{Audit, Auditor};
use sempre_model::{Condition, MemberId, Warning, text::abridged};
use sempre_mysql::{SCHEDULER, Session};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};
use tokio::time::{Instant, timeout};

/// The peer call that returns a member's [`Inventory`].
pub const INVENTORY: &str = "ndb/inventory";
const COMPARE_INTERVAL: Duration = Duration::from_secs(3);
pub const PEER_TIMEOUT: Duration = Duration::from_secs(2);

/// The digest of each NDB table, account, view and stored program, by its name.
type Inventory = BTreeMap<String, String>;

/// The queries that name what the catalog does not create on other SQL nodes.
const NOT_COPIED: [&str; 11] = [
    "SELECT CONCAT('plugin ', name) FROM mysql.plugin",
    "SELECT CONCAT('component ', component_urn) FROM mysql.component",
    "SELECT CONCAT('loadable function ', name) FROM mysql.func",
    "SELECT CONCAT_WS(' ', 'database', SCHEMA_NAME, NULLIF(OPTIONS, '')) FROM information_schema.SCHEMATA_EXTENSIONS",
    "SELECT CONCAT('resource group ', RESOURCE_GROUP_NAME) FROM information_schema.RESOURCE_GROUPS",
    // Lower numbers are reserved for the EPSG's systems, which differ between releases.
    "SELECT CONCAT('spatial reference system ', SRS_ID) FROM information_schema.ST_SPATIAL_REFERENCE_SYSTEMS \
     WHERE SRS_ID > 32767 AND NOT ORGANIZATION <=> 'EPSG'",
    "SELECT CONCAT('the setting mandatory_roles = ', @@mandatory_roles) WHERE @@mandatory_roles <> ''",
    "SELECT CONCAT('table ', TABLE_SCHEMA, '.', TABLE_NAME) FROM information_schema.TABLES \
     WHERE TABLE_SCHEMA IN ('mysql', 'sys') AND TABLE_TYPE = 'BASE TABLE' AND ENGINE <> 'ndbcluster'",
    "SELECT CONCAT('view ', TABLE_SCHEMA, '.', TABLE_NAME) FROM information_schema.VIEWS \
     WHERE TABLE_SCHEMA IN ('mysql', 'sys') AND DEFINER <> 'mysql.sys@localhost'",
    "SELECT CONCAT('routine ', ROUTINE_SCHEMA, '.', ROUTINE_NAME) FROM information_schema.ROUTINES \
     WHERE ROUTINE_SCHEMA IN ('mysql', 'sys') AND DEFINER <> 'mysql.sys@localhost'",
    "SELECT CONCAT('event ', EVENT_SCHEMA, '.', EVENT_NAME) FROM information_schema.EVENTS \
     WHERE EVENT_SCHEMA IN ('mysql', 'sys')",
];

pub async fn inventory(session: &mut Session) -> Result<Inventory> {
    let mut not_copied = Vec::new();
    for query in NOT_COPIED {
        not_copied.extend(rows::<1>(session, query).await?);
    }
    let tables = ndb_tables(session)
        .await?
        .into_iter()
        .map(|name| (format!("table {}", name.join(".")), String::new()));
    let programs = list_programs(session).await?.into_iter();
    Ok(programs
        .map(|[kind, schema, name, digest]| {
            (format!("{} {schema}.{name}", kind.to_lowercase()), digest)
        })
        .chain(tables)
        .chain(not_copied.into_iter().map(|[name]| (name, String::new())))
        .chain(list_grants(session).await?)
        .collect())
}

/// The first of these names, for a message.
pub fn sample<'a>(names: impl IntoIterator<Item = &'a String>) -> String {
    abridged(names, 8)
}

pub struct SqlAuditor {
    member: Arc<NdbMember>,
    compare_at: Instant,
    /// The objects that each other member lacked at its last comparison, and at its last two.
    lacking: BTreeMap<MemberId, (BTreeSet<String>, BTreeSet<String>)>,
    local_tables: Vec<String>,
    shared_tables: BTreeMap<String, bool>,
}

impl SqlAuditor {
    pub fn new(member: Arc<NdbMember>) -> Self {
        Self {
            member,
            compare_at: Instant::now(),
            lacking: BTreeMap::new(),
            local_tables: Vec::new(),
            shared_tables: BTreeMap::new(),
        }
    }

    /// A difference counts when it is seen twice, because a statement reaches the nodes in turn.
    async fn compare(&mut self, session: &mut Session) -> Result<()> {
        let (member, own) = (&self.member, inventory(session).await?);
        self.local_tables = local_tables(session).await?;
        self.shared_tables = shared_tables(session).await?;
        let hides = self.local_tables.iter().any(|it| self.shared_tables.contains_key(it));
        member.catalog.hides_tables.send_replace(hides);
        self.lacking.retain(|other, _| member.record().member(other).is_some());
        for other in member.reachable_members().into_iter().filter(|it| *it != member.config.name) {
            let Ok(Ok(theirs)) =
                timeout(PEER_TIMEOUT, member.call::<Inventory>(&other, INVENTORY, &())).await
            else {
                continue;
            };
            let now = BTreeSet::from_iter(
                own.keys().filter(|it| theirs.get(*it) != own.get(*it)).cloned(),
            );
            let (last, lasting) = self.lacking.entry(other).or_default();
            (*lasting, *last) = (&now & last, now);
        }
        self.compare_at = Instant::now() + COMPARE_INTERVAL;
        Ok(())
    }

    /// The warnings about tables whose rows a failure can lose.
    fn table_warnings(&self) -> Vec<Warning> {
        let (me, mut found) = (&self.member.config.name, Vec::new());
        // The SQL node crashes if such a table is converted.
        let (hiding, local): (Vec<_>, Vec<_>) =
            self.local_tables.iter().partition(|it| self.shared_tables.contains_key(*it));
        if !hiding.is_empty() {
            found.push(Condition::NdbTablesHidden.of(me).warning(
                format!(
                    "local tables of {me} hide NDB tables of the same name: {}",
                    sample(hiding)
                ),
                "they have other rows than the NDB tables, and no second copy and no backup",
                format!("rename them on {me}, and copy the rows that you need into the NDB tables"),
            ));
        }
        if !local.is_empty() {
            found.push(Condition::NdbLocalTables.of(me).warning(
                format!("only the SQL node of {me} has these tables: {}", sample(local)),
                "they are not NDB tables, so they have no second copy and no backup, and a session that moves does not find them",
                format!("on {me}, {}", crate::local_tables::CONVERT),
            ));
        }
        let unlogged = self.shared_tables.iter().filter(|(_, is_logged)| !**is_logged);
        let unlogged = sample(unlogged.map(|(name, _)| name));
        if !unlogged.is_empty() && self.member.record().primary.as_ref() == Some(me) {
            found.push(Condition::NdbTablesUnlogged.warning(
                format!("these tables lose all rows when the data nodes stop: {unlogged}"),
                "they have NOLOGGING, so NDB does not write them to disk, even at a shutdown",
                "run `ALTER TABLE ... ALGORITHM = COPY, COMMENT = 'NDB_TABLE=NOLOGGING=0'`",
            ));
        }
        found
    }

    fn warnings(&self) -> Vec<Warning> {
        let me = &self.member.config.name;
        let mut found = Vec::from_iter(self.member.growth_warning.borrow().clone());
        found.extend(catalog::warnings(&self.member));
        found.extend(self.table_warnings());
        let advice = "repeat the change of an account, a table, a view or a stored program on the primary; \
             change any other object, and those in `mysql` and `sys`, on each SQL node";
        for (other, (_, names)) in self.lacking.iter().filter(|(_, (_, names))| !names.is_empty()) {
            found.push(Condition::NdbObjectsDiffer.of_part(other, me).warning(
                format!(
                    "objects of the SQL node of {me} are missing or different on {other}: {}",
                    sample(names)
                ),
                "a session that moves sees the difference",
                advice,
            ));
        }
        let salvage = self.member.dir.data().join(SALVAGE_DIR);
        if salvage.exists() {
            found.push(Condition::NdbFilesKept.of(me).warning(
                format!("{me} keeps its files from before a reinitialization"),
                "they may have commits or tables that no other member has",
                format!("remove {} when you no longer need them", salvage.display()),
            ));
        }
        for (name, why) in &*self.member.refused_parameters.borrow() {
            found.push(Condition::ParameterRefused.of_part(me, name).warning(
                format!("the SQL node of {me} refused the parameter {name}"),
                why,
                "correct it with `sempre config edit`",
            ));
        }
        found
    }
}

#[async_trait]
impl Auditor for SqlAuditor {
    async fn audit(&mut self) -> Result<Audit> {
        let (member, mut audit) = (self.member.clone(), Audit::default());
        member.sql.check_reserve().await;
        if member.report().is_some_and(|it| it.can_write) {
            let mut session = member.session().await?;
            session.wait_briefly().await?;
            follow_role(&member, &mut session, &mut audit).await?;
            if Instant::now() >= self.compare_at {
                self.compare(&mut session).await?;
            }
        }
        audit.findings.warnings.extend(self.warnings());
        audit.repairs = member.sql.shared.repairs.take();
        Ok(audit)
    }
}

/// Runs the event scheduler on the primary only, and checks `read_only`.
async fn follow_role(member: &NdbMember, session: &mut Session, audit: &mut Audit) -> Result<()> {
    let (state, is_open) = (member.record(), member.dir.applied().admitted);
    let is_enabled = member
        .parameters(&state)
        .get(SCHEDULER)
        .is_none_or(|it| ["on", "1", "true"].contains(&it.to_lowercase().as_str()));
    let runs_events = is_enabled && is_open && state.primary.as_ref() == Some(&member.config.name);
    let found =
        session.query("SELECT @@event_scheduler AS scheduler, @@read_only AS closed").await?;
    if !runs_events && found.get("scheduler") == "ON" {
        session.set_scheduler(false).await?;
    } else if runs_events && found.get("scheduler") == "OFF" {
        match catalog::stop_other_schedulers(member, session).await? {
            None => catalog::start_scheduler(member, session).await?,
            Some(other) => {
                let me = &member.config.name;
                audit.findings.warnings.push(Condition::NdbSchedulerOff.of(me).warning(
                    format!("the event scheduler of {me} stays off"),
                    format!("the SQL node of {other} runs and its agent does not answer, so events could run twice"),
                    format!("start the agent of {other}, or stop its SQL node"),
                ));
            }
        }
    }
    audit.rewrite = (found.get("closed") == "1") == is_open;
    Ok(())
}
