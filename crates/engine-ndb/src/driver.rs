//! The [`Driver`] implementation. Whatever concerns only an SQL node is that of MySQL.

use crate::{
    backup, config,
    member::{NdbMember, describe_sql_node, foreign_content},
    programs::{MANAGER, Programs},
    sizing::{self, Machine},
    sql_node,
};
use anyhow::{Result, bail, ensure};
use async_trait::async_trait;
use sempre_api::{ActionError, codes};
use sempre_engine::{
    BackupEngine, Driver, Host, Instance, Reader, RestoredCluster, RouteOption, RouteOptions,
    ScratchServer, StoredParameter,
    applications::Applications,
    compare::DataReader,
    demo::Demo,
    member_settings::{Parameters, must_be_equal},
    server_settings::{NewCluster, SettingsPlan},
    tools::Tools,
};
use sempre_engine_mysql::MYSQL;
use sempre_member::{Config, MemberDir};
use sempre_model::{
    Engine, Member, Topology,
    command::Change,
    ndb::{PARAMETER_PREFIX, Place},
    rotation::Secret,
};
use sempre_route::Frontend;
use std::sync::Arc;

/// The driver for MySQL NDB Cluster.
pub static NDB: NdbDriver = NdbDriver;

/// The type of [`NDB`].
pub struct NdbDriver;

pub fn bad_parameter(what: &str, why: String) -> ActionError {
    codes::BAD_PARAMETER.error(what, why).next(
        "Check the name and the value. A parameter of the data nodes has a name such as \
         `ndbd.DataMemory`.",
    )
}

/// The cause for which a configuration was not read. The later errors are its consequences.
fn first_error(output: &str) -> String {
    let cause = output.lines().find_map(|line| line.split_once("at line ")?.1.split_once(": "));
    cause.map_or_else(
        || crate::programs::errors(output),
        |(_, why)| why.trim_start_matches("[DB] ").into(),
    )
}

/// Has the management node and the SQL node read the parameters, without starting them.
pub async fn check_with_programs(
    programs: &Programs,
    sql: &sempre_mysql::Instance,
    all: &Parameters,
) -> Result<()> {
    let place = |port| Place { member: sql.me.clone(), host: "127.0.0.1".into(), port };
    let file = tempfile::NamedTempFile::new_in(&sql.layout.config_dir)?;
    std::fs::write(&file, config::render(&place(1), &[place(2), place(3)], all))?;
    let fixed = ["--no-defaults", "--print-full-config", "--skip-config-cache"].map(String::from);
    let (_, output) = programs
        .run(MANAGER, &[&fixed[..], &[format!("--config-file={}", file.path().display())]].concat())
        .await?;
    // The exit status is 1 in either case.
    ensure!(output.contains("\nNoOfReplicas=2"), first_error(&output));
    let mut own = sql_node::parameters(all.clone());
    // A server that was built without NDB does not know this option.
    own.insert("ndbcluster".into(), "ON".into());
    match sql.unreadable(&own).await? {
        Some(why) if why.contains("`ndbcluster`") => {
            bail!("this `mysqld` has no NDB engine; install the server of MySQL NDB Cluster")
        }
        Some(why) => bail!(why),
        None => Ok(()),
    }
}

#[async_trait]
impl Driver for NdbDriver {
    fn engine(&self) -> Engine {
        Engine::Ndb
    }

    fn open(&self, host: Arc<Host>) -> Result<Arc<dyn Instance>> {
        Ok(Arc::new(NdbMember::open(host)?))
    }

    fn installation(&self, config: &Config, _: Option<u32>) -> Result<String> {
        let version = Programs::find(config)?.version(MANAGER)?;
        Ok(format!("{} {}.{}", Engine::Ndb.name(), version / 10_000, version / 100 % 100))
    }

    fn check_member(&self, member: &Member) -> Result<(), String> {
        let (ports, port) = (member.ports, member.ports.peer.saturating_add(1));
        match [ports.database, ports.read_write, ports.read_only, ports.rest, ports.peer]
            .contains(&port)
        {
            true if !member.database_less() => {
                Err(format!("the data node needs the port after `peer` ({port}); change `[ports]`"))
            }
            _ => Ok(()),
        }
    }

    fn check_memory(&self, parameters: &Parameters, machine_bytes: u64) -> Result<(), String> {
        config::check_memory(parameters, machine_bytes)
    }

