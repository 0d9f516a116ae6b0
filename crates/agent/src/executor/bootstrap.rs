//! Creates or adopts the first PostgreSQL data directory of a cluster.

use super::{Done, JobContext};
use anyhow::{Context, Result, bail};
use sempre_decide::member::DataDir;
use sempre_model::command::Change;

impl JobContext {
    /// The first data directory: made, or adopted as it is.
    pub(super) async fn bootstrap(&mut self) -> Result<Done> {
        let cluster = self.record.cluster.clone().context("not initialised")?;
        let (data, _, _) = self.executor.inspect().await;
        match data {
            DataDir::Unusable(why) => bail!("{why}"),
            DataDir::Missing => self.instance().init_db(&cluster.secrets).await?,
            DataDir::Present { .. } => self.instance().adopt(&cluster.secrets).await?,
        }
        let data = self.executor.inspect().await;
        let system_identifier = data.1.context("the new data directory has no identifier")?;
        let control = self.instance().control_data()?;
        // An adopted server may have been promoted many times before.
        let timeline = control.timeline.max(control.min_recovery_timeline);
        let me = self.instance().me.clone();
        let major_version = self.instance().installation.major;
        Ok(Done {
            data: Some(data),
            propose: vec![
                Change::Identify { system_identifier, major_version },
                Change::Bootstrap { primary: me, timeline },
            ],
            ..self.done()
        })
    }
}
