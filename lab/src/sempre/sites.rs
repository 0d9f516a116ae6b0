//! Forms a pair of sempre clusters, and runs the `sempre site` commands.

use super::{Cluster, Options, ROUTE_SETTING, START_DEADLINE};
use crate::{
    rig::{self, Rig},
    sites::{self, Roles},
    topology::Topology,
};
use anyhow::{Context, Result, anyhow};
use std::process::Stdio;

impl Cluster {
    /// Forms a cluster and its standby site with `options.members` members each, and a router that
    /// knows both.
    pub async fn start_sites(options: &Options) -> Result<Self> {
        let mut cluster = Self::on(Topology::in_sites(options.members)?, options)?;
        let formed = cluster.form_sites(options).await;
        rig::formed(cluster, formed)
    }

    async fn form_sites(&mut self, options: &Options) -> Result<()> {
        let hosts = self.base.topology.hosts().to_vec();
        hosts.iter().try_for_each(|host| self.prepare(host, false))?;
        let (east, west) = hosts.split_at(options.members);
        self.form_site(east, &["--engine", options.engine.name()], options).await?;
        let token = self.token_when_ready(&east[0], &["site", "token"]).await?;
        self.form_site(west, &["--standby-of", &token], options).await?;
        let roles = sites::wait_paired(self).await?;
        self.make_role(&roles.primary)?;
        self.reset_probe(&roles.primary)?;
        self.start_route(super::ROUTE_PORT, &options.settings)?;
        rig::wait_reachable(&self.base, self.endpoint(), START_DEADLINE).await
    }

    async fn form_site(&mut self, hosts: &[String], how: &[&str], options: &Options) -> Result<()> {
        let (first, others) = hosts.split_first().context("a site has a first member")?;
        let name = self.base.topology.zone(first).context("a site is a zone")?;
        let mut init = [&["init", "--cluster", name], how].concat();
        let policy = options.settings.iter().filter(|s| !s.starts_with(ROUTE_SETTING));
        init.extend(policy.flat_map(|setting| ["--set", setting.as_str()]));
        self.sempre(first, &init)?;
        self.start_agent(first).await?;
        for host in others {
            let token = self.token_when_ready(first, &["token"]).await?;
            self.sempre(host, &["join", &token])?;
            self.start_agent(host).await?;
        }
        Ok(())
    }

    async fn token_when_ready(&self, host: &str, command: &[&str]) -> Result<String> {
        let mut token = Err(anyhow!("no token was requested"));
        let waited = rig::wait_until("a token is issued", START_DEADLINE, async || {
            token = self.sempre(host, command);
            token.is_ok()
        })
        .await;
        let token = token?.trim().to_owned();
        waited.map(|()| token)
    }

    /// Starts `sempre --json site TASK --yes` on `host`.
    pub(crate) fn start_site_command(&self, host: &str, task: &str) -> Result<sites::Command> {
        let command = self.command(host, &["--json", "site", task, "--yes"]);
        let mut command = tokio::process::Command::from(command);
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        Ok(sites::Command(command.kill_on_drop(true).spawn()?))
    }

    /// Runs a site switchover.
    pub async fn switch_sites(&self, roles: &Roles) -> Result<()> {
        self.start_site_command(&roles.primary, "switchover")?.finish().await.map(drop)
    }
}
