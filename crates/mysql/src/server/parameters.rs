//! Checks cluster parameters, and applies them without a restart where the server allows it.

use crate::{
    Error, PROVIDER_OPTIONS, PROXY_NETWORKS, Result, Session, quoted,
    server::{
        options::{PLUGINS, is_data_path},
        schedule::SCHEDULER,
        settings::{MANAGED, default_value, lacks_directory},
    },
};
use std::collections::BTreeMap;

/// The error code for a variable that can be set only at server start.
const ONLY_AT_START: u16 = 1238;
/// The error code for an unknown variable.
const UNKNOWN: u16 = 1193;
/// MariaDB sets the parameter only while replication is stopped.
const ONLY_WITHOUT_REPLICATION: u16 = 1198;

/// Why a parameter for which [`keeps_ddl_local`] holds is refused.
const LOCAL_DDL: &str = "`wsrep_osu_method` must stay TOI, because DDL would change only one member. Set it in a session instead";

/// The prefixes of the parameters that control group membership and communication.
const GROUP: [&str; 26] = [
    "group_replication_advertise",
    "group_replication_auto",
    "group_replication_bootstrap",
    "group_replication_clone",
    "group_replication_communication_stack",
    "group_replication_exit",
    "group_replication_force",
    "group_replication_group",
    "group_replication_local",
    "group_replication_recovery",
    "group_replication_single",
    "group_replication_ssl",
    "group_replication_start",
    "group_replication_tls",
    "innodb_autoinc_lock",
    "wsrep_allow",
    "wsrep_cluster",
    "wsrep_data",
    "wsrep_gtid",
    "wsrep_new_cluster",
    "wsrep_node",
    "wsrep_on",
    "wsrep_provider",
    "wsrep_recover",
    "wsrep_sst",
    "wsrep_start",
];

/// The prefixes of the parameters that filter replication.
const FILTERS: [&str; 7] = [
    "binlog_do",
    "binlog_ignore",
    "replica_skip_errors",
    "replicate_do",
    "replicate_ignore",
    "replicate_wild",
    "slave_skip_errors",
];

/// Whether a parameter keeps data from the standbys.
pub(crate) fn is_filter(name: &str) -> bool {
    FILTERS.iter().any(|start| name.starts_with(start))
}

/// Whether a parameter keeps DDL from the other members of a Galera group. Releases up to 0.3.0
/// accepted it, so a cluster can have stored it.
pub fn keeps_ddl_local(name: &str, value: &str) -> bool {
    name == "wsrep_osu_method" && !is_same(value, "TOI") && value != "0"
}

/// Checks that the cluster's configuration may set a parameter.
pub fn check_parameter(name: &str, value: &str) -> std::result::Result<(), String> {
    let is_name = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b"_.".contains(&b);
    if name.is_empty() || !name.bytes().all(is_name) {
        return Err(format!(
            "`{name}` is not a valid parameter name; use lower case and underscores, as in max_connections"
        ));
    }
    if name == "encrypt_binlog" {
        return Err(format!(
            "`{name}` must stay off, because sempre reads a standby's relay logs after a crash. Encrypt the disk instead"
        ));
    }
    if keeps_ddl_local(name, value) {
        return Err(LOCAL_DDL.into());
    }
    if name == PROVIDER_OPTIONS && !value.contains(['\n', '\r']) {
        return crate::group::galera::options::parse(value).map(drop);
    }
    let of_group = GROUP.iter().any(|start| name.starts_with(start));
    if MANAGED.contains(&name)
        || of_group
        || name.starts_with("rpl_semi_sync")
        || name.starts_with("ssl_")
    {
        return Err(format!(
            "`{name}` is managed by sempre, because the cluster's safety depends on it"
        ));
    }
    if is_filter(name) {
        return Err(format!("`{name}` filters replication, but standbys must have all data"));
    }
    if is_data_path(name) {
        return Err(format!(
            "`{name}` puts data outside the data directory, which a clone does not reproduce; \
             mount the volume inside the data directory instead"
        ));
    }
    if value.contains(['\n', '\r']) {
        return Err(format!("the value of `{name}` has more than one line"));
    }
    Ok(())
}

