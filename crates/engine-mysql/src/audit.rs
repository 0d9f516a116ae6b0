//! The periodic audit of a running MariaDB or MySQL server.

mod addresses;
mod copies;
mod events;
mod leftovers;
mod local_changes;
mod repairs;
mod server_ids;
mod site;
mod system_tables;
mod tables;
mod warnings;

use crate::{MysqlServer, unblock::Unblocker};
use anyhow::Result;
use sempre_engine::{Audit, Findings};
use sempre_model::{ClusterState, Condition, Topology, Warning, cluster_state::Phase};
use sempre_mysql::{Health, LOCAL_CHANGES, LockWatch, Session};
use std::{
    sync::Arc,
    time::{Duration, Instant},
};

pub(crate) use addresses::member_hosts;

/// A standby tries to connect once a second.
const STANDBY_LOGIN: Duration = Duration::from_millis(1_100);
/// Commits that wait for a standby are reported after this time. A lost standby is replaced sooner.
const COMMITS_WAIT_MAX: Duration = Duration::from_secs(10);

/// The state that is kept between two audits.
#[derive(Default)]
pub struct Auditor {
    session: Option<Session>,
    repairs: repairs::Repairer,
    addresses: addresses::AddressAuditor,
    events: events::EventAuditor,
    site: site::SiteAuditor,
    tables: tables::TableAuditor,
    system_tables: system_tables::SystemTableAuditor,
    leftovers: leftovers::LeftoverAuditor,
    locks: LockWatch,
    unblocker: Unblocker,
    /// Each audit since then has found commits that waited, although a standby was connected.
    commits_wait_since: Option<Instant>,
    local_changes: local_changes::LocalChanges,
}

/// The server as one audit sees it.
struct Audited<'a> {
    server: &'a Arc<MysqlServer>,
    record: Arc<ClusterState>,
    health: Health,
}

