//! The jobs of a data member.

use crate::{
    backup, catalog,
    config::sql_node_id,
    definitions::{self, DEFINITIONS, Definitions},
    member::{NdbMember, RESTORE_DIR, SALVAGE_DIR},
    probe, programs, sql_node,
};
use anyhow::{Result, bail, ensure};
use sempre_decide::{
    member::{DataDir, Step},
    ndb::member::Step as NdbStep,
};
use sempre_engine::{
    DRAIN_QUIET_FOR, Job, JobContext, Outcome, Program, member_settings::Parameters,
};
use sempre_fs_util::run_blocking;
use sempre_guard::StopMode;
use sempre_member::member_dir::{read_json, write_json};
use sempre_model::{Phase, command::Change, ndb::NODE_COUNT};
use sempre_mysql::{Session, quoted};
use serde::{Deserialize, Serialize};
use std::{fs, path::PathBuf, time::Duration};
use tokio::time::{Instant, sleep, timeout};

/// Counts the clients that run a statement or have an open NDB transaction.
const BUSY_CLIENTS: &str = "SELECT COUNT(*) FROM information_schema.PROCESSLIST \
    WHERE USER NOT IN ('sempre', 'system user', 'event_scheduler') AND (COMMAND <> 'Sleep' \
    OR ID IN (SELECT mysql_connection_id FROM ndbinfo.server_transactions))";

/// The last start of the SQL node.
#[derive(Default, Serialize, Deserialize)]
struct Started {
    parameters: Parameters,
    data_nodes: usize,
}

pub struct NdbJob<'a> {
    pub member: &'a NdbMember,
    pub context: JobContext,
}

