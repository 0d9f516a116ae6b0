//! The settings that an adopted server keeps, and its values before and after the adoption.

use super::Import;
use crate::{
    Instance, Settings,
    parameters::{canonical, parse_line},
    server::{recovery_sync, settings::Local},
};
use std::collections::BTreeMap;

type Values = BTreeMap<String, String>;

/// PostgreSQL's own defaults of the settings that an adoption can change.
const OWN_DEFAULTS: [(&str, &str); 28] = [
    ("cluster_name", ""),
    ("fsync", "on"),
    ("full_page_writes", "on"),
    ("hot_standby", "on"),
    ("hot_standby_feedback", "off"),
    ("listen_addresses", "localhost"),
    ("max_replication_slots", "10"),
    ("max_slot_wal_keep_size", "-1"),
    ("max_wal_senders", "10"),
    ("port", "5432"),
    ("recovery_target_timeline", "latest"),
    ("restart_after_crash", "on"),
    ("ssl", "off"),
    ("ssl_ca_file", ""),
    ("ssl_cert_file", "server.crt"),
    ("ssl_key_file", "server.key"),
    ("ssl_passphrase_command", ""),
    ("sync_replication_slots", "off"),
    ("synchronized_standby_slots", ""),
    ("synchronous_commit", "on"),
    ("synchronous_standby_names", ""),
    ("unix_socket_directories", "/tmp"),
    ("wal_keep_size", "0"),
    ("wal_level", "replica"),
    ("wal_log_hints", "off"),
    ("wal_receiver_status_interval", "10s"),
    ("wal_receiver_timeout", "1min"),
    ("wal_retrieve_retry_interval", "5s"),
];

/// The parameters that keep PostgreSQL's own default where sempre has another one that replication
/// does not need. `values` are those that the server's configuration sets.
pub fn kept_defaults(major: u32, values: &Values) -> Values {
    let mut kept = vec![
        ("log_line_prefix", "%m [%p] "),
        (recovery_sync::METHOD, "fsync"),
        ("tcp_keepalives_count", "0"),
        ("tcp_keepalives_idle", "0"),
        ("tcp_keepalives_interval", "0"),
    ];
    kept.extend((major < 15).then_some(("log_checkpoints", "off")));
    kept.extend((major >= 17).then_some(("summarize_wal", "off")));
    kept.retain(|(name, _)| !values.contains_key(*name));
    kept.into_iter().map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
}

impl Instance {
    /// The values of a server before its adoption, and those that it has with `settings`. `values`
    /// are those that its configuration sets. A setting whose old value is not known is left out,
    /// unless the cluster has it as a parameter.
    pub fn values_around_adoption(
        &self,
        values: &Values,
        import: &Import,
        settings: &Settings,
    ) -> (Values, Values) {
        let mut old = kept_defaults(self.installation.major, values);
        old.extend(OWN_DEFAULTS.map(|(name, value)| (name.to_owned(), value.to_owned())));
        old.extend(values.iter().map(|(name, value)| (name.clone(), canonical(name, value))));
        old.insert("hba_file".into(), import.files.hba_file.display().to_string());
        old.insert("ident_file".into(), import.files.ident_file.display().to_string());
        old.remove("data_directory");
        let local = Local {
            own: values.clone(),
            has_ca: true,
            ident: self.layout.data_dir.join("pg_ident.conf"),
            slots: self.slot_count(),
            ..Local::default()
        };
        let file = settings.render(self, &local);
        let mut new = Values::new();
        new.extend(file.lines().filter_map(|line| parse_line(line).ok().flatten()));
        new.retain(|name, _| old.contains_key(name) || settings.parameters.contains_key(name));
        (old, new)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::settings::DEFAULTS;

    #[test]
    fn each_default_of_sempre_is_kept_or_has_a_known_old_value() {
        let kept = kept_defaults(14, &Values::new());
        // Every supported version has sempre's `password_encryption`.
        for (name, _) in DEFAULTS.iter().filter(|(name, _)| *name != "password_encryption") {
            let is_listed = OWN_DEFAULTS.iter().any(|(known, _)| known == name);
            assert!(kept.contains_key(*name) != is_listed, "{name}");
        }
    }

    #[test]
    fn configured_values_need_no_parameter() {
        let kept = kept_defaults(17, &Values::from([("log_line_prefix".into(), "%t ".into())]));
        assert!(!kept.contains_key("log_line_prefix") && !kept.contains_key("log_checkpoints"));
        assert_eq!(kept["summarize_wal"], "off");
    }
}
