//! Creates or adopts the first PostgreSQL data directory of a cluster.

use super::PostgresJob;
use crate::configuration::check_import;
use anyhow::{Context, Result, bail};
use sempre_decide::member::DataDir;
use sempre_engine::Outcome;
use sempre_model::{cluster_state::Secrets, command::Change};
use std::collections::BTreeMap;

impl PostgresJob {
    /// Creates the first data directory, or adopts an existing one.
    pub(crate) async fn bootstrap(&mut self) -> Result<Outcome> {
        let cluster = self.record.cluster.clone().context("the cluster is not initialized")?;
        let (data, _, _) = self.server.inspect_data().await;
        match data {
            DataDir::Unusable(why) => bail!(why),
            DataDir::Missing => {
                self.instance().init_db(&cluster.secrets, &self.server.inherited.initdb).await?
            }
            DataDir::Present { .. } => {
                let propose = self.adopt(&cluster.secrets).await?;
                if !propose.is_empty() {
                    return Ok(Outcome { propose: vec![Change::Together(propose)], ..self.done() });
                }
            }
        }
        let data = self.server.inspect_data().await;
        let system_identifier = data.1.context("the new data directory has no identifier")?;
        let control = self.instance().control_data()?;
        // An adopted server may have been promoted many times before.
        let timeline = control.timeline.max(control.min_recovery_timeline);
        let me = self.instance().me.clone();
        let major_version = self.instance().installation.major;
        Ok(Outcome {
            data: Some(data),
            propose: vec![
                Change::Identify { system_identifier, major_version },
                Change::Bootstrap { primary: me, timeline },
            ],
            ..self.done()
        })
    }

    /// Adopts the server, or returns the changes that import its configuration. The server is
    /// stopped only when the job runs again and finds them in the cluster state.
    async fn adopt(&self, secrets: &Secrets) -> Result<Vec<Change>> {
        let (instance, record) = (self.instance(), &self.record);
        let mut import = instance.plan_import().await?;
        if instance.is_new() {
            // An earlier attempt of this job created it.
            import.parameters.clear();
            import.hba.clear();
        }
        check_import(instance, &import, record).await?;
        let mut changes = Vec::new();
        let missing = import.parameters.iter().filter(|(n, _)| !record.parameters.contains_key(*n));
        let parameters: BTreeMap<_, _> =
            missing.map(|(n, v)| (n.clone(), Some(v.clone()))).collect();
        if !parameters.is_empty() {
            changes.push(Change::SetParameters { parameters });
        }
        if record.hba.is_empty() && !import.shared_hba().is_empty() {
            changes.push(Change::SetHba { lines: import.shared_hba().to_vec() });
        }
        if changes.is_empty() {
            instance.adopt(secrets, &import, &record.parameters).await?;
        } else {
            changes.push(Change::Note { rule: "adopt".into(), text: import.describe().join("; ") });
        }
        Ok(changes)
    }
}
