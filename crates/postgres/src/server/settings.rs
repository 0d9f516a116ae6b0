//! The desired settings of a server, and their rendering as `sempre.conf`.

#[cfg(test)]
mod reference;

use crate::{
    Encryption, Instance, Upstream,
    parameters::{FLOORED, MIN_SENDERS, canonical, check_parameter, parse_integer},
    replication::sender_timeout,
};
use nix::unistd::{AccessFlags, access};
use sempre_model::{
    cluster_state::SyncSet, ids::MemberId, incarnation::ReplicaNames, policy::Durability,
};
use std::{
    collections::BTreeMap,
    fmt::Write,
    path::{Path, PathBuf},
};

/// The role in which the server starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServerRole {
    /// Accepts writes.
    Primary,
    /// Replays WAL from an upstream.
    Standby,
}

/// The desired settings of a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// Its role.
    pub role: ServerRole,
    /// The upstream of a standby. `None` if the standby is fenced or there is no upstream.
    pub upstream: Option<Upstream>,
    /// The sync set. It is also written on a standby, so that it takes effect immediately at a
    /// promotion.
    pub sync: SyncSet,
    /// Whether commits wait for any k members of `sync` (`Quorum`) or the first k (`Sync`).
    pub durability: Durability,
    /// The priority order for `Sync`. Unlisted members come last, sorted by name.
    pub sync_order: Vec<MemberId>,
    /// The names under which the members replicate.
    pub names: ReplicaNames,
    /// Whether clients may connect. sempre's own roles always may.
    pub admitted: bool,
    /// The cluster's PostgreSQL parameters.
    pub parameters: BTreeMap<String, String>,
    /// The cluster's client lines of `pg_hba.conf`. If empty, the user's own file is used.
    pub hba: Vec<String>,
    /// The number of data members. Each needs a slot and a walsender on every other one.
    pub data_members: usize,
    /// The most WAL that a slot may retain; 0 means no limit.
    pub slot_max_wal_bytes: u64,
    /// The delay of a delayed standby, ms; 0 on other members.
    pub replay_delay_ms: u64,
    /// The TLS mode between members.
    pub encryption: Encryption,
}

impl Settings {
    /// A primary with default settings that admits no clients.
    pub fn primary() -> Self {
        Self {
            role: ServerRole::Primary,
            upstream: None,
            sync: SyncSet::default(),
            durability: Durability::Quorum,
            sync_order: Vec::new(),
            names: ReplicaNames::default(),
            admitted: false,
            parameters: BTreeMap::new(),
            hba: Vec::new(),
            data_members: 3,
            slot_max_wal_bytes: 0,
            replay_delay_ms: 0,
            encryption: Encryption::Off,
        }
    }

    /// A standby of `upstream`; without one it is fenced.
    pub fn standby(upstream: Option<Upstream>) -> Self {
        Self { role: ServerRole::Standby, upstream, ..Self::primary() }
    }
}

/// A name that no member can have. It pads `synchronous_standby_names` if the set has too few
/// members, so that commits wait.
const NOBODY: &str = "(nobody)";

/// `synchronous_standby_names` for this set.
pub fn render_sync(
    sync: &SyncSet,
    durability: Durability,
    order: &[MemberId],
    names: &ReplicaNames,
) -> String {
    if sync.k == 0 {
        return String::new();
    }
    let mut members: Vec<&MemberId> = sync.members.iter().collect();
    members.sort_by_key(|m| (order.iter().position(|o| o == *m).unwrap_or(usize::MAX), *m));
    let mut names: Vec<String> =
        members.iter().map(|m| format!("\"{}\"", names.application_name(m))).collect();
    if names.len() < sync.k {
        names.push(format!("\"{NOBODY}\""));
    }
    let method = if durability == Durability::Sync { "FIRST" } else { "ANY" };
    format!("{method} {} ({})", sync.k, names.join(", "))
}

