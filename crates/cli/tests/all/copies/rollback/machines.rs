//! A cluster of any engine whose machines can be returned to a snapshot.

use crate::{
    common::{
        cluster::{Cluster, Spec, data},
        copy_dir, text, until,
    },
    mongodb::rig,
    scenario::database::{Database, Rows},
};
use serde_json::Value;
use std::{fs, path::PathBuf};

/// What a rollback takes back.
#[derive(Clone, Copy)]
pub enum Volume {
    Data,
    /// The member directory, which contains the data directory.
    Member,
}

pub struct Machines {
    pub database: Database,
    pub cluster: Cluster,
    next_key: u32,
}

impl Machines {
    pub fn of(database: Database, cluster: Cluster) -> Self {
        Self { database, cluster, next_key: 0 }
    }

    /// A cluster of the one member `a`.
    pub fn alone(database: Database) -> Self {
        let cluster = match &database {
            Database::Mysql(..) => database.cluster(&["a"]),
            other => {
                let mut cluster = Cluster::configure(vec![data("a")]);
                match other {
                    Database::Mongodb => drop(rig::init(&mut cluster)),
                    _ => cluster.form(&[]),
                }
                cluster
            }
        };
        Self::of(database, cluster)
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.cluster.folder.path().join(name)
    }

    pub fn run(&mut self, names: &[&str]) {
        names.iter().for_each(|name| self.cluster.run(name));
    }

    /// Cuts the power of these machines, takes their snapshots, and starts them again.
    pub fn snapshot(&mut self, names: &[&str]) {
        self.cluster.kill_members(names);
        for name in names {
            copy_dir(&self.cluster.member(name).dir, &self.path(&format!("snapshot-{name}")));
        }
        self.run(names);
    }

    pub fn roll_back(&self, name: &str, volume: Volume) {
        let snapshot = self.path(&format!("snapshot-{name}"));
        match volume {
            Volume::Data => copy_dir(&snapshot.join("data"), &self.cluster.data_dir(name)),
            Volume::Member => copy_dir(&snapshot, &self.cluster.member(name).dir),
        }
    }

    /// The watermark that a member has stored.
    pub fn watermark(&self, name: &str) -> Value {
        let bytes = fs::read(self.cluster.member(name).dir.join("watermark.json"));
        serde_json::from_slice(&bytes.unwrap_or_default()).unwrap_or_default()
    }

    /// Writes until the primary's watermark has moved twice, and returns all rows.
    pub fn write(&mut self) -> Rows {
        let primary = self.cluster.until_primary();
        self.next_key += 1_000_000;
        let writer = self.database.writer(&self.cluster, &primary, self.next_key);
        for _ in 0..2 {
            writer.goes_on();
            let before = self.watermark(&primary)["written"].as_u64();
            until("the watermark moves", || {
                self.watermark(&primary)["written"].as_u64().filter(|now| Some(*now) != before)
            });
        }
        let (acknowledged, rows) = (Rows::from_iter(writer.stop()), self.rows());
        assert!(!acknowledged.is_empty() && rows.is_superset(&acknowledged));
        rows
    }

    /// The rows of the primary, once there is one.
    pub fn rows(&self) -> Rows {
        until("the primary answers", || {
            self.database.rows(&self.cluster, &self.cluster.until_primary()).ok()
        })
    }

    pub fn until_all_have(&self, rows: &Rows) {
        self.cluster.until_healthy();
        for member in self.cluster.members.iter().filter(|member| !member.spec.witness) {
            let found = || self.database.rows(&self.cluster, &member.spec.name).ok();
            until("each member has the rows", || found().filter(|found| found == rows));
        }
    }

    /// Waits until the status gives this evidence. No member may accept writes meanwhile.
    pub fn until_refused(&self, evidence: &str) {
        let warnings = self.cluster.until("the status says why writes are refused", |cluster| {
            let status = cluster.status()?;
            assert_eq!(status["writable"], false, "{status}");
            if status["phase"] != "fencing" && !matches!(self.database, Database::Mongodb) {
                // The failover that is about to begin would make an acceptance stale.
                return None;
            }
            let first = status["oddities"][0].to_string();
            (first.contains("SEMPRE-0115") && first.contains(evidence))
                .then(|| status["oddities"].to_string())
        });
        assert!(!warnings.contains("reinit"), "{warnings}");
    }

    pub fn accept(&self, name: &str) {
        self.cluster.ok(&["failover", "--to", name, "--allow-data-loss", "--yes"]);
    }

    pub fn add_repository(&self) {
        self.cluster.add_repository();
        fs::write(self.path("key"), self.cluster.ok(&["backup", "key"])).unwrap();
        self.cluster.ok(&["backup", "run"]);
    }

    pub fn until_archived(&self) {
        // The positions in the status are samples, so two in a row must agree.
        let mut last = None;
        until("the log is archived", || {
            std::thread::sleep(std::time::Duration::from_millis(500));
            let repository = self.cluster.status()?["repositories"][0].take();
            let end = repository["primary_position"].as_u64()?;
            (repository["archive"]["flushed"].as_u64()? >= end && last.replace(end) == Some(end))
                .then_some(())
        });
    }

    pub fn until_new_history_has_backup(&self) {
        self.cluster.until("the new history has a base backup", |cluster| {
            let events = cluster.events();
            let mut later =
                events.iter().rev().take_while(|event| event["rule"] != "accept-rollback");
            later.any(|event| event["text"].to_string().contains("to main completed")).then_some(())
        });
    }

    /// Stops `a`, and returns the rows of a cluster that is restored from its repository.
    pub fn restored_rows(mut self) -> Rows {
        self.until_archived();
        self.cluster.ok(&["backup", "verify"]);
        self.cluster.kill_members(&["a"]);
        let (repository, key) = (self.path("repository"), self.path("key"));
        let spec = Spec { name: "r".into(), ..self.cluster.members[0].spec.clone() };
        let mut copy = Cluster::configure(vec![spec]);
        copy.ok_at(
            "r",
            &["init", "--from-backup", "--dir", text(&repository), "--key-file", text(&key)],
        );
        copy.run("r");
        Self::of(self.database, copy).rows()
    }
}