impl NdbJob<'_> {
    pub async fn execute(mut self, job: &Job) -> Result<Outcome> {
        match job {
            Job::Bootstrap => {
                let (major, minor) = self.member.programs.sql.release;
                let identify = Change::Identify {
                    system_identifier: rand::random::<u64>() >> 1,
                    major_version: major * 100 + minor,
                };
                Ok(Outcome { propose: vec![identify], ..Outcome::default() })
            }
            Job::Step(Step::Ndb(NdbStep::Start)) => self.start().await,
            Job::Step(Step::Ndb(NdbStep::Prepare)) => self.prepare().await,
            Job::Step(Step::Ndb(NdbStep::Open(is_open))) => self.open(*is_open).await,
            Job::Step(Step::Ndb(NdbStep::HandOver)) => self.hand_over().await,
            Job::Step(Step::Ndb(NdbStep::Discard)) => self.discard().await,
            Job::Step(Step::Reload) => self.reload().await,
            Job::Step(Step::Restart) => {
                let _control = self.member.node_control.lock().await;
                self.member.stop_data_node(false).await?;
                self.context.restart().await
            }
            other => bail!("`{}` is not a job of an NDB Cluster", other.name()),
        }
    }

    fn parameters(&self) -> Parameters {
        sql_node::parameters(self.member.parameters(&self.context.record))
    }

    /// Whether a parameter may name a time zone. A new SQL node gets the zones only while it runs.
    fn needs_time_zones(&self) -> bool {
        self.parameters().contains_key("default_time_zone")
    }

    fn started_file(&self) -> PathBuf {
        self.member.sql.layout.config_dir.join("sql-node.json")
    }

    async fn start(&mut self) -> Result<Outcome> {
        let (member, id, parameters) = (self.member, self.member.id()?, self.parameters());
        {
            let _control = member.node_control.lock().await;
            run_blocking(|| member.claim_directory())?;
        }
        if member.inspect_data().0 == DataDir::Missing {
            member.sql.init_db_with(&member.secrets()?.admin, &parameters).await?;
        }
        member.sql.write_standalone_config(&sql_node::DEFAULTS, &parameters)?;
        let lacks_zones = self.needs_time_zones() && !member.prepared_file().exists();
        write_json(
            &self.started_file(),
            &Started { parameters, data_nodes: self.context.record.ndb.data_nodes.len() },
        )?;
        let sempre_mysql::Command { program, mut args } = member.sql.start_command()?;
        args.extend(lacks_zones.then(|| "--default-time-zone=SYSTEM".into()));
        args.extend(sql_node::REQUIRED.map(String::from));
        args.extend(programs::connection(&member.manager()?, &member.tls_dir(), sql_node_id(id)));
        args.extend([
            "--read-only".into(),
            format!("--ndb-data-node-neighbour={id}"),
            format!("--server-id={id}"),
        ]);
        self.context.update(|applied| applied.admitted = false)?;
        self.context
            .start_program(Program { program, args, env: Vec::new(), stop_signal: Some(15) }, None)
            .await?;
        Ok(Outcome { data: Some(member.inspect_data()), ..self.context.done() })
    }

    async fn prepare(&self) -> Result<Outcome> {
        let (member, staged) = (self.member, self.member.dir.data().join(RESTORE_DIR));
        let mut failures = Vec::new();
        if !member.prepared_file().exists() {
            let mut session = member.session().await?;
            if self.context.record.phase != Phase::Forming {
                if !catalog::synchronize(member, false).await? {
                    let Definitions { programs, accounts, .. } = self.copy_definitions().await?;
                    failures = definitions::create(&mut session, &programs).await?;
                    // NDB grants the shared privileges at each start, and skips objects that do not exist.
                    // A GRANT from here would reach all SQL nodes, and could undo a concurrent REVOKE.
                    if !programs.is_empty() && !accounts.is_empty() {
                        self.context.stop(StopMode::Fast).await?;
                    }
                }
            } else if self.context.record.ndb.loads_backup {
                ensure!(
                    staged.exists(),
                    "the backup to load is not in {}; mount its volume, or create the cluster again",
                    staged.display()
                );
                let target = backup::Target {
                    programs: &member.programs,
                    manager: &member.manager()?,
                    tls_dir: &member.tls_dir(),
                };
                failures = backup::load(&staged, &target, &mut session, &*self.context.progress)
                    .await?
                    .failures;
            }
            if self.context.record.phase == Phase::Forming {
                probe::create_table(&mut session).await?;
                catalog::synchronize(member, true).await?;
                member.wait_for_checkpoint().await;
            }
            if self.needs_time_zones() {
                self.reload().await?;
            }
            sempre_fs_util::write_durably(&member.prepared_file(), b"", 0o600)?;
            sempre_fs_util::remove(&staged)?;
        }
        // The rule would repeat the job until a heartbeat has the result.
        let _ = member
            .node
            .subscribe()
            .wait_for(|it| it.as_ref().is_some_and(|it| it.is_prepared))
            .await;
        sleep(Duration::from_millis(2 * self.context.record.policy.heartbeat_ms)).await;
        let note = |why| Change::Note {
            rule: "ndb".into(),
            text: format!("{}: {why}", member.config.name),
        };
        Ok(Outcome {
            propose: failures.into_iter().take(20).map(note).collect(),
            ..Outcome::default()
        })
    }

    /// The definitions of the primary, or else of another member. They are empty if all SQL nodes are
    /// new.
    async fn copy_definitions(&self) -> Result<Definitions> {
        let (state, mut result) = (&self.context.record, Ok(Definitions::default()));
        let primary = state.primary.iter().filter(|it| state.member(it).is_some());
        for other in primary.chain(state.data_members().map(|it| &it.name)) {
            match self.member.call(other, DEFINITIONS, &()).await {
                Ok(Some(found)) => return Ok(found),
                Ok(None) => {}
                Err(error) => {
                    result = Err(error.context(format!(
                        "could not copy the views and stored programs of {other}"
                    )))
                }
            }
        }
        result
    }

    async fn open(&mut self, is_open: bool) -> Result<Outcome> {
        if is_open {
            catalog::before_opening(self.member).await?;
        }
        set_access(&mut self.member.session().await?, is_open).await?;
        self.context.update(|applied| applied.admitted = is_open)
    }

    async fn hand_over(&mut self) -> Result<Outcome> {
        let (began, mut session) = (Instant::now(), self.member.session().await?);
        let (mut busy_at, limit) =
            (began, Duration::from_millis(self.context.record.policy.drain_timeout_ms));
        while began.elapsed() < limit && busy_at.elapsed() < DRAIN_QUIET_FOR {
            let may_get_more = !self.context.routers_acknowledged();
            if may_get_more || session.query(BUSY_CLIENTS).await?.value() != "0" {
                busy_at = Instant::now();
            }
            sleep((DRAIN_QUIET_FOR / 4).min(DRAIN_QUIET_FOR.saturating_sub(busy_at.elapsed())))
                .await;
        }
        session.wait_briefly().await?;
        set_access(&mut session, false).await?;
        catalog::hand_over(self.member, &mut session).await?;
        // A target that is closed applies the catalog when it opens.
        if let Phase::HandingOver { to, .. } = &self.context.record.phase
            && self.context.record.policy.write_anywhere
        {
            // If that fails, the status warns of the difference.
            let _ = timeout(
                catalog::HAND_OVER_TIMEOUT,
                self.member.call_raw(to, catalog::CATCH_UP, &()),
            )
            .await;
        }
        self.context.update(|applied| applied.admitted = false)
    }

    async fn discard(&mut self) -> Result<Outcome> {
        let member = self.member;
        let _control = member.node_control.lock().await;
        run_blocking(|| member.claim_directory())?;
        member.stop_data_node(false).await?;
        self.context.stop(StopMode::Fast).await?;
        let now = sempre_member::clock::now_unix_ms();
        for (name, dir) in [("ndb", member.node_dir()), ("sql", member.sql.layout.data_dir.clone())]
        {
            // The files may have commits or tables that no other member has.
            let name = format!("{name}-{now}");
            if dir.exists() && fs::rename(&dir, member.dir.salvage().join(&name)).is_err() {
                let on_volume = member.dir.data().join(SALVAGE_DIR);
                fs::create_dir_all(&on_volume)?;
                fs::rename(&dir, on_volume.join(name))?;
            }
        }
        let propose = vec![Change::ReinitDone(member.config.name.clone())];
        Ok(Outcome {
            data: Some(member.inspect_data()),
            propose,
            ..self.context.update(|applied| applied.admitted = false)?
        })
    }

    async fn reload(&self) -> Result<Outcome> {
        let (member, desired) = (self.member, self.parameters());
        let (started, mut session) = (
            read_json::<Started>(&self.started_file())?.unwrap_or_default(),
            member.session().await?,
        );
        set_access(&mut session, self.context.applied.admitted).await?;
        member.sql.load_certificate(&mut session).await?;
        let mut outcome = session.set_parameters(&desired).await?;
        session
            .run([format!(
                "SET GLOBAL init_connect = {}",
                quoted(desired.get("init_connect").map_or("", String::as_str))
            )])
            .await?;
        let mut known = member.set_parameters.lock().await;
        known.extend(started.parameters.keys().chain(desired.keys()).cloned());
        for name in known.iter().filter(|name| !desired.contains_key(*name)) {
            if !session.reset_parameter(name).await? && started.parameters.contains_key(name) {
                outcome.waiting.push(name.clone());
            }
        }
        outcome.waiting.extend(
            (started.data_nodes != self.context.record.ndb.data_nodes.len())
                .then(|| NODE_COUNT.into()),
        );
        member.refused_parameters.send_replace(outcome.refused);
        Ok(Outcome {
            settings_written: Some(self.context.settings_change),
            pending_restart: Some(outcome.waiting),
            ..self.context.done()
        })
    }
}

/// Accepts or refuses the writes of clients. The agent and administrators can always write.
async fn set_access(session: &mut Session, is_open: bool) -> Result<()> {
    session.wait_briefly().await?;
    Ok(session
        .run([format!("SET GLOBAL super_read_only = 0, GLOBAL read_only = {}", u8::from(!is_open))])
        .await?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_start_of_release_0_3_0_keeps_every_field() {
        sempre_test_support::released::assert_state_file::<Started>("ce985631", "ndb-sql-node");
    }
}