/// Parses a `synchronous_standby_names` value. `None` if sempre did not write it.
pub fn parse_sync(names: &str) -> Option<SyncSet> {
    let names = names.trim();
    if names.is_empty() {
        return Some(SyncSet::default());
    }
    let rest = names.strip_prefix("ANY ").or_else(|| names.strip_prefix("FIRST "))?;
    let (k, list) = rest.split_once('(')?;
    let list = list.strip_suffix(')')?;
    let members = list
        .split(',')
        .map(|name| name.trim().trim_matches('"'))
        .filter(|name| *name != NOBODY)
        .map(|name| Some(ReplicaNames::parse(name)?.0))
        .collect::<Option<_>>()?;
    Some(SyncSet { members, k: k.trim().parse().ok()? })
}

/// Quotes a value for a PostgreSQL configuration file.
pub(crate) fn quote(value: &str) -> String {
    format!("'{}'", value.replace('\\', "\\\\").replace('\'', "''"))
}

/// The defaults of sempre. The member's own `postgresql.conf` and the cluster's parameters override
/// them. Existing clusters run with these values, so they do not change; an adopted server keeps its
/// own with [`crate::adopt::kept_defaults`].
///
/// The timeouts detect a dead connection quickly. Each side sends a message at least once per
/// second, or replies to a request after half the timeout.
pub(crate) const DEFAULTS: [(&str, &str); 11] = [
    ("hot_standby_feedback", "off"),
    // The allowed lag of a standby that has no slot yet, such as a running clone.
    ("wal_keep_size", "128MB"),
    // The delay before a standby reconnects.
    ("wal_retrieve_retry_interval", "100ms"),
    ("wal_receiver_status_interval", "1s"),
    ("wal_receiver_timeout", "5s"),
    // Dead clients are detected within about 20 s. `tcp_user_timeout` would also end a client that
    // does not read, so the audit finds the dead ones that have unacknowledged data.
    ("tcp_keepalives_idle", "10"),
    ("tcp_keepalives_interval", "1"),
    ("tcp_keepalives_count", "10"),
    ("log_line_prefix", "%m [%p] %q%u@%d "),
    ("log_checkpoints", "on"),
    ("password_encryption", "scram-sha-256"),
];

/// Additional defaults from version 17 on. WAL summaries let a base backup find changes without
/// reading all files.
const DEFAULTS_17: [(&str, &str); 1] = [("summarize_wal", "on")];

/// PostgreSQL's defaults for the parameters that are otherwise written only on a standby. If a
/// promotion removed the last line of one, the server would log at every reload that its
/// configuration "contains errors", although the value is unchanged.
pub(crate) const BUILT_IN: [(&str, &str); 4] = [
    ("max_connections", "100"),
    ("max_worker_processes", "8"),
    ("max_prepared_transactions", "0"),
    ("max_locks_per_transaction", "64"),
];

/// The number of members that a new cluster has capacity for.
const MEMBERS_EXPECTED: usize = 7;

/// The first line of the file while the server runs with `wal_level = logical`.
const RUNS_LOGICAL: &str = "# The server was started with logical decoding.\n";

/// The least `max_wal_senders` and `max_replication_slots`. Each member needs one, a clone two, and
/// backups and users some. There is room for more members, so that a join needs no restart.
pub(crate) fn least_senders(data_members: usize) -> u64 {
    u64::from(MIN_SENDERS).max(data_members.max(MEMBERS_EXPECTED) as u64 * 2 + 6)
}

/// The state of a member that its configuration file depends on.
#[derive(Default)]
pub(crate) struct Local {
    /// Its own `postgresql.conf`.
    pub base: Option<PathBuf>,
    /// The parameters of that file.
    pub own: BTreeMap<String, String>,
    /// Whether it has the cluster's CA. It has none in the check before an adoption.
    pub has_ca: bool,
    /// Its `postgresql.auto.conf`, in lower case.
    pub auto_conf: String,
    /// Its `pg_ident.conf`.
    pub ident: PathBuf,
    /// The minimum values with which it can run as a standby.
    pub floors: BTreeMap<&'static str, u64>,
    /// The number of its replication slots.
    pub slots: u64,
    /// Whether one of them is a logical slot that needs `wal_level = logical`.
    pub has_logical_slots: bool,
    /// Whether its `effective_wal_level` is `logical`.
    pub decodes: bool,
    /// Whether its crash recovery should sync whole file systems.
    pub uses_syncfs: bool,
    /// The current configuration file, if the server is running.
    pub running_with: Option<String>,
}