    async fn check_first_parameters(&self, config: &Config, parameters: &Parameters) -> Result<()> {
        let refused = |why| bad_parameter("no cluster was created", why);
        self.check_memory(parameters, sempre_fs_util::total_memory_bytes().unwrap_or(u64::MAX))
            .map_err(refused)?;
        let programs = Programs::find(config)?;
        let (mut sql, scratch) = (describe_sql_node(config, &programs), tempfile::tempdir()?);
        sql.layout.config_dir = scratch.path().into();
        Ok(check_with_programs(&programs, &sql, parameters)
            .await
            .map_err(|why| refused(format!("{why:#}")))?)
    }

    fn major_version(&self, version_num: u32) -> Option<u32> {
        MYSQL.major_version(version_num)
    }

    async fn preview_adoption(&self, config: &Config) -> Result<Vec<String>> {
        ensure!(
            !config.tags.never_primary,
            "the first member becomes the primary; remove its tag never_primary"
        );
        match foreign_content(&MemberDir::new(config).data(), "") {
            Some(why) => Err(codes::FOREIGN_DATA
                .error("no cluster was created", why)
                .next("Name an empty `data_dir`, and load a dump of the data.")
                .into()),
            None => Ok(Vec::new()),
        }
    }

    async fn prepare_restored(
        &self,
        config: &Config,
        cluster: &RestoredCluster,
    ) -> Result<Vec<Change>> {
        let mut changes = backup::prepare_first_member(config, cluster)?;
        // With more threads the tables have more partitions, and might not fit into the data memory.
        let machine = Machine { cpus: 1, ..Machine::of(config) };
        let sized = sizing::parameters(&machine, &cluster.settings.parameters);
        if !sized.is_empty() {
            let parameters = sized.into_iter().map(|(name, value)| (name, Some(value))).collect();
            changes.push(Change::SetParameters { parameters });
        }
        Ok(changes)
    }

    async fn plan_settings(&self, cluster: &NewCluster<'_>) -> Result<SettingsPlan> {
        let kept = sizing::parameters(&Machine::of(cluster.config), cluster.chosen);
        Ok(SettingsPlan { kept, ..SettingsPlan::default() })
    }

    fn login_advice(&self, _: &Config) -> Option<String> {
        Some("the NDB nodes start when a witness and a second data member have joined".into())
    }

    fn parameter_name(&self, name: &str) -> String {
        MYSQL.parameter_name(name)
    }

    fn stored_parameter(&self, name: &str, value: &str) -> Result<StoredParameter, String> {
        if sql_node::MANAGED.contains(&name) {
            return Err(format!(
                "`{name}` is managed by sempre, because the cluster's safety depends on it"
            ));
        }
        let Some(own) = name.strip_prefix(PARAMETER_PREFIX) else {
            return MYSQL.stored_parameter(name, value);
        };
        config::check_parameter(own, value)?;
        let risk = config::risk(own, value).map(|it| format!("; {it}")).unwrap_or_default();
        Ok(StoredParameter {
            value: Some(value.into()),
            note: Some(format!("`sempre restart --rolling` applies {name}{risk}")),
        })
    }

    fn member_parameter(&self, name: &str, value: &str) -> Result<Option<String>, String> {
        self.stored_parameter(name, value)?;
        if name.starts_with(PARAMETER_PREFIX) {
            Err(must_be_equal(name))
        } else {
            MYSQL.member_parameter(name, value)
        }
    }

    fn bad_parameter(&self, what: &str, why: String) -> ActionError {
        bad_parameter(what, why)
    }

    fn unsupported_route_option(&self, option: RouteOption) -> Option<&'static str> {
        MYSQL.unsupported_route_option(option)
    }

    fn frontend(&self, options: RouteOptions, reader: Option<Reader>) -> Arc<dyn Frontend> {
        MYSQL.frontend(options, reader)
    }

    fn backup(&self) -> &'static dyn BackupEngine {
        &backup::NdbBackup
    }

    fn restored_reader(&self, server: &dyn ScratchServer, version_num: u32) -> Box<dyn DataReader> {
        MYSQL.restored_reader(server, version_num)
    }

    fn cannot_rotate(&self, secret: Secret, _: Topology) -> Option<&'static str> {
        (secret != Secret::Token)
            .then_some("NDB nodes read their certificates only when they start")
    }

    fn applications(&self) -> &dyn Applications {
        &MYSQL
    }

    fn tools(&self) -> &dyn Tools {
        &MYSQL
    }

    fn demo(&self) -> &dyn Demo {
        &MYSQL
    }
}
