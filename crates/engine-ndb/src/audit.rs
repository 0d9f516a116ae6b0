//! Shares new accounts, and warns of the objects that only some SQL nodes have.

use crate::{
    definitions::{list_programs, local_tables, share_accounts},
    member::NdbMember,
    sql_node::ndb_tables,
};
use anyhow::Result;
use async_trait::async_trait;
use sempre_engine::{Audit, Auditor};
use sempre_model::{MemberId, observation::Warning};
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
const PEER_TIMEOUT: Duration = Duration::from_secs(2);

/// The digest of each NDB table, view and stored program, by its name.
type Inventory = BTreeMap<String, String>;

pub async fn inventory(session: &mut Session) -> Result<Inventory> {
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
        .collect())
}

/// The first of these names, for a message.
pub fn sample<'a>(names: impl IntoIterator<Item = &'a String>) -> String {
    let all = Vec::from_iter(names.into_iter().map(String::as_str));
    match all.split_at_checked(8) {
        Some((first, more)) if !more.is_empty() => {
            format!("{} and {} more", first.join(", "), more.len())
        }
        _ => all.join(", "),
    }
}

pub struct SqlAuditor {
    member: Arc<NdbMember>,
    compare_at: Instant,
    /// The objects that each other member lacked at its last comparison, and at its last two.
    lacking: BTreeMap<MemberId, (BTreeSet<String>, BTreeSet<String>)>,
    local_tables: Vec<String>,
}

impl SqlAuditor {
    pub fn new(member: Arc<NdbMember>) -> Self {
        Self {
            member,
            compare_at: Instant::now(),
            lacking: BTreeMap::new(),
            local_tables: Vec::new(),
        }
    }

    /// A difference counts when it is seen twice, because a statement reaches the nodes in turn.
    async fn compare(&mut self, session: &mut Session) -> Result<()> {
        let (member, own) = (&self.member, inventory(session).await?);
        self.local_tables = local_tables(session).await?;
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

    fn warnings(&self) -> Vec<Warning> {
        let me = &self.member.config.name;
        let mut found = Vec::from_iter(self.member.growth_warning.borrow().clone());
        if !self.local_tables.is_empty() {
            found.push(Warning::new(
                format!("only the SQL node of {me} has these tables: {}", sample(&self.local_tables)),
                "they are not NDB tables, so they have no second copy and no backup, and a session that moves does not find them",
                format!("run `ALTER TABLE ... ENGINE = NDB` on {me}"),
            ));
        }
        for (other, (_, names)) in self.lacking.iter().filter(|(_, (_, names))| !names.is_empty()) {
            found.push(Warning::new(
                format!("objects of the SQL node of {me} are missing or different on {other}: {}", sample(names)),
                "NDB does not distribute views, routines, triggers and events, so a session that moves does not find them",
                "run the same CREATE or DROP statements on each SQL node, as root through its socket",
            ));
        }
        for (name, why) in &*self.member.refused_parameters.borrow() {
            found.push(Warning::new(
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
            if let Err(error) = share_accounts(&mut session).await {
                let what = format!("only the SQL node of {} has some accounts", member.config.name);
                audit.findings.warnings.push(Warning::new(
                    what,
                    format!("{error:#}"),
                    "remove the cause; the agent keeps trying to share them",
                ));
            }
            audit.rewrite = follow_role(&member, &mut session).await?;
            if Instant::now() >= self.compare_at {
                self.compare(&mut session).await?;
            }
        }
        audit.findings.warnings.extend(self.warnings());
        audit.repairs = member.sql.shared.repairs.take();
        Ok(audit)
    }
}

/// Runs the event scheduler on the primary only. Returns whether `read_only` must be set again.
async fn follow_role(member: &NdbMember, session: &mut Session) -> Result<bool> {
    let (state, is_open) = (member.record(), member.dir.applied().admitted);
    let is_enabled = member
        .parameters(&state)
        .get(SCHEDULER)
        .is_none_or(|it| ["on", "1", "true"].contains(&it.to_lowercase().as_str()));
    let desired = if is_enabled && is_open && state.primary.as_ref() == Some(&member.config.name) {
        "ON"
    } else {
        "OFF"
    };
    let found =
        session.query("SELECT @@event_scheduler AS scheduler, @@read_only AS closed").await?;
    if ![desired, "DISABLED"].contains(&found.get("scheduler")) {
        session.run([format!("SET GLOBAL event_scheduler = {desired}")]).await?;
    }
    Ok((found.get("closed") == "1") == is_open)
}
