//! The server's settings, by their paths in MongoDB's configuration file.
//!
//! In ascending precedence: sempre's defaults, the member's own `config_file`, the cluster's
//! parameters, and the settings that sempre manages.

#[cfg(test)]
mod reference;

use anyhow::{Context, Result, ensure};
use serde_json::{Map, Value, json};
use std::{collections::BTreeMap, path::Path};
use tokio::process::Command;

/// Values by path, such as `net.port`.
pub type Settings = BTreeMap<String, Value>;

/// The prefix of server parameters.
pub const SET_PARAMETER: &str = "setParameter.";
pub const TLS_MODE: &str = "net.tls.mode";
pub const CERTIFICATE: &str = "net.tls.certificateKeyFile";
pub const KEY_FILE: &str = "security.keyFile";
/// Admits clients that do not log in.
pub const OPTIONAL_LOGIN: &str = "security.transitionToAuth";
pub const SET_NAME: &str = "replication.replSetName";

/// The settings that an administrator cannot change, with the reason. An entry also covers the
/// paths below it.
const MANAGED: [(&str, &str); 18] = [
    ("storage.dbPath", "set `data_dir` in the member's config file"),
    ("net.port", "set `[ports] database` in the member's config file"),
    ("net.bindIp", "set `addresses` in the member's config file"),
    ("net.bindIpAll", "set `addresses` in the member's config file"),
    ("net.maxIncomingConnectionsOverride", "it reserves the agent's connections"),
    ("net.ssl", "use `net.tls`"),
    ("processManagement.fork", "the guard runs the server"),
    ("processManagement.pidFilePath", "the guard runs the server"),
    ("systemLog.path", "the log is in the member directory"),
    ("systemLog.destination", "the log is in the member directory"),
    ("systemLog.logAppend", "the log is in the member directory"),
    ("systemLog.logRotate", "the agent rotates the log"),
    (SET_NAME, "the name of a replica set cannot change"),
    ("replication.replSet", "the name of a replica set cannot change"),
    (KEY_FILE, "members and agents authenticate with the cluster's key"),
    ("security.clusterAuthMode", "members and agents authenticate with the cluster's key"),
    ("security.authorization", "authentication is on; see `security.transitionToAuth`"),
    ("sharding", "sharded clusters are not supported"),
];

fn why_managed(name: &str) -> Option<&'static str> {
    let covers =
        |path: &str| name.strip_prefix(path).is_some_and(|r| r.is_empty() || r.starts_with('.'));
    MANAGED.iter().find(|(path, _)| covers(path)).map(|(_, why)| *why)
}

/// Why the cluster may not set this parameter.
pub fn check_parameter(name: &str, value: &str) -> Result<(), String> {
    let is_word = |word: &str| {
        word.starts_with(|c: char| c.is_ascii_alphabetic())
            && word.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
    };
    if !name.contains('.') || !name.split('.').all(is_word) {
        return Err(format!(
            "`{name}` is not a path in MongoDB's configuration file, such as \
             `net.maxIncomingConnections` or `setParameter.cursorTimeoutMillis`"
        ));
    }
    if let Some(why) = why_managed(name) {
        return Err(format!("sempre manages `{name}`: {why}"));
    }
    if name == TLS_MODE && !["preferTLS", "requireTLS"].contains(&value) {
        return Err("members replicate over TLS, so the mode is preferTLS or requireTLS".into());
    }
    if name == "setParameter.authenticationMechanisms" && !value.contains("SCRAM-SHA-256") {
        return Err("the agent logs in with SCRAM-SHA-256".into());
    }
    if name.starts_with("setParameter.recoverFromOplog") || name == "setParameter.tlsMode" {
        return Err(format!("`{name}` would take the server out of sempre's control"));
    }
    Ok(())
}

/// The member's side of the settings.
pub struct Place<'a> {
    pub data_dir: &'a Path,
    pub socket: &'a Path,
    pub key_file: &'a Path,
    pub tls_dir: &'a Path,
    pub addresses: Vec<String>,
    pub port: u16,
    pub set_name: &'a str,
    /// The set still has servers that do not accept TLS.
    pub is_adopting: bool,
}

