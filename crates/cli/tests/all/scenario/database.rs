//! The clusters and the clients of all engines behind one interface.

use crate::{
    common::{
        cluster::{Cluster, Spec, data},
        timers::patient_options,
        writer::Writer,
    },
    mariadb::rig::{self as mysql, EngineSetup},
    mongodb::{backups::last_entry, rig as mongodb},
};
use std::{collections::BTreeSet, path::Path};

/// The keys of rows or documents.
pub type Rows = BTreeSet<i64>;

pub enum Database {
    Postgresql,
    /// MariaDB or MySQL, with a topology.
    Mysql(EngineSetup, &'static str),
    Mongodb,
}

impl Database {
    pub fn cluster(&self, names: &[&str]) -> Cluster {
        self.cluster_of(names.iter().copied().map(data).collect())
    }

    /// A cluster whose only member is `a`.
    pub fn alone(&self) -> Cluster {
        self.cluster(&["a"])
    }

    /// Like `cluster`, with members that run this binary.
    pub fn cluster_running(&self, binary: &Path, names: &[&str]) -> Cluster {
        let spec = |name: &&str| Spec { binary: Some(binary.into()), ..data(name) };
        self.cluster_of(names.iter().map(spec).collect())
    }

    /// A healthy cluster of these members, with the account and the table of a writer.
    pub fn cluster_of(&self, mut specs: Vec<Spec>) -> Cluster {
        if let Self::Mysql(engine, _) = self {
            let servers = specs.iter_mut().filter(|spec| !spec.witness);
            servers.for_each(|spec| spec.more.clone_from(&engine.config));
        }
        let mut cluster = Cluster::configure(specs);
        self.form(&mut cluster);
        cluster
    }

    /// Like `cluster_of`, for members that the caller has configured.
    pub fn form(&self, cluster: &mut Cluster) {
        let names = cluster.names();
        match self {
            Self::Postgresql => cluster.form(&[]),
            Self::Mysql(engine, topology) => {
                let mut options = vec!["--engine", engine.name, "--topology", *topology];
                if engine.name == "mysql" {
                    // The schema takes about 100 MB in each server, and slows every start.
                    options.extend(["--set", "parameters.performance_schema=OFF"]);
                }
                found(cluster, &options);
                cluster.primary_is(&names[0]);
                mysql::administer(cluster, &names[0], mysql::APPLICATION);
            }
            Self::Mongodb => {
                mongodb::init(cluster);
                cluster.until_primary();
            }
        }
        names[1..].iter().for_each(|name| cluster.join(name));
        // A single member always has a warning.
        if names.len() > 1 {
            cluster.until_healthy();
        }
    }

    /// Waits until the repository has all that the primary has committed.
    pub fn until_archived(&self, cluster: &Cluster) {
        let primary = cluster.until_primary();
        cluster.until_flushed(match self {
            Self::Postgresql => cluster.wal_end(&primary),
            Self::Mysql(engine, _) => mysql::log_end(cluster, engine, &primary),
            Self::Mongodb => {
                mongodb::position(&last_entry(&mongodb::uri(cluster, &primary, 0), "{}"))
            }
        });
    }

    /// A client that has begun to write through a member's read-write port, near the row `first`.
    pub fn writer(&self, cluster: &Cluster, member: &str, first: u32) -> Writer {
        let first = i64::from(first);
        let writer = match self {
            Self::Postgresql => return Writer::start(&cluster.member(member).read_write(), first),
            Self::Mysql(..) => Writer::paced(cluster, member, first),
            Self::Mongodb => {
                mongodb::writer(mongodb::uri(cluster, member, mongodb::READ_WRITE), first)
            }
        };
        writer.goes_on();
        writer
    }

    /// Inserts a row on the primary, without TLS.
    pub fn insert(&self, cluster: &Cluster, key: u32) {
        let primary = cluster.until_primary();
        match self {
            Self::Postgresql => {
                cluster.sql(&primary, &format!("insert into w values ({key})"));
            }
            Self::Mysql(..) => {
                mysql::administer(cluster, &primary, &format!("INSERT INTO t.w VALUES ({key})"));
            }
            Self::Mongodb => unreachable!("no test inserts single documents"),
        }
    }

    /// The rows of a member's own server.
    pub fn rows(&self, cluster: &Cluster, member: &str) -> Result<Rows, String> {
        let lines = match self {
            Self::Postgresql => cluster.try_sql(member, "select id from w")?,
            Self::Mysql(..) => mysql::try_to_administer(cluster, member, "SELECT id FROM t.w")?,
            Self::Mongodb => {
                let keys =
                    mongodb::eval(&mongodb::uri(cluster, member, 0), "app.w.distinct('_id')")?;
                return Ok(serde_json::from_value(keys).unwrap());
            }
        };
        Ok(lines.lines().map(|line| line.parse().unwrap()).collect())
    }
}

/// Runs `init` on the first member with the patient timers, and starts its agent. Returns the advice
/// that `init` has printed.
pub fn found(cluster: &mut Cluster, options: &[&str]) -> String {
    let first = cluster.members[0].spec.name.clone();
    let init = [&["init"], &patient_options(&[])[..], options].concat();
    let (code, _, advice) = cluster.at(&first, &init);
    assert_eq!(code, 0, "{init:?}: {advice}");
    cluster.run(&first);
    advice
}