impl Settings {
    /// The whole configuration file.
    pub(crate) fn render(&self, instance: &Instance, local: &Local) -> String {
        let runs_logical = match &local.running_with {
            // An earlier release did not write the first line.
            Some(file) => {
                file.starts_with(RUNS_LOGICAL) || file.contains("\nsync_replication_slots = 'on'")
            }
            None => self.wal_level(local) == "logical",
        };
        let mut text = String::from(if runs_logical { RUNS_LOGICAL } else { "" });
        text.push_str(
            "# Written by sempre. Change parameters with `sempre config set`; what is in your own\n\
             # postgresql.conf counts as long as nothing below says otherwise.\n\n",
        );
        let mut line = |name: &str, value: &str| {
            // Writing to a String cannot fail.
            let _ = writeln!(text, "{name} = {}", quote(value));
        };
        for (name, value) in BUILT_IN {
            line(name, value);
        }
        if instance.installation.major >= 19 {
            line("max_locks_per_transaction", "128");
        }
        // An earlier release wrote this line, and the same applies to its removal.
        line("logging_collector", "off");
        // A router of 0.4.0 takes this value for `off`. Its replays would not be exact.
        line("sempre.replay", "exact");
        let newer: &[_] = if instance.installation.major >= 17 { &DEFAULTS_17 } else { &[] };
        for (name, value) in DEFAULTS.iter().chain(newer) {
            line(name, value);
        }
        if local.uses_syncfs {
            line(crate::server::recovery_sync::METHOD, "syncfs");
        }
        if let Some(base) = &local.base {
            line("include_if_exists", &base.to_string_lossy());
        }
        let commit = "synchronous_commit";
        let own = local.own.get(commit).filter(|value| check_parameter(commit, value).is_ok());
        line(commit, own.map_or("on", String::as_str));
        for (name, value) in instance.encryption_lines(self.encryption) {
            line(name, &value);
        }
        if self.encryption == Encryption::Own && self.trusts_routers(local) {
            line("ssl_ca_file", &instance.ca_pem().to_string_lossy());
        }
        for (name, value) in &self.parameters {
            if !FLOORED.contains(&name.to_ascii_lowercase().as_str()) {
                line(name, value);
            }
        }
        for (name, value) in self.managed(instance, local, runs_logical) {
            line(name, &value);
        }
        let destination = self.wanted("log_destination", local);
        if let Some(readable) =
            destination.as_deref().and_then(crate::server::log::with_readable_destination)
        {
            line("log_destination", &readable);
        }
        for (name, value) in self.floored(local) {
            line(name, &value);
        }
        text
    }

    /// The cluster's value of a parameter. An earlier release stored names in any case.
    fn parameter(&self, name: &str) -> Option<String> {
        let found = self.parameters.iter().rfind(|(stored, _)| stored.eq_ignore_ascii_case(name));
        found.map(|(_, value)| canonical(name, value))
    }

    /// The cluster's value of a parameter, or else that of the member's own file.
    fn wanted(&self, name: &str, local: &Local) -> Option<String> {
        self.parameter(name).or_else(|| Some(canonical(name, local.own.get(name)?)))
    }

    /// Whether the server trusts the client certificates of the cluster's CA, and no others.
    pub(crate) fn trusts_routers(&self, local: &Local) -> bool {
        let files = ["ssl_ca_file", "ssl_crl_file", "ssl_crl_dir"];
        let is_set = |name| self.wanted(name, local).is_some() || local.auto_conf.contains(name);
        self.encryption == Encryption::Mutual
            || self.encryption == Encryption::Own && local.has_ca && !files.into_iter().any(is_set)
    }

    fn is_logical(&self) -> bool {
        self.parameter("wal_level").as_deref() == Some("logical")
    }

