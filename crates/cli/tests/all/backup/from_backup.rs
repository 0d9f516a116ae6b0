//! Seeding and reinitializing standbys from a repository, without cloning another member.

use super::archive::worker;
use crate::common::{
    Background,
    cluster::{Cluster, data, query, signal, witness},
    held::{Held, files},
};
use nix::sys::signal::Signal;
use std::fs;

/// The number of clones that this member's server has served.
fn copies(cluster: &Cluster, name: &str) -> usize {
    let log = cluster.member(name).dir.join("log/postgresql.log");
    fs::read_to_string(log).unwrap().matches("BASE_BACKUP").count()
}

/// The events that report how a member obtained its data.
fn told(cluster: &Cluster, name: &str) -> Vec<String> {
    let (got, not) = (format!("{name} was seeded"), format!("{name} could not be seeded"));
    let events = cluster.events();
    let texts = events.iter().filter_map(|event| event["text"].as_str());
    texts.filter(|t| t.starts_with(&got) || t.starts_with(&not)).map(String::from).collect()
}

/// Seeding is killed while it fetches files and while it replays WAL, and so is the agent.
/// The member is still seeded from the repository, without a clone.
#[test]
fn interrupted_seeding_from_repository_is_retried() {
    let mut cluster = Cluster::formed(vec![data("m1"), witness("w1")], &[]);
    cluster.join("w1");
    cluster.ok(&["config", "set", "postgresql.log_replication_commands=on"]);
    let folder = cluster.shared_dir("repository");
    cluster.ok(&["backup", "init", "main", "--folder", folder.to_str().unwrap()]);
    cluster.ok(&["backup", "run"]);
    let direct = cluster.member("m1").direct();
    for rows in ["1, 5000", "5001, 10000"] {
        let more = format!("insert into w select generate_series({rows}); select pg_switch_wal()");
        query(&direct, &more).unwrap();
    }
    cluster.until_wal_archived();
    let before = copies(&cluster, "m1");

    // Block a pack, so that the restore waits in the middle of the files.
    let held = Held::new(files(&folder.join("packs")).pop().unwrap());
    cluster.place(data("m2"));
    let token = cluster.ok(&["token"]);
    cluster.ok_at("m2", &["join", token.trim(), "--from-backup"]);
    cluster.run("m2");
    let data_dir = cluster.data_dir("m2");
    let copying = cluster.until("files come", |cluster| {
        worker(cluster, "m2").filter(|_| data_dir.join("base").exists())
    });
    drop(held);
    signal(copying, Signal::SIGKILL);
    cluster.until("m2 was filled", |cluster| (told(cluster, "m2").len() == 1).then_some(()));
    cluster.until_healthy();

    // Block a WAL segment, so that the server waits for it.
    let streaming = cluster.postmaster("m2");
    let segments = files(&folder.join("wal"));
    let mut held = Some(Held::new(segments[segments.len() - 1].clone()));
    let reinit =
        cluster.member("m1").command().args(["reinit", "m2", "--from-backup", "--yes"]).spawn();
    let _reinit = Background(reinit.unwrap());
    let replaying = |cluster: &Cluster, not: Option<i32>| {
        let server = cluster.postmaster("m2").filter(|found| Some(*found) != not)?;
        Some((worker(cluster, "m2")?, server))
    };
    let (filling, server) = cluster.until("WAL is replayed", |c| replaying(c, streaming));
    signal(filling, Signal::SIGKILL);
    let (_, server) = cluster.until("WAL is replayed again", |c| replaying(c, Some(server)));
    cluster.kill_agent("m2");
    let kept = sempre_fs_util::old_data::locations(&data_dir);
    assert!(kept[0].join("postmaster.opts").exists(), "{kept:?}");
    held.take();
    cluster.run("m2");
    cluster.until("m2 was filled again", |cluster| (told(cluster, "m2").len() == 2).then_some(()));
    cluster.until_healthy();
    cluster.until_old_data_are_removed("m2");
    assert_ne!(cluster.postmaster("m2"), Some(server));
    assert!(told(&cluster, "m2").iter().all(|text| text.contains("from main: backup")));
    assert_eq!(copies(&cluster, "m1"), before, "nobody copied for it");
    let m2 = cluster.member("m2").direct();
    let count = |dsn: &str| query(dsn, "select count(*), sum(id) from w").unwrap();
    cluster.until("all rows are there", |_| (count(&m2) == count(&direct)).then_some(()));
}