/// All settings of a member's server.
pub fn effective(place: &Place, own: &Settings, parameters: &BTreeMap<String, String>) -> Settings {
    let mut chosen = own.clone();
    chosen.remove(OPTIONAL_LOGIN);
    chosen.extend(parameters.iter().map(|(name, value)| (name.clone(), json!(value))));
    chosen.retain(|name, _| why_managed(name).is_none());
    let mut all = pairs([
        ("net.unixDomainSocket.enabled", "false"),
        ("setParameter.enableLocalhostAuthBypass", "false"),
        // The default waits 15 s before every shutdown.
        ("setParameter.shutdownTimeoutMillisForSignaledShutdown", "500"),
        // A secondary gives up a silent sync source sooner, even if no agent runs.
        ("setParameter.oplogFetcherSteadyStateMaxFetcherRestarts", "0"),
        ("setParameter.oplogNetworkTimeoutBufferSeconds", "1"),
    ]);
    if !chosen.contains_key(CERTIFICATE) {
        chosen.retain(|name, value| name != TLS_MODE || value != "disabled");
        all.extend(pairs([
            (CERTIFICATE, &place.tls_dir.join(sempre_net::MEMBER_FILE).to_string_lossy()),
            ("net.tls.CAFile", &place.tls_dir.join(sempre_net::CA_FILE).to_string_lossy()),
            ("net.tls.allowConnectionsWithoutCertificates", "true"),
        ]));
    }
    all.extend(pairs([(TLS_MODE, if place.is_adopting { "allowTLS" } else { "preferTLS" })]));
    all.extend(chosen);
    let socket = place.socket.to_string_lossy();
    let addresses = listen_addresses(place, own);
    if addresses.iter().any(|address| address.contains(':')) {
        all.extend(pairs([("net.ipv6", "true")]));
    }
    all.extend(pairs([
        ("storage.dbPath", &place.data_dir.to_string_lossy()),
        ("net.port", &place.port.to_string()),
        ("net.bindIp", &format!("{},{socket}", addresses.join(","))),
        (SET_NAME, place.set_name),
        (KEY_FILE, &place.key_file.to_string_lossy()),
    ]));
    all.insert("net.maxIncomingConnectionsOverride".into(), json!([socket]));
    all
}

/// The member's addresses, and those on which an adopted server listened.
fn listen_addresses(place: &Place, own: &Settings) -> Vec<String> {
    let listed = own.get("net.bindIp").and_then(Value::as_str).unwrap_or_default();
    let listed = listed.split(',').map(str::trim).filter(|address| !address.is_empty());
    let mut all = place.addresses.clone();
    all.extend(listed.map(|address| if address == "*" { "0.0.0.0" } else { address }.to_owned()));
    if own.get("net.bindIpAll").is_some_and(|all| all == "true") {
        all.push("0.0.0.0".into());
    }
    // A wildcard and an address of its family cannot be bound together.
    for (wildcard, is_v6) in [("0.0.0.0", false), ("::", true)] {
        if all.iter().any(|address| address == wildcard) {
            all.retain(|a| a == wildcard || a.starts_with('/') || a.contains(':') != is_v6);
        }
    }
    all.sort();
    all.dedup();
    all
}

/// Settings from texts. The server converts each to the type of its setting.
pub fn pairs<const N: usize>(list: [(&str, &str); N]) -> Settings {
    list.into_iter().map(|(name, value)| (name.to_owned(), json!(value))).collect()
}

/// The configuration file. JSON is a subset of YAML, and keeps every value a plain text.
pub fn document(settings: &Settings) -> Result<Value> {
    let mut root = Map::new();
    for (name, value) in settings {
        let most = if name.starts_with(SET_PARAMETER) { 2 } else { usize::MAX };
        let mut path: Vec<&str> = name.splitn(most, '.').collect();
        let leaf = path.pop().unwrap_or_default();
        let mut table = &mut root;
        for part in path {
            let next = table.entry(part).or_insert_with(|| json!({})).as_object_mut();
            table = next.with_context(|| format!("`{part}` is a section, and takes no value"))?;
        }
        table.insert(leaf.into(), value.clone());
    }
    Ok(root.into())
}

