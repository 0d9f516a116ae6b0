//! Test fixture: a cluster, and the plain server that it must equal.

use super::server::{CREATE_ADMIN, Facts, Server};
use crate::{
    common::{
        cluster::{Cluster, Member},
        text, until,
    },
    mariadb::{
        old::Old,
        rig::{EngineSetup, administer, cluster_of, routed},
    },
    ndb, scenario,
};
use std::fs;

#[derive(Clone, Copy)]
pub enum Topology {
    Standbys,
    Group,
    /// With these members, of which the last is the witness.
    Ndb(&'static [&'static str]),
}

/// One aspect in which servers are compared.
pub type Aspect = fn(&Server) -> Result<Facts, String>;

pub struct Pair {
    pub engine: EngineSetup,
    topology: Topology,
    pub plain: Server,
    // It stops before the cluster removes its directory.
    _process: Old,
    pub cluster: Cluster,
}

impl Pair {
    pub fn start(engine: EngineSetup, topology: Topology) -> Self {
        let cluster = match topology {
            Topology::Standbys => cluster_of(&engine, "standbys", &["a", "b", "c"]),
            Topology::Group => cluster_of(&engine, "group", &["a", "b", "c"]),
            Topology::Ndb(names) => {
                let members = names.iter().copied().map(ndb::rig::member).collect();
                ndb::rig::start_configured(Cluster::configure(members))
            }
        };
        administer(&cluster, &cluster.until_primary(), CREATE_ADMIN);

        let home = cluster.folder.path().join("plain");
        let mut process = Old::make(&home, &engine);
        let (file, port) = (home.join("my.cnf"), sempre_test_support::free_port());
        let options = format!(
            "[mysqld]\nport = {port}\nbind-address = 127.0.0.1\nskip-name-resolve\n\
             character-set-server = utf8mb4\nsecure-file-priv = {0}\ntmpdir = {0}\n",
            home.display()
        );
        fs::write(&file, options).unwrap();
        process.start(&file);
        process.run(CREATE_ADMIN).unwrap();
        let plain = Server::at(&engine, ("127.0.0.1".into(), port));
        Self { engine, topology, plain, _process: process, cluster }
    }

    pub fn is_ndb(&self) -> bool {
        matches!(self.topology, Topology::Ndb(_))
    }

    /// The read-write port of a running member.
    pub fn routed(&self) -> Server {
        let member = data_members(&self.cluster).next().unwrap();
        Server::at(&self.engine, routed(&self.cluster, &member.spec.name))
    }

    /// The running data members other than the primary.
    pub fn others(&self) -> Vec<String> {
        let primary = self.cluster.until_primary();
        let names = data_members(&self.cluster).map(|member| member.spec.name.clone());
        names.filter(|name| *name != primary).collect()
    }

    /// Runs statements on both sides. Both must give the same rows, or both must refuse them.
    /// Returns whether they succeeded.
    pub fn apply(&self, statements: &str) -> bool {
        let (expected, got) = (self.plain.run(statements), self.routed().run(statements));
        println!("{} {statements}", if expected.is_ok() { "ok     " } else { "refused" });
        let codes = [&expected, &got].map(|it| it.as_deref().map_err(|error| error_code(error)));
        assert_eq!(codes[0], codes[1], "{statements}\nplain: {expected:?}\nrouted: {got:?}");
        expected.is_ok()
    }

    /// Switches over. Clients must find everything on the new primary without waiting.
    pub fn switch_over(&self, to: &str) {
        println!("---- switchover to {to}");
        self.cluster.switchover(&["--to", to]);
        self.cluster.primary_is(to);
        let aspects: [Aspect; 2] = [Server::catalog, Server::logins];
        for aspect in aspects {
            let found = difference(&aspect(&self.plain).unwrap(), aspect(&self.routed()));
            assert!(found.is_empty(), "after the switchover, {to} differs:\n{found}");
        }
    }

    /// Waits until each running SQL node of this cluster equals the plain server.
    pub fn until_equal(&self, cluster: &Cluster, aspect: Aspect) {
        let expected = aspect(&self.plain).unwrap();
        for member in data_members(cluster) {
            self.until_member_has(member, aspect, &expected);
        }
    }

    /// Waits until the primary of this cluster would run the same events as the plain server.
    pub fn until_same_events_run(&self, cluster: &Cluster) {
        let expected = self.plain.enabled_events().unwrap();
        let primary = cluster.member(&cluster.until_primary());
        self.until_member_has(primary, Server::enabled_events, &expected);
    }

    fn until_member_has(&self, member: &Member, aspect: Aspect, expected: &Facts) {
        let server = Server::at(&self.engine, (member.address.clone(), member.port));
        let (name, mut last) = (&member.spec.name, String::new());
        until(&format!("{name} equals the plain server"), || {
            let found = difference(expected, aspect(&server));
            if !found.is_empty() && found != last {
                println!("{name} still differs:\n{found}");
            }
            last = found;
            last.is_empty().then_some(())
        });
    }

    /// Takes a backup, kills the cluster, and creates another one from the backup.
    pub fn restore(&mut self) -> Cluster {
        let (repository, key) = (self.cluster.add_repository(), self.cluster.save_key());
        self.cluster.ok(&["backup", "run"]);
        self.cluster.kill_site();
        if !self.is_ndb() {
            return scenario::restored_cluster(&self.cluster, &[]);
        }
        let mut copy = ndb::rig::configure();
        let (repository, key) = (text(&repository), text(&key));
        copy.ok_at("a", &["init", "--from-backup", "--dir", repository, "--key-file", key]);
        ndb::rig::form(&mut copy);
        copy
    }
}

/// The running members that have a database.
fn data_members(cluster: &Cluster) -> impl Iterator<Item = &Member> {
    cluster.members.iter().filter(|member| !member.spec.witness && member.agent_pid().is_some())
}

/// The number in a client's error message.
fn error_code(message: &str) -> Option<&str> {
    message.split_once("ERROR ")?.1.split(' ').next()
}

/// The rows that are missing or extra, or the error. It is empty if there is no difference.
fn difference(expected: &Facts, got: Result<Facts, String>) -> String {
    match got {
        Ok(got) => {
            let missing = expected.difference(&got).map(|row| format!("  missing: {row}\n"));
            missing.chain(got.difference(expected).map(|row| format!("  extra: {row}\n"))).collect()
        }
        Err(error) => format!("  error: {error}"),
    }
}