impl Auditor {
    /// Checks the server, and repairs what the agent can repair.
    pub async fn audit(&mut self, server: &Arc<MysqlServer>) -> Result<Audit> {
        let instance = &server.instance;
        instance.check_reserve().await;
        server.donor.end_abandoned();
        sempre_backup_mysql::remove_abandoned_staging(&instance.layout);
        // Taken out, so that a session whose statement failed or was abandoned is not used again.
        let mut session = match self.session.take() {
            Some(session) => session,
            None => {
                let mut session = server.session().await?;
                server.configuration.started();
                // Jobs wait for repairs, and clients queue behind a statement that waits for a lock.
                session.run(["SET SESSION lock_wait_timeout = 1"]).await?;
                session
            }
        };
        if let Some(to) = server.donor.release_clients(&mut session).await? {
            let text = format!(
                "ended the stalled clone of {to}, because clients waited for its lock and the rest could not be buffered"
            );
            instance.shared.repairs.report("stalled-clone", text);
        }
        let mut findings = self.check(server, &mut session).await?;
        self.session = Some(session);
        let (repairs, state) = (instance.shared.repairs.take(), server.record());
        let compared = state.comparisons.completed_unix_ms;
        let has_others = state.data_members().count() > 1;
        if has_others && repairs.iter().any(|(rule, _)| *rule == LOCAL_CHANGES) {
            self.local_changes.occurred(compared);
        }
        if has_others && self.local_changes.are_uncompared(&instance.layout.config_dir, compared) {
            findings.warnings.push(warnings::local_changes(&instance.me));
        }
        let name =
            |(rule, text): (&'static str, String)| (rule, format!("{}: {text}", instance.me));
        Ok(Audit {
            propose: Vec::new(),
            findings,
            repairs: repairs.into_iter().map(name).collect(),
            rewrite: server.configuration.take_needs_reload(),
        })
    }

    async fn check(
        &mut self,
        server: &Arc<MysqlServer>,
        session: &mut Session,
    ) -> Result<Findings> {
        let health = session.health().await?;
        let audited = Audited { server, record: server.record(), health };
        let me = &server.instance.me;
        let mut findings = Findings::default();
        let has_standbys = audited.record.topology() == Topology::Standbys;
        if has_standbys && server.runs_primary() {
            findings.warnings.extend(audited.check_primary(session).await);
        } else if has_standbys {
            self.check_standby(&audited, session, &mut findings).await?;
        }
        let commits_wait = audited.health.commits_wait && audited.health.receivers > 0;
        let since = self.commits_wait_since.unwrap_or_else(Instant::now);
        self.commits_wait_since = commits_wait.then_some(since);
        if commits_wait && since.elapsed() >= COMMITS_WAIT_MAX {
            findings.warnings.push(warnings::waiting_commits(me, COMMITS_WAIT_MAX));
        }
        if let Err(error) = self.repairs.run(&audited, session).await {
            findings.warnings.extend(self.repairs.failure(me, &error));
        }
        if has_standbys {
            findings.warnings.extend(copies::audit(server, session).await?);
            let generation = audited.record.generation;
            findings.warnings.extend(server_ids::audit(me, generation, session).await?);
        }
        findings.warnings.extend(self.tables.audit(server));
        findings.warnings.extend(self.system_tables.audit(me, session).await?);
        findings.warnings.extend(self.leftovers.audit(me, &server.instance.layout));
        // Read last: a demotion records that clients are refused before it changes any setting.
        let applied = server.dir.applied();
        let is_open = applied.admitted && (server.runs_primary() || !has_standbys);
        if let Some(why) = warnings::rejected_queries(&audited.record, session).await? {
            // The status shows `not_writable` only for the primary.
            if audited.record.primary.as_ref() != Some(me) {
                findings.warnings.push(warnings::rejecting_member(me, &why));
            }
            findings.not_writable = Some(why);
        } else if is_open && audited.record.phase == Phase::Serving {
            // Clients may have been admitted after the first read.
            let health = match warnings::not_writable(&audited.health) {
                Some(_) => session.health().await?,
                None => audited.health.clone(),
            };
            let locks = self.locks.check(me, session, false).await?;
            findings.not_writable = warnings::not_writable(&health).or(locks.not_writable);
            findings.warnings.extend(locks.warning);
            self.events.audit(&audited, session, &mut findings.warnings).await?;
        } else {
            self.locks = LockWatch::default();
        }
        findings.warnings.extend(self.addresses.audit(&audited, session).await?);
        findings.software = Some(session.software().await?);
        findings.warnings.extend(warnings::connections(me, &audited.health));
        findings.warnings.extend(warnings::tls_not_offered(&audited));
        findings.warnings.extend(warnings::savepoints(&audited, session).await?);
        findings.warnings.extend(warnings::parameters(&audited, session).await?);
        Ok(findings)
    }

    async fn check_standby(
        &mut self,
        audited: &Audited<'_>,
        session: &mut Session,
        findings: &mut Findings,
    ) -> Result<()> {
        let instance = &audited.server.instance;
        // A former primary that only serves reads can become the primary again.
        if audited.server.dir.applied().upstream.is_none() {
            return Ok(());
        }
        instance.check_standby(session).await?;
        self.site.audit(audited, session).await?;
        let record = &audited.record;
        let is_next_primary = match &record.phase {
            Phase::HandingOver { to, .. } => *to == instance.me,
            _ => !record.is_settled() && record.standby_leader() == Some(&instance.me),
        };
        if is_next_primary {
            session.resume_applier().await?;
            self.unblocker.check(audited.server, session).await?;
        }
        let delay_s = session.standby_health().await?.delay_s;
        findings.warnings.extend(warnings::delay(&instance.me, delay_s));
        Ok(())
    }
}

impl Audited<'_> {
    async fn check_primary(&self, session: &mut Session) -> Option<Warning> {
        let instance = &self.server.instance;
        // A standby needs a second connection to repeat an acknowledgement.
        let needs_login = self.lacks_standbys() || self.health.commits_wait;
        if self.health.connections > self.health.max_connections && needs_login {
            instance.admit_member(STANDBY_LOGIN).await;
        }
        // The first check after a start belongs to the job that starts the primary.
        self.server.dir.applied().recovered?;
        let error = self.server.restore_history(session).await.err()?;
        Some(Condition::BinaryLogUnchecked.of(&instance.me).warning(
            format!("{} cannot check or repair the position of its binary log", instance.me),
            format!("{error:#}"),
            "If the binary log was reset, stop the writes of privileged accounts until it is repaired.",
        ))
    }

    /// Whether a standby that should receive from this primary does not.
    fn lacks_standbys(&self) -> bool {
        let others = self.record.data_members().filter(|m| m.name != self.server.instance.me);
        let direct = others.filter(|m| !m.tags.spare && m.tags.replicate_from.is_none());
        // One member of a standby site receives for all.
        self.health.receivers < direct.count() + usize::from(self.record.pair().is_some())
    }
}
