//! Runs `sempre compare` after a fault.

use super::Cluster;
use crate::{engine::Engine, probe::TABLE, rig, shell};
use anyhow::{Context, Result};

impl Cluster {
    /// Runs statements as the administrator of a MariaDB or MySQL server.
    pub fn administer(&self, host: &str, statements: &str) -> Result<String> {
        let engine = self.base.engine;
        let socket = self.base.root.join(format!("{host}/run/{}.sock", engine.name()));
        let mut client = self.base.topology.command(host, None, "mariadb");
        client.args(["--no-defaults", "--socket"]).arg(socket);
        shell::run(client.args(["-NBe", statements, engine.database()]))
    }

    /// Removes the probe's rows where they bypass the binary log. One row remains, so that the quick
    /// comparison after a clone does not read the table.
    pub(super) fn reset_probe(&self, primary: &str) -> Result<()> {
        if matches!(self.base.engine, Engine::Mariadb | Engine::Mysql | Engine::Ndb)
            && !self.base.group
        {
            self.administer(
                primary,
                &format!("truncate {TABLE}; insert into {TABLE} () values ()"),
            )?;
        }
        Ok(())
    }

    pub(super) async fn compare_members(&self) -> Result<()> {
        let primary = rig::leader(self).await.context("there is no primary")?;
        // An earlier release, which serves as a baseline, does not have the command.
        if self.sempre(&primary, &["compare", "--help"]).is_ok() {
            self.reset_probe(&primary)?;
            self.sempre(&primary, &["compare", "--duty", "100"])?;
        }
        Ok(())
    }
}