#[test]
fn seeded_standby_is_promoted_and_a_reinit_falls_back_to_a_clone() {
    let mut cluster = Cluster::start(vec![data("m1"), data("m2")], &[]);
    cluster.ok(&["config", "set", "postgresql.log_replication_commands=on"]);
    let folder = cluster.shared_dir("repository");

    // Without a repository the join is refused, and the token remains valid.
    cluster.place(data("m3"));
    let token = cluster.ok(&["token"]);
    cluster.fails("m3", &["join", token.trim(), "--from-backup"], "no repository");
    cluster.ok(&["backup", "init", "main", "--folder", folder.to_str().unwrap()]);
    cluster.ok(&["backup", "run"]);
    let direct = cluster.member("m1").direct();
    let more = "insert into w select generate_series(1, 20000); select pg_switch_wal(); \
            insert into w select generate_series(20001, 40000)";
    query(&direct, more).unwrap();
    let before = (copies(&cluster, "m1"), copies(&cluster, "m2"));
    cluster.ok_at("m3", &["join", token.trim(), "--from-backup"]);
    cluster.run("m3");
    cluster.until("m3 is relied on", |cluster| {
        let status = cluster.status()?;
        let sync = status["sync"]["record"]["members"].as_array()?;
        sync.iter().any(|m| m == "m3").then_some(())
    });
    cluster.until_healthy();
    assert_eq!((copies(&cluster, "m1"), copies(&cluster, "m2")), before, "nobody copied for it");
    let events = told(&cluster, "m3");
    assert!(events.len() == 1 && events[0].contains("from main: backup"), "{events:?}");
    let m3 = cluster.member("m3").direct();
    let count = |dsn: &str| query(dsn, "select count(*), sum(id) from w").unwrap();
    cluster.until("all rows are there", |_| (count(&m3) == count(&direct)).then_some(()));

    // After promotion it has all data, and its indexes are valid.
    cluster.switchover(&["--to", "m3"]);
    cluster.primary_is("m3");
    query(&m3, "create extension if not exists amcheck").unwrap();
    let check = "select count(bt_index_check(c.oid, true)) from pg_class c \
             where c.relkind = 'i' and c.relam = 403 and c.relpersistence = 'p'";
    assert!(query(&m3, check).unwrap().parse::<u32>().unwrap() > 100);
    cluster.until_healthy();

    // Reinitialize a member over its existing data. Without a usable backup, it reports that and
    // clones.
    let before = copies(&cluster, "m1") + copies(&cluster, "m3");
    cluster.ok(&["reinit", "m2", "--from-backup", "main", "--yes"]);
    cluster.until("m2 was filled", |cluster| (told(cluster, "m2").len() == 1).then_some(()));
    cluster.until_healthy();
    assert_eq!(copies(&cluster, "m1") + copies(&cluster, "m3"), before, "nobody copied for it");
    let listed = cluster.json(&["backup", "list"]);
    for backup in listed["repositories"][0]["backups"].as_array().unwrap() {
        cluster.ok(&["backup", "forget", backup["id"].as_str().unwrap(), "--yes"]);
    }
    cluster.ok(&["reinit", "m2", "--from-backup", "--yes"]);
    cluster.until("m2 was copied", |cluster| (told(cluster, "m2").len() == 2).then_some(()));
    cluster.until_healthy();
    let events = told(&cluster, "m2");
    assert!(events[1].contains("none of the 0 backups") && events[1].contains("copied from"));
    assert!(copies(&cluster, "m1") + copies(&cluster, "m3") > before, "{events:?}");
    cluster.fails(
        "m1",
        &["reinit", "m2", "--from-backup", "other", "--yes"],
        "no repository `other`",
    );
}

mod smoke {
    use super::*;

    #[test]
    fn standby_is_seeded_from_repository() {
        let mut cluster = Cluster::formed(
            vec![data("m1"), data("m2")],
            &["postgresql.log_replication_commands=on"],
        );
        cluster.add_repository();
        cluster.ok(&["backup", "run"]);
        cluster.sql("m1", "insert into w values (1)");
        let before = copies(&cluster, "m1");
        cluster.ok_at("m2", &["join", cluster.ok(&["token"]).trim(), "--from-backup"]);
        cluster.run("m2");
        let event = cluster.until("m2 has its data", |cluster| told(cluster, "m2").pop());
        assert!(event.contains("from main: backup"), "{event}");
        cluster.until_sql("m2", "select id from w", "1");
        cluster.until_healthy();
        assert_eq!(copies(&cluster, "m1"), before, "m1 served no clone");
    }
}