/// Formats a value as an SQL literal. Numbers, including sizes such as `64M`, are not quoted.
pub(crate) fn literal(value: &str) -> String {
    let text = value.trim().to_ascii_uppercase();
    let (number, unit) = text.split_at(text.find(char::is_alphabetic).unwrap_or(text.len()));
    // The server reads only the first letter of a unit in its option file.
    let factor = match unit {
        "" => Some(1_u64),
        "K" | "KB" | "KIB" => Some(1 << 10),
        "M" | "MB" | "MIB" => Some(1 << 20),
        "G" | "GB" | "GIB" => Some(1 << 30),
        "T" | "TB" | "TIB" => Some(1 << 40),
        _ => None,
    };
    if let Some(bytes) = factor.and_then(|factor| number.parse::<u64>().ok()?.checked_mul(factor)) {
        return bytes.to_string();
    }
    let is_fraction = value.parse::<f64>().is_ok_and(f64::is_finite);
    if is_fraction { value.trim().to_owned() } else { quoted(value) }
}

/// The outcome of setting the cluster's parameters in a running server.
#[derive(Clone, Debug, Default)]
pub struct Outcome {
    /// The parameters that wait for a restart.
    pub waiting: Vec<String>,
    /// The parameters that the server refused, with its message.
    pub refused: Vec<(String, String)>,
    /// The parameters that were set: the requested value, and the value as the server shows it.
    values: BTreeMap<String, (String, String)>,
}

/// Whether `SET GLOBAL` sets it. `init_connect` goes with [`Session::admit`], the scheduler runs only
/// on the primary, the list of plugins is no variable, and the audit adds the members to the proxies.
/// Galera reads its options when it starts.
fn is_set_directly(name: &str) -> bool {
    !["init_connect", SCHEDULER, PLUGINS, PROXY_NETWORKS, PROVIDER_OPTIONS].contains(&name)
}

impl Session {
    /// Sets the parameters that can change while the server runs.
    pub async fn set_parameters(&mut self, all: &BTreeMap<String, String>) -> Result<Outcome> {
        let mut outcome = Outcome::default();
        for (name, value) in all.iter().filter(|(name, _)| is_set_directly(name)) {
            if keeps_ddl_local(name, value) {
                outcome.refused.push((name.clone(), LOCAL_DDL.into()));
                continue;
            }
            if lacks_directory(self.flavour, name, value) {
                let why = format!(
                    "the directory {value} does not exist, so the server reads and writes no files \
                     for clients; create it, and restart the member"
                );
                outcome.refused.push((name.clone(), why));
                continue;
            }
            let variable = if name == "default_time_zone" { "time_zone" } else { name };
            match self.query(&format!("SET GLOBAL {variable} = {}", literal(value))).await {
                Ok(_) => {
                    let shown = self.global(variable).await?;
                    outcome.values.insert(variable.to_owned(), (value.clone(), shown));
                }
                Err(Error::Server { code: ONLY_AT_START | ONLY_WITHOUT_REPLICATION, .. }) => {
                    if !is_same(&self.global(name).await?, value) {
                        outcome.waiting.push(name.clone());
                    }
                }
                Err(Error::Server { code: UNKNOWN, message }) => {
                    match self.runs_plugin(name).await? {
                        Some(runs) if runs == is_same(value, "OFF") => {
                            outcome.waiting.push(name.clone());
                        }
                        Some(_) => {}
                        None => {
                            tracing::warn!(name, message, "the parameter is not a server variable")
                        }
                    }
                }
                Err(Error::Server { message, .. }) => {
                    // An option file accepts spellings that a statement does not, such as `yes`.
                    if !self.global(variable).await.is_ok_and(|now| is_same(&now, value)) {
                        outcome.refused.push((name.clone(), message));
                    }
                }
                Err(other) => return Err(other),
            }
        }
        let is_disabled = |value: &str| value.eq_ignore_ascii_case("DISABLED");
        let wanted = all.get(SCHEDULER).is_some_and(|value| is_disabled(value));
        if is_disabled(&self.global(SCHEDULER).await?) != wanted {
            outcome.waiting.push(SCHEDULER.into());
        }
        Ok(outcome)
    }

