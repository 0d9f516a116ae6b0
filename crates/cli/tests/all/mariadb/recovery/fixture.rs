//! A cluster with a repository, and the rows of its members and of restored directories.

use crate::{
    common::{
        cluster::{Cluster, Spec, data},
        text,
    },
    mariadb::rig::{EngineSetup, administer, cluster_of, try_to_administer},
};
use sempre_member::clock::now_unix_ms;
use serde_json::Value;
use std::{collections::BTreeSet, fs, os::unix::fs::PermissionsExt, path::PathBuf};
use tempfile::TempDir;

pub type Rows = BTreeSet<i64>;

const ROWS: &str = "SELECT id FROM t.w";
/// The status reflects the primary's position within this time.
const STATUS_DELAY_MS: u64 = 1_500;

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
    pub fn new(make: EngineSetup, topology: &str) -> Self {
        Self::with(make, topology, &["a", "b", "c"])
    }

    pub fn with(make: EngineSetup, topology: &str, names: &[&str]) -> Self {
        let cluster = cluster_of(&make, topology, names);
        let outside = tempfile::Builder::new().prefix("sr").tempdir_in("/tmp").unwrap();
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

    /// The config files of a cluster that does not exist yet.
    pub fn configure(&self, names: &[&str]) -> Cluster {
        let spec = |name: &&str| Spec { more: self.make.config.clone(), ..data(name) };
        Cluster::configure(names.iter().map(spec).collect())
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
        let since = now_unix_ms();
        self.cluster.until("the binary log is archived", |cluster| {
            let status = cluster.status().filter(|_| now_unix_ms() > since + STATUS_DELAY_MS)?;
            let archive = status["repositories"][0]["archive"].as_object()?;
            let is_whole = archive.get("gap").is_none_or(Value::is_null);
            assert!(is_whole || has_gap, "{archive:?}");
            (is_whole && archive["flushed"] == archive["server"]).then_some(())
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

    /// Waits for an event with this text.
    pub fn until_event(&self, words: &str) -> String {
        self.cluster.until(words, |cluster| {
            let events = cluster.events();
            let mut texts = events.iter().filter_map(|event| event["text"].as_str());
            texts.find(|text| text.contains(words)).map(str::to_owned)
        })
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
        let words = [&["--json", "restore", "--in-place", "--yes"], target].concat();
        serde_json::from_str(&self.cluster.ok(&words)).unwrap()
    }

    /// The rows that a restore to a target gives, read from a cluster that is built from it.
    pub fn restored_rows(&self, target: &[&str]) -> Rows {
        let mut copy = self.configure(&["r"]);
        self.init_from_backup(&copy, "r", target);
        copy.run("r");
        copy.primary_is("r");
        parse_rows(&administer(&copy, "r", ROWS))
    }

    /// Runs `init --from-backup` with further options.
    pub fn init_from_backup(&self, cluster: &Cluster, member: &str, options: &[&str]) {
        let (repository, key) = (self.repository(), self.key());
        let words = ["init", "--from-backup", "--dir", text(&repository), "--key-file", text(&key)];
        cluster.ok_at(member, &[&words, options].concat());
    }
}
