//! Writes PostgreSQL's configuration, and starts the server with it.

use super::{Done, JobContext, Program};
use crate::member_dir::Applied;
use anyhow::Result;
use sempre_guard::Lease;
use sempre_postgres::{ServerRole, Settings};

/// Whether the server runs with an earlier configuration than the cluster's.
#[derive(Default)]
pub struct Fallback {}

impl Fallback {
    /// Why the server did not start with the cluster's current configuration. Does not block.
    pub fn error(&self) -> Option<String> {
        None
    }
}

impl JobContext {
    /// Writes the configuration for a role, and that it did; the caller reloads or starts.
    pub(crate) async fn configure(&mut self, role: ServerRole, next: Applied) -> Result<()> {
        self.write_config(role, &next).await?;
        self.note(next).map(drop)
    }

    /// Has the running server take over another configuration. That is written down while the server reads it, as clients
    /// may wait for it. An agent that ends in between leaves the note of before: the next one finds the step still to be
    /// done, and does it again.
    pub(crate) async fn reconfigure(&mut self, role: ServerRole, next: Applied) -> Result<Done> {
        self.write_config(role, &next).await?;
        self.reload().await?;
        self.note(next)
    }

    /// Writes down what the server does now.
    pub(crate) fn note(&mut self, next: Applied) -> Result<Done> {
        self.executor.dir.set_applied(&next)?;
        self.applied = next;
        Ok(self.done())
    }

    async fn write_config(&self, role: ServerRole, next: &Applied) -> Result<()> {
        let policy = &self.record.policy;
        let upstream = match (&next.upstream, role) {
            (Some(member), ServerRole::Standby) => Some(self.upstream(member)?),
            _ => None,
        };
        let mut order: Vec<_> = self.record.data_members().collect();
        order.sort_by_key(|m| (-m.tags.priority, m.name.clone()));
        let host = upstream.as_ref().and_then(|u| u.hosts.first().cloned());
        let settings = Settings {
            role,
            upstream,
            sync: next.sync.clone(),
            durability: policy.durability,
            sync_order: order.iter().map(|m| m.name.clone()).collect(),
            admitted: next.admitted || role == ServerRole::Standby,
            parameters: self.record.parameters.clone(),
            hba: self.record.hba.clone(),
            data_members: self.record.data_members().count(),
            slot_max_wal_bytes: policy.slot_max_wal_bytes,
            encryption: self.own_encryption(),
        };
        self.instance().write_config(&settings).await?;
        *self.executor.upstream_host.lock().unwrap_or_else(|e| e.into_inner()) = host;
        Ok(())
    }

    pub(crate) async fn start(&self, lease: Option<Lease>) -> Result<()> {
        let command = self.instance().start_command();
        let program = Program {
            program: command.program,
            args: command.args,
            env: command.env.into_iter().collect(),
            log_file: self.instance().layout.log_file.clone(),
            stop_signal: None,
        };
        self.start_program(program, lease).await
    }
}