    /// Gives a parameter that was removed its default. False if that needs a restart.
    pub async fn reset_parameter(&mut self, name: &str) -> Result<bool> {
        if !is_set_directly(name) {
            return Ok(name != PLUGINS);
        }
        let value = default_value(self.flavour, name).map_or("DEFAULT".into(), literal);
        let variable = if name == "default_time_zone" { "time_zone" } else { name };
        match self.query(&format!("SET GLOBAL {variable} = {value}")).await {
            Ok(_) => Ok(true),
            Err(Error::Server { .. }) => Ok(false),
            Err(other) => Err(other),
        }
    }

    /// The parameters of `wanted` that were changed since `outcome`, with their present values.
    pub async fn overridden(
        &mut self,
        outcome: &Outcome,
        wanted: &BTreeMap<String, String>,
    ) -> Result<Vec<(String, String)>> {
        let is_current =
            |(name, (asked, _)): &(&String, &(String, String))| wanted.get(*name) == Some(asked);
        let set: Vec<_> = outcome.values.iter().filter(is_current).collect();
        if set.is_empty() {
            return Ok(Vec::new());
        }
        let columns: Vec<_> = set.iter().map(|(name, _)| format!("@@global.{name}")).collect();
        let row = self.query(&format!("SELECT {}", columns.join(", "))).await?.rows.pop();
        let now = row.into_iter().flatten().map(Option::unwrap_or_default);
        let differs = set.into_iter().zip(now).filter_map(|((name, (asked, shown)), now)| {
            (now != *shown && !is_same(&now, asked)).then(|| (name.clone(), now))
        });
        Ok(differs.collect())
    }

    async fn global(&mut self, name: &str) -> Result<String> {
        Ok(self.query(&format!("SELECT @@global.{name}")).await?.value().to_owned())
    }

    /// Whether the plugin with this name is active; `None` if there is no such plugin. An option
    /// such as MySQL 8.4's `mysql_native_password` switches a plugin and is not a variable.
    async fn runs_plugin(&mut self, name: &str) -> Result<Option<bool>> {
        let status = "SELECT PLUGIN_STATUS FROM information_schema.PLUGINS WHERE PLUGIN_NAME";
        let found = self.query(&format!("{status} = {}", quoted(name))).await?;
        Ok(found.rows.first().map(|_| found.value() == "ACTIVE"))
    }
}

/// Whether the value that the server shows equals the requested value.
pub fn is_same(now: &str, asked: &str) -> bool {
    let switch = |text: &str| match text.to_ascii_lowercase().as_str() {
        "on" | "true" | "yes" | "1" => "1".to_owned(),
        "off" | "false" | "no" | "0" => "0".to_owned(),
        // The server shows a directory with a trailing slash.
        other => literal(other.trim_end_matches('/')),
    };
    switch(now) == switch(asked)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numeric_literals_are_not_quoted() {
        for (value, expected) in [
            ("200", "200"),
            ("64M", "67108864"),
            ("32MB", "33554432"),
            ("1GiB", "1073741824"),
            ("MB", "'MB'"),
            ("0.5", "0.5"),
            ("ON", "'ON'"),
            ("it's", "'it''s'"),
        ] {
            assert_eq!(literal(value), expected);
        }
        assert!(is_same("1", "ON") && is_same("67108864", "64M") && !is_same("0", "ON"));
        assert!(is_same("/var/lib/mysql-files/", "/var/lib/mysql-files"));
    }

    #[test]
    fn safety_critical_parameters_are_refused() {
        let own =
            ["sync_binlog", "rpl_semi_sync_master_timeout", "a b", "", "server_id", "log_error"];
        let others = [
            "encrypt_binlog",
            "wsrep_osu_method",
            "binlog_ignore_db",
            "replicate_wild_do_table",
            "wsrep_new_cluster",
        ];
        for name in own.into_iter().chain(others) {
            assert!(check_parameter(name, "1").is_err(), "{name}");
        }
        assert!(check_parameter("encrypt_binlog", "1").unwrap_err().contains("the disk instead"));
        for name in ["max_connections", "wsrep_slave_threads"] {
            assert!(check_parameter(name, "200").is_ok(), "{name}");
        }
        assert!(check_parameter("max_connections", "200\nsync_binlog = 0").is_err());
    }
}
