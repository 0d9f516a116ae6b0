//! Periodic checks of the running database: settings that safety depends on, the agent's own
//! roles, and resources that a failover needs. Each engine has its own checks.

use crate::{clock, disk, executor::Executor, looper::Event};
use sempre_consensus::Consensus;
use sempre_model::{Command, command::Change, observation::Warning};
use std::{sync::Arc, time::Duration};
use tokio::{
    sync::mpsc,
    time::{sleep, timeout},
};

/// The interval between two audits.
const INTERVAL: Duration = Duration::from_secs(1);
/// An audit that takes longer is abandoned.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The findings of an audit. They hold until the next audit succeeds or the database stops.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Findings {
    /// Shown by `sempre status`.
    pub warnings: Vec<Warning>,
    /// Why a new client cannot log in and write on the primary.
    pub not_writable: Option<String>,
}

/// The result of one audit.
#[derive(Debug, Default)]
pub struct Audit {
    pub findings: Findings,
    /// The repairs that were made, as rule and text. Each becomes a cluster event.
    pub repairs: Vec<(&'static str, String)>,
    /// The control loop must write and reload the configuration.
    pub rewrite: bool,
}

/// Audits the database until the control loop ends.
pub async fn run(
    executor: Arc<Executor>,
    consensus: Arc<dyn Consensus>,
    events: mpsc::Sender<Event>,
) {
    let mut postgres = crate::executor::audit::Auditor::default();
    let mut mysql = crate::executor::mariadb::audit::Auditor::default();
    loop {
        sleep(INTERVAL).await;
        if !executor.is_running() {
            continue;
        }
        let audit = async {
            match executor.mariadb {
                None => postgres.audit(&executor).await,
                Some(_) => mysql.audit(&executor).await,
            }
        };
        let audit = match timeout(TIMEOUT, audit).await.unwrap_or_else(|late| Err(late.into())) {
            Ok(audit) => audit,
            Err(error) => {
                tracing::debug!(error = format!("{error:#}"), "the audit of the database failed");
                continue;
            }
        };
        let mut findings = audit.findings;
        let (data_dir, me) = (executor.dir.data(), executor.config.name.clone());
        let space = tokio::task::spawn_blocking(move || disk::space_warning(&data_dir, &me));
        findings.warnings.extend(space.await.ok().flatten());
        if events.send(Event::Audited(findings)).await.is_err() {
            return;
        }
        if audit.rewrite {
            let _ = events.send(Event::Rewrite).await;
        }
        for (rule, text) in audit.repairs {
            tracing::warn!(rule, "{text}");
            let change = Change::Note { rule: rule.into(), text };
            let command = Command { at_unix_ms: clock::now_unix_ms(), change };
            if let Err(error) = consensus.propose(command).await {
                tracing::warn!(%error, "the event could not be stored");
            }
        }
    }
}
