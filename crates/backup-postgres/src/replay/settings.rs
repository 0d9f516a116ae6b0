//! The settings of a server in recovery. They are passed on its command line, which no file of the
//! backup can override.

use crate::instant::Listen;
use sempre_model::{Timeline, backup::TargetPoint};
use sempre_postgres::Instance;
use std::{collections::BTreeMap, path::Path};

/// Settings that name a path, a command, a port or another server, or that would delay recovery.
const PINNED: [(&str, &str); 21] = [
    ("archive_cleanup_command", ""),
    ("archive_command", ""),
    ("archive_mode", "off"),
    ("bonjour", "off"),
    ("external_pid_file", "sempre-restore.pid"),
    ("log_destination", "stderr"),
    ("logging_collector", "off"),
    ("max_logical_replication_workers", "0"),
    ("primary_conninfo", ""),
    ("primary_slot_name", ""),
    ("recovery_end_command", ""),
    ("recovery_min_apply_delay", "0"),
    ("recovery_target", ""),
    ("recovery_target_lsn", ""),
    ("recovery_target_name", ""),
    ("recovery_target_time", ""),
    ("recovery_target_xid", ""),
    ("ssl", "off"),
    ("synchronous_standby_names", ""),
    ("unix_socket_group", ""),
    ("unix_socket_permissions", "0700"),
];

/// A server without clients may run on the same host as the original, so it gets less memory.
const SMALL: [(&str, &str); 3] =
    [("huge_pages", "off"), ("min_dynamic_shared_memory", "0"), ("shared_buffers", "128MB")];

/// The recovery target and its timeline.
#[derive(Clone, Copy)]
pub(crate) struct Target<'a> {
    /// The recovery target.
    pub goal: &'a TargetPoint,
    /// The timeline to follow. PostgreSQL's `latest` stops at the first gap in timeline numbers,
    /// and sempre leaves such gaps.
    pub timeline: Timeline,
    /// The `restore_command`.
    pub restore_command: &'a str,
}

/// What the server does at its target.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mode<'a> {
    /// It becomes a primary that accepts no clients.
    Promote,
    /// It becomes a primary that accepts clients according to its `pg_hba.conf`.
    Serve(&'a Listen),
    /// It pauses, and answers queries.
    Pause,
    /// It is a standby that waits for more WAL.
    Follow,
}

/// How a server is started.
pub(crate) struct Plan<'a> {
    /// None if recovery has already ended.
    pub target: Option<Target<'a>>,
    pub mode: Mode<'a>,
    /// See [`super::Limits`].
    pub limits: &'a BTreeMap<&'static str, u64>,
}

impl Plan<'_> {
    /// The settings, in the order in which they apply.
    pub(super) fn settings(
        &self,
        instance: &Instance,
        socket_dir: &str,
    ) -> Vec<(&'static str, String)> {
        let mut settings = Vec::new();
        let mut set = |name: &'static str, value: &str| settings.push((name, value.to_owned()));
        PINNED.into_iter().for_each(|(name, value)| set(name, value));
        let major = instance.installation.major;
        for (name, value, versions) in [
            ("stats_temp_directory", "pg_stat_tmp", 0..15),
            ("promote_trigger_file", "", 0..16),
            ("archive_library", "", 15..u32::MAX),
            ("sync_replication_slots", "off", 17..u32::MAX),
            ("synchronized_standby_slots", "", 17..u32::MAX),
        ] {
            if versions.contains(&major) {
                set(name, value);
            }
        }
        let text = |path: &Path| path.to_string_lossy().into_owned();
        let data_dir = &instance.layout.data_dir;
        set("data_directory", &text(data_dir));
        set("hba_file", &text(&instance.hba_file()));
        set("ident_file", &text(&data_dir.join("pg_ident.conf")));
        set("port", &instance.port.to_string());
        set("unix_socket_directories", socket_dir);
        for (name, value) in self.limits {
            match (*name, self.mode) {
                // The data directory's isolation file decides.
                ("max_worker_processes", Mode::Serve(_)) => {}
                // Extensions run their scheduled jobs in background workers.
                ("max_worker_processes", Mode::Promote | Mode::Follow) => set(name, "0"),
                _ => set(name, &value.to_string()),
            }
        }
        match self.mode {
            Mode::Serve(listen) => set("listen_addresses", &listen.addresses),
            _ => SMALL.into_iter().chain([("listen_addresses", "")]).for_each(|(n, v)| set(n, v)),
        }
        if self.mode == Mode::Promote && self.target.is_none() {
            let (name, workers) = instance.lock_table_setting(major);
            set(name, &workers.to_string());
        }
        let pauses = self.mode == Mode::Pause;
        set("hot_standby", if pauses { "on" } else { "off" });
        set("recovery_target_action", if pauses { "pause" } else { "promote" });
        set("wal_retrieve_retry_interval", "20ms");
        set("restore_command", self.target.map_or("false", |target| target.restore_command));
        let Some(Target { goal, timeline, .. }) = self.target else { return settings };
        set("recovery_target_timeline", &timeline.to_string());
        let is_before = matches!(goal, TargetPoint::BeforeTransaction(_));
        set("recovery_target_inclusive", if is_before { "off" } else { "on" });
        match goal {
            TargetPoint::Latest => {}
            TargetPoint::Backup => set("recovery_target", "immediate"),
            TargetPoint::Time(unix_ms) => set("recovery_target_time", &timestamp(*unix_ms)),
            TargetPoint::Lsn(lsn) => set("recovery_target_lsn", &lsn.to_string()),
            TargetPoint::Name(name) => set("recovery_target_name", name),
            TargetPoint::Transaction(id) | TargetPoint::BeforeTransaction(id) => {
                set("recovery_target_xid", &id.to_string());
            }
            TargetPoint::Gtid(_)
            | TargetPoint::BeforeGtid(_)
            | TargetPoint::Oplog(..)
            | TargetPoint::BeforeOplog(..) => unreachable!("the plan refuses this target"),
        }
        settings
    }
}

fn timestamp(unix_ms: u64) -> String {
    let at = i64::try_from(unix_ms).ok().and_then(|ms| jiff::Timestamp::from_millisecond(ms).ok());
    at.map_or_else(|| unix_ms.to_string(), |at| at.strftime("%F %T.%3f+00").to_string())
}
