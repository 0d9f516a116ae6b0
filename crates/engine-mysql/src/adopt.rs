//! Adoption of servers that ran without sempre: the first member's server, and its replicas.

use crate::MysqlJob;
use anyhow::{Result, bail};
use sempre_api::codes;
use sempre_model::{MemberId, Timeline, Topology, command::Change, member::Member};
use sempre_mysql::{Data, Flavour, History, Options, Recovery, Settings, filters, outside, shared};
use std::{collections::BTreeMap, net::IpAddr, path::Path};
use tokio::net::lookup_host;

impl MysqlJob {
    /// Adopts a server as the first member, with its own options, and shuts it down if it still
    /// runs. Returns its timeline, and the changes that import its configuration.
    pub(crate) async fn adopt_first(&self, password: &str) -> Result<(Timeline, Vec<Change>)> {
        let server = &self.server;
        let instance = &server.instance;
        // Everything that can be checked is checked before the server is stopped.
        let options = instance.effective_options(server.config.mariadb.config_file.clone()).await?;
        if let Some(why) = external_data(&options, &instance.layout.data_dir) {
            bail!("the server cannot be adopted yet: {why}");
        }
        let (mut parameters, own) = shared(&options);
        if !own.is_empty() {
            tracing::info!(
                options = own.join(", "),
                "these options are not imported, because sempre sets them or they are not needed"
            );
        }
        let filters = filters(&options);
        if !filters.is_empty() {
            tracing::warn!(
                options = filters.join(", "),
                "these replication filters are removed; existing replicas lack the filtered data, \
                 so empty their data directories before they join"
            );
        }
        let is_off = |value: &String| ["0", "off", "false"].contains(&&*value.to_ascii_lowercase());
        if options.get("encrypt_binlog").is_some_and(|value| !is_off(value)) {
            tracing::warn!(
                "new binary logs are not encrypted, although the server had `encrypt_binlog` on; encrypt the disk instead"
            );
        }
        let all = self.record.parameters.clone().into_iter().chain(parameters.clone()).collect();
        if let Some(why) = instance.rejected_options(&all).await? {
            bail!(
                "the server would not start with its settings under sempre, so it is left as it is: {why}"
            );
        }
        if let Some((source, history)) = instance.running_state(&options).await {
            self.first_timeline(source.as_deref(), &history)?;
        }
        self.write_adoption_settings(all)?;
        instance.stop_unmanaged().await?;
        if let Some(file) = instance.left_before_others(&options)? {
            bail!(
                "the server was not the last to leave its Galera cluster, so others may have newer \
                 commits: stop all nodes, and adopt the one that stopped last. If this one has all \
                 commits, write `safe_to_bootstrap: 1` into {}",
                file.display()
            );
        }
        let mut old = instance.open_unmanaged(&options).await?;
        // A server without any option is a restored one, or has none that are known.
        if !options.is_empty() && old.has_named_hosts().await? {
            parameters.entry("skip_name_resolve".into()).or_insert("0".into());
        }
        match self.first_timeline(old.source.as_deref(), &old.history) {
            Ok(timeline) => {
                old.take(instance, password).await?;
                if options.is_empty() {
                    return Ok((timeline, Vec::new()));
                }
                let names: Vec<_> = parameters.keys().map(String::as_str).collect();
                let text = format!(
                    "{} was adopted. Settings that are now cluster parameters: [{}]. Settings that sempre sets itself or drops: [{}]",
                    instance.me,
                    names.join(", "),
                    own.join(", ")
                );
                let parameters = parameters.into_iter().map(|(k, v)| (k, Some(v))).collect();
                let note = Change::Note { rule: "adopt".into(), text };
                Ok((timeline, vec![Change::SetParameters { parameters }, note]))
            }
            Err(error) => {
                old.leave().await?;
                Err(error)
            }
        }
    }

    /// The timeline on which a server with this replication source and history starts the cluster.
    fn first_timeline(&self, source: Option<&str>, history: &History) -> Result<Timeline> {
        if let Some(source) = source {
            let promote = match self.server.instance.flavour() {
                Flavour::Mariadb => "STOP SLAVE; RESET SLAVE ALL",
                Flavour::Mysql => "STOP REPLICA; RESET REPLICA ALL",
            };
            bail!(
                "the server replicates from {source}: adopt that server first; or promote this one (`{promote}`), stop it, and try again"
            );
        }
        match self.record.topology() {
            // A group numbers its transactions itself.
            Topology::Group => Ok(Timeline(1)),
            Topology::Standbys | Topology::ReplicaSet | Topology::Ndb => {
                Ok(history.first_timeline()?)
            }
        }
    }

