//! The settings of an adopted PostgreSQL server, and the advice on those of an existing cluster.

use crate::{
    POSTGRESQL,
    server::{describe, encryption_of},
};
use anyhow::Result;
use sempre_engine::{
    applications::Applications,
    server_settings::{Advice, NewCluster, SettingsPlan, UNKNOWN, VARIES, changes},
};
use sempre_model::ClusterState;
use sempre_postgres::{
    DataDir, Installation, Settings, adopt::kept_defaults, parameters::parse_boolean,
};

pub const ADVICE: [Advice; 3] = [
    Advice {
        set: &[
            ("tcp_keepalives_idle", "10"),
            ("tcp_keepalives_interval", "1"),
            ("tcp_keepalives_count", "10"),
        ],
        when: Some("0"),
        what: "the idle sessions of an unreachable client or router keep their locks until the \
             system's keepalives end them, usually after two hours",
    },
    Advice {
        set: &[("summarize_wal", "on")],
        when: Some("off"),
        what: "without WAL summaries, each base backup reads all files",
    },
    Advice {
        set: &[("recovery_init_sync_method", "syncfs")],
        when: Some("fsync"),
        what: "crash recovery first syncs each file, which is slow with thousands of tables; from \
             Linux 5.8 on, one call can do that safely",
    },
];

/// See [`sempre_engine::Driver::plan_settings`].
pub async fn plan(cluster: &NewCluster<'_>) -> Result<SettingsPlan> {
    let (config, chosen) = (cluster.config, cluster.chosen);
    // The daemon reports a missing installation and a data directory that it cannot use.
    let Ok(installation) = Installation::find(config.postgres.bin_dir.as_deref(), None) else {
        return Ok(SettingsPlan::default());
    };
    let mut instance = describe(config, installation, Vec::new());
    if !matches!(instance.inspect(), DataDir::Present(_)) {
        return Ok(SettingsPlan::default());
    }
    let server = match config.data_dir() {
        Some(_) => POSTGRESQL.existing_server(config).await?,
        None => None,
    };
    let inherited = server.map(|it| it.inherited).unwrap_or_default();
    instance.listen_addresses = inherited.with_addresses(config.local_addresses().to_vec());
    instance.socket_dirs = config.socket.clone().map_or(inherited.sockets, |it| vec![it]);

    let (values, import) = (instance.unmanaged_parameters().await?, instance.plan_import().await?);
    let kept = kept_defaults(instance.installation.major, &values);
    let mut parameters = kept.clone();
    parameters.extend(import.parameters.clone());
    parameters.extend(chosen.clone());
    let state = ClusterState { parameters, ..ClusterState::default() };
    let settings = Settings {
        encryption: encryption_of(&state, false),
        parameters: state.parameters,
        slot_max_wal_bytes: cluster.policy.slot_max_wal_bytes,
        ..Settings::primary()
    };
    let (mut old, mut new) = instance.values_around_adoption(&values, &import, &settings);
    for name in chosen.keys() {
        old.entry(name.clone()).or_insert_with(|| UNKNOWN.into());
    }
    new.insert("synchronous_standby_names".into(), VARIES.into());
    Ok(SettingsPlan { kept, changes: changes((&old, &new), chosen, is_same), warnings: Vec::new() })
}

fn is_same(a: &str, b: &str) -> bool {
    a == b || parse_boolean(a).is_some_and(|value| parse_boolean(b) == Some(value))
}
