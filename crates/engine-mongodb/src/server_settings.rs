//! The settings of an adopted server that new members get, and those that the adoption changes.

use crate::{
    adopt::{check, requires_login, running_settings},
    data_dir,
    installation::Installation,
    server::{TLS_DIR, own_dir, socket},
    set_config,
    settings::{self, Place, SET_NAME, Settings, TLS_MODE},
};
use anyhow::Result;
use sempre_engine::{
    member_settings::Parameters,
    server_settings::{NewCluster, SettingsPlan, UNKNOWN, VARIES, changes},
};
use sempre_member::MemberDir;
use serde_json::Value;

const AUTHORIZATION: &str = "security.authorization";
/// MongoDB's own defaults of the settings that an adoption can change.
const OWN_DEFAULTS: [(&str, &str); 10] = [
    ("net.bindIp", "localhost"),
    ("net.ipv6", "false"),
    ("net.port", "27017"),
    ("net.tls.allowConnectionsWithoutCertificates", "false"),
    (TLS_MODE, "disabled"),
    (AUTHORIZATION, "disabled"),
    ("setParameter.enableLocalhostAuthBypass", "true"),
    ("setParameter.oplogFetcherSteadyStateMaxFetcherRestarts", "1"),
    ("setParameter.oplogNetworkTimeoutBufferSeconds", "5"),
    ("setParameter.shutdownTimeoutMillisForSignaledShutdown", "15000"),
];
/// The prefixes of the settings that clients can notice, and that do not depend on the machine.
const SHARED: [&str; 7] = [
    "net.compression.",
    "net.maxIncomingConnections",
    "operationProfiling.",
    "replication.oplogSizeMB",
    "security.javascriptEnabled",
    settings::SET_PARAMETER,
    "storage.oplogMinRetentionHours",
];

/// See [`sempre_engine::Driver::plan_settings`].
pub async fn plan(cluster: &NewCluster<'_>) -> Result<SettingsPlan> {
    let (config, dir) = (cluster.config, MemberDir::new(cluster.config));
    if !data_dir::has_database(&dir.data()) {
        return Ok(SettingsPlan::default());
    }
    let program = Installation::find(config)?.program;
    let mut own = settings::read_file(&program, config.mongodb.config_file.as_deref()).await?;
    own.extend(running_settings(&program, &dir.data()).await?);
    own.entry("net.unixDomainSocket.enabled".into()).or_insert("true".into());
    let (set_name, _) = check(config, &own).await?;
    let place = Place {
        data_dir: &dir.data(),
        socket: &socket(&dir),
        key_file: &own_dir(&dir).join("keyfile"),
        tls_dir: &own_dir(&dir).join(TLS_DIR),
        addresses: config.addresses.clone(),
        port: config.ports.database,
        set_name: set_name.as_deref().unwrap_or(VARIES),
        is_adopting: false,
    };
    let mut new = texts(&settings::effective(&place, &own, cluster.chosen));
    let mut old = texts(&settings::pairs(OWN_DEFAULTS));
    old.extend(texts(&own));
    old.extend(set_name.clone().map(|name| (SET_NAME.to_owned(), name)));
    if !requires_login(&own) {
        new.insert(AUTHORIZATION.into(), "enabled".into());
    }
    // The options that sempre manages are dropped. These two keep their effect.
    for name in own.keys().filter(|name| *name != AUTHORIZATION && *name != "replication.replSet") {
        new.entry(name.clone()).or_default();
    }
    new.remove("storage.dbPath");
    // The configuration of a set cannot be read without a login.
    let first = set_config::first("", "");
    for (name, value) in first.get_document("settings")? {
        let name = format!("settings.{name}");
        old.extend(set_name.is_some().then(|| (name.clone(), UNKNOWN.to_owned())));
        new.insert(name, value.to_string());
    }
    Ok(SettingsPlan {
        // Each server of an existing set keeps its own file, which parameters would override.
        kept: if set_name.is_none() { shared(&own) } else { Parameters::new() },
        changes: changes((&old, &new), cluster.chosen, |a, b| a == b),
        warnings: Vec::new(),
    })
}

pub(crate) fn texts(settings: &Settings) -> Parameters {
    let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    settings.iter().map(|(name, value)| (name.clone(), text(value))).collect()
}

/// The settings of a stand-alone server that become cluster parameters.
fn shared(own: &Settings) -> Parameters {
    let parameter = |(name, value): (&String, &Value)| {
        let value = value.as_str()?;
        let is_shared = SHARED.iter().any(|prefix| name.starts_with(*prefix))
            && !value.starts_with('/')
            && settings::check_parameter(name, value).is_ok();
        is_shared.then(|| (name.clone(), value.to_owned()))
    };
    own.iter().filter_map(parameter).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_of_the_machine_are_not_shared() {
        let own = settings::pairs([
            ("net.port", "1"),
            ("operationProfiling.mode", "slowOp"),
            ("setParameter.diagnosticDataCollectionDirectoryPath", "/d"),
            ("setParameter.notablescan", "true"),
            ("storage.wiredTiger.engineConfig.cacheSizeGB", "9"),
        ]);
        let names: Vec<_> = shared(&own).into_keys().collect();
        assert_eq!(names, ["operationProfiling.mode", "setParameter.notablescan"]);
    }
}
