//! A cluster with a repository, and the rows of its members and of restored directories.

use crate::{
    common::{
        cluster::{Cluster, Spec, data},
        text,
    },
    mariadb::rig::{EngineSetup, administer, cluster_of, log_end, try_to_administer},
    scenario::{database::Rows, restore_into},
};
use serde_json::Value;
use std::{fs, os::unix::fs::PermissionsExt, path::PathBuf};
use tempfile::TempDir;

const ROWS: &str = "SELECT id FROM t.w";

/// A cluster with one base backup.
pub struct Setup {
    pub cluster: Cluster,
    pub make: EngineSetup,
    pub is_group: bool,
    /// Holds the repository and its key, so that they outlast the cluster.
    pub outside: TempDir,
    /// The rows at the end of the log, once the cluster is gone.
    pub expected: Rows,
}

fn parse_rows(lines: &str) -> Rows {
    lines.lines().map(|line| line.parse().unwrap()).collect()
}

/// A time for `--to-time`.
pub fn time_text(unix_ms: u64) -> String {
    jiff::Timestamp::from_millisecond(unix_ms as i64).unwrap().to_string()
}

impl Setup {
    pub fn new(make: EngineSetup, topology: &'static str) -> Self {
        Self::with(make, topology, &["a", "b", "c"])
    }

    pub fn with(make: EngineSetup, topology: &'static str, names: &[&str]) -> Self {
        let cluster = cluster_of(&make, topology, names);
        let outside = sempre_test_support::process::own_directory("/tmp", "sr");
        let (is_group, expected) = (topology == "group", Rows::new());
        let setup = Self { cluster, make, is_group, outside, expected };
        fs::create_dir(setup.repository()).unwrap();
        for dir in [setup.outside.path(), &setup.repository()] {
            fs::set_permissions(dir, fs::Permissions::from_mode(0o777)).unwrap();
        }
        setup.cluster.ok(&["backup", "init", "main", "--dir", text(&setup.repository())]);
        fs::write(setup.key(), setup.cluster.ok(&["backup", "key"])).unwrap();
        setup.cluster.ok(&["backup", "run"]);
        setup
    }

    pub fn repository(&self) -> PathBuf {
        self.outside.path().join("repository")
    }

    pub fn key(&self) -> PathBuf {
        self.outside.path().join("key")
    }

    /// The serving primary.
    pub fn primary(&self) -> String {
        self.cluster.until_primary()
    }

    /// Runs statements on the primary.
    pub fn sql(&self, statements: &str) -> String {
        administer(&self.cluster, &self.primary(), statements)
    }

    pub fn rows(&self) -> Rows {
        parse_rows(&self.sql(ROWS))
    }

    /// Inserts a row, and returns the GTID of that transaction. No other client may write.
    pub fn insert(&self, row: i64) -> String {
        let insert = format!("INSERT INTO t.w VALUES ({row})");
        let gtid = match self.make.name {
            "mariadb" => self.sql(&format!("{insert}; SELECT @@global.gtid_binlog_pos")),
            _ => self.sql(&format!(
                "SET @before = @@global.gtid_executed; {insert}; SELECT GTID_SUBTRACT(@@global.gtid_executed, @before)"
            )),
        };
        // A Galera member has a second domain for its local statements.
        gtid.trim().split(',').next().unwrap().to_owned()
    }

    /// Waits until these members have exactly these rows.
    pub fn all_have(&self, members: &[&str], rows: &Rows) {
        for member in members {
            self.cluster.until(&format!("{member} has the expected rows"), |cluster| {
                (parse_rows(&try_to_administer(cluster, member, ROWS).ok()?) == *rows).then_some(())
            });
        }
    }

    /// Waits until the repository has all that the primary has committed.
    pub fn archived(&self) {
        // Each new Galera group begins with a gap.
        self.archived_after_gap(self.is_group && self.make.name == "mariadb");
    }

    /// Like `archived`. With `has_gap`, it also waits for the backup that a gap starts.
    pub fn archived_after_gap(&self, has_gap: bool) {
        let end = log_end(&self.cluster, &self.make, &self.primary());
        self.cluster.until("the binary log is archived", |cluster| {
            let archive = cluster.status()?["repositories"][0]["archive"].take();
            let (flushed, is_whole) = (archive["flushed"].as_u64()?, archive["gap"].is_null());
            assert!(is_whole || has_gap, "{archive}");
            (is_whole && flushed >= end && archive["server"] == flushed).then_some(())
        });
    }

    /// Waits until the archive has left a timeline, whose positions the next one uses again.
    pub fn until_archive_leaves(&self, timeline: &Value) {
        self.cluster.until_status("the archive has a later timeline", |status| {
            status["repositories"][0]["archive"]["timeline"].as_u64() > timeline.as_u64()
        });
    }

    /// Waits until all other members replicate from the primary. Warnings about backups may remain.
    pub fn until_streaming(&self) {
        self.cluster.until("all members replicate", |cluster| {
            let status = cluster.status().filter(|status| status["writable"] == true)?;
            let works = |m: &Value| m["state"] == "streaming" || m["name"] == status["primary"];
            status["members"].as_array()?.iter().all(works).then_some(())
        });
    }

    /// Asserts that a seeded member caught up without a copy of another member.
    pub fn expect_no_clone(&self, member: &str) {
        let events = Value::from(self.cluster.events()).to_string();
        assert!(!events.contains("cloned") && !events.contains("instead"), "{events}");
        let log = self.cluster.member(member).dir.join("log/mariadb.log");
        let log = fs::read_to_string(log).unwrap_or_default();
        assert!(!log.contains("Proceeding with SST"), "{log}");
    }

    /// Restores in place, and returns the result.
    pub fn restore_in_place(&self, target: &[&str]) -> Value {
        self.cluster.json(&[&["restore", "--in-place", "--yes"], target].concat())
    }

    /// The rows that a restore to a target gives, read from a cluster that is built from it.
    pub fn restored_rows(&self, target: &[&str]) -> Rows {
        let copy = self.restored(&["r"], target);
        copy.primary_is("r");
        parse_rows(&administer(&copy, "r", ROWS))
    }

    /// A new cluster from the repository. Only its first member runs.
    pub fn restored(&self, names: &[&str], options: &[&str]) -> Cluster {
        let spec = |name: &&str| Spec { more: self.make.config.clone(), ..data(name) };
        let mut cluster = Cluster::configure(names.iter().map(spec).collect());
        restore_into(&mut cluster, (&self.repository(), &self.key()), options);
        cluster
    }
}
