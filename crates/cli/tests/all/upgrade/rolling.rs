//! The rolling upgrade from 0.4.0 under writes, for every engine and topology.

use crate::{
    common::{
        cluster::{Cluster, data},
        writer::Writer,
    },
    mariadb::rig::{MARIADB, mysql},
    mongodb, ndb,
    scenario::{
        database::{Database, Rows},
        restore_into, restored_rows, until_replicated_and_archived,
    },
    upgrade::released::{
        PROGRAM_0_4_0, replace_binary, upgrade, wait_for_level, wait_for_sync_set,
    },
};

/// Writes through the router of the first member that answers.
pub fn start_writer(cluster: &Cluster) -> Writer {
    let routers: Vec<_> =
        cluster.members.iter().map(|m| format!("{}:{}", m.address, m.port + 1)).collect();
    Writer::start(&format!("postgresql://postgres@{}/postgres", routers.join(",")), 0)
}

/// A cluster of three members of 0.4.0, and the rows that it has acknowledged.
struct Upgrade {
    database: Database,
    cluster: Cluster,
    acknowledged: Rows,
    next_key: u32,
}

impl Upgrade {
    fn new(database: Database) -> Self {
        let cluster = database.cluster_running(&PROGRAM_0_4_0.binary(), &["a", "b", "c"]);
        Self::of(database, cluster)
    }

    fn of(database: Database, cluster: Cluster) -> Self {
        wait_for_level(&cluster, 4);
        Self { database, cluster, acknowledged: Rows::new(), next_key: 0 }
    }

    /// Runs a step while a client writes. An agent that stops closes its router's connections, so
    /// the step must leave the agent of `router` running.
    fn under_writes<T>(&mut self, router: &str, step: impl FnOnce(&mut Cluster) -> T) -> T {
        self.next_key += 1_000_000;
        let writer = self.database.writer(&self.cluster, router, self.next_key);
        let result = step(&mut self.cluster);
        writer.goes_on();
        self.acknowledged.extend(writer.stop());
        result
    }

    /// Takes a backup with 0.4.0, and returns the rows that were acknowledged before it.
    fn back_up(&mut self) -> Rows {
        self.under_writes("a", |cluster| cluster.add_repository());
        self.cluster.save_key();
        let before = self.acknowledged.clone();
        self.under_writes("a", |cluster| cluster.ok(&["backup", "run"]));
        before
    }

    /// Kills everything on the primary, and starts it again after the failover. Returns the new primary.
    fn fail_over(&mut self, primary: &str, router: &str) -> String {
        let status = self.cluster.until_healthy();
        match self.database {
            Database::Postgresql | Database::Mysql(_, "standbys") => {
                wait_for_sync_set(&self.cluster, 2)
            }
            Database::Mongodb => mongodb::rig::until_electable(&self.cluster),
            Database::Mysql(..) => {}
        }
        assert_eq!(status["primary"], primary);
        let successor = self.under_writes(router, |cluster| {
            cluster.kill_members(&[primary]);
            cluster.until_successor(primary)
        });
        self.under_writes(router, |cluster| {
            cluster.run(primary);
            cluster.until_healthy()
        });
        successor
    }

    /// Upgrades all members. An old member takes over from a new one, and then a new one from an
    /// old one. Returns the rows of the primary.
    fn run(&mut self) -> Rows {
        let names = self.cluster.names();
        let first = self.cluster.until_primary();
        let router = names.iter().find(|name| **name != first).unwrap();
        self.under_writes(router, |cluster| {
            upgrade(cluster, &first);
            // In a group or an NDB Cluster, the stop of the agent has moved the primary.
            if cluster.until_primary() != first {
                cluster.switchover(&["--to", &first]);
                cluster.primary_is(&first);
            }
        });
        let last = self.fail_over(&first, router);

        let second = names.iter().find(|name| ![&first, &last].contains(name)).unwrap();
        self.under_writes(&first, |cluster| upgrade(cluster, second));
        let primary = self.fail_over(&last, &first);
        self.under_writes(&first, |cluster| upgrade(cluster, &last));

        let rows = self.database.rows(&self.cluster, &primary).unwrap();
        assert_eq!(&self.acknowledged - &rows, Rows::new(), "acknowledged rows are lost");
        rows
    }
}