/// The names of the settings that differ.
pub fn differences(a: &Settings, b: &Settings) -> Vec<String> {
    let only_b = b.keys().filter(|name| !a.contains_key(*name));
    a.keys().filter(|name| a.get(*name) != b.get(*name)).chain(only_b).cloned().collect()
}

/// Reads a configuration file. The server parses it, and prints it in a normal form.
pub async fn read_file(program: &Path, file: Option<&Path>) -> Result<Settings> {
    let Some(file) = file else { return Ok(Settings::new()) };
    let mut command = Command::new(program);
    command.arg("--config").arg(file);
    read_options(command, &file.to_string_lossy()).await
}

/// The settings that a server would have if `command` started it. `source` names them in an error.
pub async fn read_options(mut command: Command, source: &str) -> Result<Settings> {
    let output = command.arg("--outputConfig").output().await?;
    let error = String::from_utf8_lossy(&output.stderr);
    let error = error.lines().next().unwrap_or_default();
    ensure!(output.status.success(), "MongoDB cannot read {source}: {error}");
    let mut settings = parse(&String::from_utf8_lossy(&output.stdout));
    settings.retain(|name, _| name.contains('.'));
    Ok(settings)
}

/// Parses the normal form: nested blocks, with one scalar or list item on each line.
fn parse(text: &str) -> Settings {
    let scalar = |text: &str| json!(serde_json::from_str::<String>(text).unwrap_or(text.into()));
    let (mut settings, mut path) = (Settings::new(), Vec::new());
    for line in text.lines().filter(|line| !line.starts_with('{')) {
        let content = line.trim_start();
        if let Some(item) = content.strip_prefix("- ") {
            let list = settings.entry(path.join(".")).or_insert_with(|| json!([]));
            list.as_array_mut().into_iter().for_each(|list| list.push(scalar(item)));
        } else if let Some((key, value)) = content.split_once(':') {
            path.truncate((line.len() - content.len()) / 2);
            path.push(key);
            if !value.trim().is_empty() {
                settings.insert(path.join("."), scalar(value.trim()));
            }
        }
    }
    settings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn managed_settings_override_the_own_file_and_parameters_override_the_rest() {
        let own = parse(
            "net:\n  bindIp: 0.0.0.0\n  port: 1\n  tls:\n    mode: disabled\n\
             processManagement:\n  fork: true\nsecurity:\n  clusterIpSourceAllowlist:\n    - a\n\
             storage:\n  directoryPerDB: true\n  syncPeriodSecs: \"3\"\n",
        );
        let place = Place {
            data_dir: "/d".as_ref(),
            socket: "/s".as_ref(),
            key_file: "/k".as_ref(),
            tls_dir: "/t".as_ref(),
            addresses: vec!["10.0.0.1".into()],
            port: 2,
            set_name: "shop",
            is_adopting: false,
        };
        let parameters = [("storage.syncPeriodSecs".into(), "4\nnet: x".into())].into();
        let all = document(&effective(&place, &own, &parameters)).unwrap();
        assert_eq!(all["net"]["bindIp"], "0.0.0.0,/s");
        assert_eq!(
            (&all["net"]["port"], &all["net"]["tls"]["mode"]),
            (&json!("2"), &json!("preferTLS"))
        );
        assert_eq!(all["security"]["clusterIpSourceAllowlist"], json!(["a"]));
        let storage =
            json!({"dbPath": "/d", "directoryPerDB": "true", "syncPeriodSecs": "4\nnet: x"});
        assert_eq!(all["storage"], storage);
        assert!(all.get("processManagement").is_none());
    }

    #[test]
    fn managed_and_malformed_parameters_are_refused() {
        for name in ["net.port", "sharding.clusterRole", "cacheSizeGB", "net..x", "a.__exec"] {
            assert!(check_parameter(name, "1").is_err(), "{name}");
        }
        assert!(check_parameter(TLS_MODE, "disabled").is_err());
        assert_eq!(check_parameter("net.portable", "1"), Ok(()));
        assert!(document(&pairs([("net.tls", "1"), ("net.tls.mode", "2")])).is_err());
    }
}