    /// Adopts a replica of this cluster without a clone. A server that sempre already manages is
    /// skipped. Any other server is refused and left untouched.
    pub(crate) async fn adopt_replica(&self, upstream: &MemberId) -> Result<()> {
        let instance = &self.server.instance;
        if !matches!(instance.inspect()?, Data::Present(None)) {
            return Ok(());
        }
        let dir = instance.layout.data_dir.display();
        let foreign = |why: String| {
            let why =
                format!("the data directory {dir} cannot be used: {why}. It is left untouched");
            codes::FOREIGN_DATA.failure(why)
        };
        // MariaDB's GTIDs are not unique across clusters, so the source must be a member.
        if instance.flavour() == Flavour::Mariadb {
            let source = instance.old_source().unwrap_or_default();
            if !self.is_member_host(&source).await {
                bail!(foreign(format!("it replicates from {source}, which is not a member")));
            }
        }
        self.write_adoption_settings(self.record.parameters.clone())?;
        let options = self.old_options().await?;
        if let [first, ..] = filters(&options)[..] {
            bail!(foreign(format!(
                "it lacks the data that `{first}` filtered out; empty it, so that the member is cloned"
            )));
        }
        if let Some(why) = external_data(&options, &instance.layout.data_dir) {
            bail!(foreign(why));
        }
        // A server that is refused keeps running.
        if let Some(pid) = instance.unmanaged_pid()? {
            let why = match instance.wait_for_replica(&options).await {
                Ok(history) => self.incompatibility(&history, upstream).await,
                Err(error) => Some(format!(
                    "a server runs there (process {pid}), and it could not be confirmed to have \
                     applied its relay log ({error}); stop it after it has done so"
                )),
            };
            if let Some(why) = why {
                bail!(foreign(why));
            }
            instance.stop_unmanaged().await?;
        }
        let old = instance.open_unmanaged(&options).await?;
        if let Some(why) = self.incompatibility(&old.history, upstream).await {
            old.leave().await?;
            bail!(foreign(why));
        }
        tracing::info!(history = %old.history, "adopting a replica of this cluster without a clone");
        old.take(instance, &self.password()?).await?;
        self.mark_data(false)
    }

    /// Why a server with these transactions cannot follow `upstream`.
    async fn incompatibility(&self, history: &History, upstream: &MemberId) -> Option<String> {
        let theirs = match self.history_of(upstream).await {
            Ok(theirs) => theirs,
            Err(error) => {
                return Some(format!("could not read the history of {upstream}: {error:#}"));
            }
        };
        if history.last_gtid().is_empty() && history.to_string().is_empty() {
            return Some(
                "it has no transactions of this cluster; adoption requires GTID replication".into(),
            );
        }
        let own = history.beyond(&theirs);
        (!own.is_empty()).then(|| format!("it has transactions that {upstream} lacks: {own}"))
    }

    async fn old_options(&self) -> Result<Options> {
        let server = &self.server;
        Ok(match &server.config.mariadb.config_file {
            Some(file) => server.instance.old_options(file).await?,
            None => Options::default(),
        })
    }

    /// Writes the settings with which the adopted server is examined. They are the ones that it
    /// will run with, because its files may depend on them.
    pub(crate) fn write_adoption_settings(
        &self,
        parameters: BTreeMap<String, String>,
    ) -> Result<()> {
        let settings =
            Settings { primary_of: None, waits: false, recovery: Recovery::Keep, parameters };
        Ok(self.server.instance.write_config(&settings)?)
    }

    /// Whether this host name or address resolves to a member.
    async fn is_member_host(&self, host: &str) -> bool {
        let known: Vec<&str> =
            self.record.data_members().flat_map(|m: &Member| &m.paths).map(|p| &*p.host).collect();
        if known.contains(&host) {
            return true;
        }
        let asked = addresses(host).await;
        for known in known {
            if addresses(known).await.iter().any(|address| asked.contains(address)) {
                return true;
            }
        }
        false
    }
}

/// The reason to refuse a server that has data outside its data directory.
fn external_data(options: &Options, data_dir: &Path) -> Option<String> {
    let names = outside(options, data_dir).join(", ");
    (!names.is_empty()).then(|| {
        format!("{names}: these data are outside the data directory. Stop the server, move them into it, and remove these options")
    })
}

async fn addresses(host: &str) -> Vec<IpAddr> {
    let found = lookup_host((host, 0)).await;
    found.map_or(Vec::new(), |found| found.map(|address| address.ip()).collect())
}