/// The restore reads a base backup of 0.4.0, and a log that both releases have archived.
fn upgrade_and_restore(database: Database) {
    let mut upgrade = Upgrade::new(database);
    upgrade.back_up();
    let rows = upgrade.run();
    let Upgrade { database, mut cluster, .. } = upgrade;
    until_replicated_and_archived(&database, &cluster, &rows);
    cluster.kill_site();
    assert_eq!(restored_rows(&database, &cluster, &[]), rows);
}

#[test]
#[ignore = "needs release 0.4.0"]
fn postgresql_standbys_fail_over_between_versions_and_restore() {
    upgrade_and_restore(Database::Postgresql);
}

#[test]
#[ignore = "needs release 0.4.0"]
fn mariadb_standbys_fail_over_between_versions_and_restore() {
    upgrade_and_restore(Database::Mysql(MARIADB, "standbys"));
}

#[test]
#[ignore = "needs release 0.4.0"]
fn mariadb_group_fails_over_between_versions_and_restores() {
    upgrade_and_restore(Database::Mysql(MARIADB, "group"));
}

#[test]
#[ignore = "needs release 0.4.0 and MySQL"]
fn mysql_standbys_fail_over_between_versions_and_restore() {
    upgrade_and_restore(Database::Mysql(mysql(), "standbys"));
}

#[test]
#[ignore = "needs release 0.4.0 and MySQL"]
fn mysql_group_fails_over_between_versions_and_restores() {
    upgrade_and_restore(Database::Mysql(mysql(), "group"));
}

#[test]
#[ignore = "needs release 0.4.0 and MongoDB"]
fn mongodb_replica_set_fails_over_between_versions_and_restores() {
    upgrade_and_restore(Database::Mongodb);
}

/// NDB Cluster archives no log, so the restore ends within the backup.
#[test]
#[ignore = "needs release 0.4.0, MySQL and NDB Cluster"]
fn ndb_cluster_fails_over_between_versions_and_restores() {
    let members = PROGRAM_0_4_0.members(["a", "b", "w"].map(ndb::rig::member));
    let cluster = ndb::rig::start_configured(Cluster::configure(members));
    let mut upgrade = Upgrade::of(Database::Mysql(mysql(), "ndb"), cluster);
    let backed_up = upgrade.back_up();
    let rows = upgrade.run();
    let Upgrade { database, mut cluster, .. } = upgrade;
    cluster.kill_site();

    let mut copy = ndb::rig::configure();
    let [repository, key] = ["repository", "key"].map(|name| cluster.folder.path().join(name));
    restore_into(&mut copy, (&repository, &key), &[]);
    copy.names()[1..].iter().for_each(|name| copy.join(name));
    copy.until_healthy();
    let restored = database.rows(&copy, "a").unwrap();
    assert!(backed_up.is_subset(&restored) && restored.is_subset(&rows));
}

#[test]
#[ignore = "needs release 0.4.0"]
fn primary_keeps_its_lease_through_an_upgrade_and_a_downgrade_and_0_4_0_joins() {
    let mut cluster = Cluster::start(vec![PROGRAM_0_4_0.member(data("m1")), data("m2")], &[]);
    wait_for_level(&cluster, 4);
    let (writer, generation) = (start_writer(&cluster), cluster.last_change()["generation"].take());

    upgrade(&mut cluster, "m1");
    cluster.place(PROGRAM_0_4_0.member(data("m3")));
    cluster.join("m3");
    wait_for_sync_set(&cluster, 2);
    cluster.ok_at("m1", &["config", "set", "lease_ttl_ms=9s"]);
    cluster.until("the old member has the policy", |cluster| {
        let status = cluster.status_at("m3")?;
        (status["answered_by"] == "m3" && status["lease"]["ttl_ms"] == 9_000).then_some(())
    });

    replace_binary(&mut cluster, "m1", Some(PROGRAM_0_4_0), Cluster::until_healthy);
    writer.goes_on();
    assert_eq!(cluster.last_change()["generation"], generation);
    cluster.has_rows(&writer.stop());
}