    /// A server that has logical slots does not start with a lower level.
    fn wal_level(&self, local: &Local) -> &'static str {
        let wanted = self.wanted("wal_level", local).as_deref() == Some("logical");
        if wanted || local.has_logical_slots { "logical" } else { "replica" }
    }

    fn managed(
        &self,
        instance: &Instance,
        local: &Local,
        runs_logical: bool,
    ) -> Vec<(&'static str, String)> {
        let path = |p: &Path| p.to_string_lossy().into_owned();
        let mut sockets = vec![path(&instance.layout.run_dir)];
        // The server does not start if it cannot create one of its sockets.
        let is_usable = |dir: &&PathBuf| access(*dir, AccessFlags::W_OK).is_ok();
        sockets.extend(instance.socket_dirs.iter().filter(is_usable).map(|d| path(d)));
        // From 17 on, the server keeps logical slots made with `failover` on standbys too.
        // Some minor releases shut down when that is enabled before `wal_level` is in effect.
        let major = instance.installation.major;
        let decodes = major >= 19 && local.decodes;
        let is_ready = decodes || self.is_logical() && runs_logical && major >= 17;
        let sync_slots = is_ready && self.replay_delay_ms == 0;
        // From 19 on, decoding begins and ends at any time, which must not cause a reconnection.
        let database = (sync_slots || major >= 19).then_some(crate::server::roles::DATABASE);
        let name = self.names.application_name(&instance.me);
        let has_timeout = self.wanted(sender_timeout::PARAMETER, local).is_some();
        let options = if has_timeout { "" } else { sender_timeout::OPTION };
        let (conninfo, slot) = match &self.upstream {
            Some(upstream) => (
                upstream.conninfo(instance, &name, &instance.pass_file(), database, options),
                self.names.slot(&instance.me),
            ),
            None => (String::new(), String::new()),
        };
        let slot_limit = match self.slot_max_wal_bytes {
            0 => "-1".to_owned(),
            bytes => format!("{}MB", bytes.div_ceil(1 << 20)),
        };
        let mut lines = vec![
            ("data_directory", path(&instance.layout.data_dir)),
            ("hba_file", path(&instance.hba_file())),
            ("ident_file", path(&local.ident)),
            ("listen_addresses", instance.listen_addresses.join(",")),
            ("port", instance.port.to_string()),
            ("unix_socket_directories", sockets.join(",")),
            ("cluster_name", instance.me.to_string()),
            ("primary_conninfo", conninfo),
            ("primary_slot_name", slot),
            (
                "synchronous_standby_names",
                render_sync(&self.sync, self.durability, &self.sync_order, &self.names),
            ),
            ("max_slot_wal_keep_size", slot_limit),
            ("hot_standby", "on".into()),
            ("wal_log_hints", "on".into()),
            ("full_page_writes", "on".into()),
            ("fsync", "on".into()),
            ("restart_after_crash", "off".into()),
            ("recovery_target_timeline", "latest".into()),
        ];
        if self.replay_delay_ms > 0 {
            lines.push((crate::APPLY_DELAY, format!("{}ms", self.replay_delay_ms)));
            // Feedback would hold back vacuum on the primary by the whole delay.
            lines.push(("hot_standby_feedback", "off".into()));
        } else if decodes || self.is_logical() {
            lines.push(("hot_standby_feedback", "on".into()));
        }
        if sync_slots {
            lines.push(("sync_replication_slots", "on".into()));
            // No consumer of such a slot gets ahead of a standby that may be promoted.
            let slots: Vec<String> = self.sync.members.iter().map(|m| self.names.slot(m)).collect();
            lines.push(("synchronized_standby_slots", slots.join(",")));
        } else if major >= 17 {
            lines.push(("sync_replication_slots", "off".into()));
            lines.push(("synchronized_standby_slots", String::new()));
        }
        if major >= 19 {
            lines.push(("ssl_sni", "off".into()));
        }
        if major < 16 {
            lines.push(("promote_trigger_file", String::new()));
        }
        let targets = [
            "recovery_target",
            "recovery_target_lsn",
            "recovery_target_name",
            "recovery_target_time",
            "recovery_target_xid",
        ];
        lines.extend(targets.map(|name| (name, String::new())));
        lines
    }

    /// The parameters that have a minimum: the greater of the user's value and that minimum.
    fn floored(&self, local: &Local) -> Vec<(&'static str, String)> {
        let wanted = |name: &str| parse_integer(&self.wanted(name, local)?);
        let (floors, senders) = (&local.floors, least_senders(self.data_members));
        let mut lines = vec![("wal_level", self.wal_level(local).to_owned())];
        let sender_floor = match self.role {
            ServerRole::Standby => floors.get("max_wal_senders").copied().unwrap_or(0),
            ServerRole::Primary => 0,
        };
        for (name, floor) in
            [("max_wal_senders", sender_floor), ("max_replication_slots", local.slots)]
        {
            let value = wanted(name).unwrap_or(0).max(senders).max(floor);
            lines.push((name, value.to_string()));
        }
        if self.role == ServerRole::Standby {
            for (name, floor) in floors.iter().filter(|(name, _)| **name != "max_wal_senders") {
                lines.push((name, wanted(name).unwrap_or(0).max(*floor).to_string()));
            }
        }
        lines
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(names: &[&str], k: usize) -> SyncSet {
        SyncSet { members: names.iter().map(|n| MemberId::new(*n).unwrap()).collect(), k }
    }

    pub(super) fn instance(major: u32) -> Instance {
        let path = PathBuf::new;
        Instance {
            installation: crate::Installation { bin_dir: path(), major },
            layout: crate::Layout {
                data_dir: path(),
                config_dir: path(),
                run_dir: path(),
                salvage_dir: path(),
                log_file: path(),
                tls_dir: path(),
            },
            base: crate::Base::default(),
            port: 1,
            listen_addresses: Vec::new(),
            socket_dirs: Vec::new(),
            me: MemberId::new("a").unwrap(),
        }
    }

    #[test]
    fn slot_synchronization_waits_for_the_restart_into_wal_level_logical() {
        let replica = Settings::standby(None);
        let parameters = [("WAL_LEVEL".into(), "Logical".into())].into();
        let logical = Settings { parameters, ..replica.clone() };
        let mut file = None;
        for (settings, starts, synchronizes) in [
            (&replica, true, false),
            (&logical, false, false),
            (&logical, false, false),
            (&logical, true, true),
            (&replica, false, false),
            (&logical, false, true),
        ] {
            let local = Local { running_with: file.filter(|_| !starts), ..Local::default() };
            let text = settings.render(&instance(17), &local);
            assert_eq!(text.contains("sync_replication_slots = 'on'"), synchronizes, "{text}");
            assert_eq!(text.contains("wal_level = 'logical'"), settings.is_logical(), "{text}");
            file = Some(text);
        }
    }

    #[test]
    fn version_19_synchronizes_slots_at_wal_level_replica_while_it_decodes() {
        for (major, decodes, expected) in [(19, true, true), (19, false, false), (18, true, false)]
        {
            let local = Local { decodes, ..Local::default() };
            let text = Settings::standby(None).render(&instance(major), &local);
            assert_eq!(text.contains("sync_replication_slots = 'on'"), expected, "{text}");
            assert_eq!(text.contains("hot_standby_feedback = 'on'"), expected, "{text}");
            assert_eq!(text.contains("max_locks_per_transaction = '128'"), major == 19, "{text}");
            assert!(text.contains("wal_level = 'replica'"), "{text}");
        }
    }

    #[test]
    fn synchronous_standby_names_round_trip() {
        for (sync, durability, text) in [
            (set(&[], 0), Durability::Quorum, ""),
            (set(&["b", "c-1"], 1), Durability::Quorum, r#"ANY 1 ("b", "c-1")"#),
            (set(&["b", "c"], 1), Durability::Sync, r#"FIRST 1 ("c", "b")"#),
            (set(&["b"], 2), Durability::Quorum, r#"ANY 2 ("b", "(nobody)")"#),
            (set(&[], 1), Durability::Quorum, r#"ANY 1 ("(nobody)")"#),
        ] {
            let order = [MemberId::new("c").unwrap()];
            assert_eq!(render_sync(&sync, durability, &order, &ReplicaNames::default()), text);
            assert_eq!(parse_sync(text), Some(sync));
        }
        for foreign in ["*", "b, c", "2 (a, b)", "ANY x (a)", "ANY 1 (A b)", "ANY 1 (a"] {
            assert_eq!(parse_sync(foreign), None, "{foreign}");
        }
    }
}
