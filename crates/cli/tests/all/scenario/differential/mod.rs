//! Seeded differential tests: a random workload runs, with a backup in its middle. Random points are
//! restored whole, as one database and as one table, and compared with dumps of the live server.
//!
//! `SEMPRE_DIFFERENTIAL_SEEDS=FIRST..END` selects other seeds.

mod client;
pub mod workload;

use super::{Database, quiet_time, restored_cluster, start_archiving};
use crate::mariadb::rig::{MARIADB, mysql};
use client::{Client, DATABASE};
use rand::{prelude::*, rngs::StdRng};
use std::ops::Range;

/// The number of points that are restored for each seed.
const POINTS: usize = 2;

/// Compares the lines of two dumps, in any order.
fn assert_same(what: &str, live: &str, restored: &str) {
    let mut surplus = std::collections::BTreeMap::<_, i32>::new();
    for (dump, sign) in [(live, -1), (restored, 1)] {
        dump.lines().for_each(|line| *surplus.entry(line).or_default() += sign);
    }
    let lines = surplus.iter().filter(|(_, count)| **count != 0).take(30);
    let lines = Vec::from_iter(lines.map(|(line, count)| format!("{count:+} {line:.300}")));
    assert!(lines.is_empty(), "{what} differs from the live data:\n{}", lines.join("\n"));
}

fn run_seed(database: &Database, seed: u64) {
    eprintln!("seed {seed}");
    let (mut random, cluster) = (StdRng::seed_from_u64(seed), database.alone());
    let live = Client::of(database, &cluster);
    let steps = workload::generate(live.engine(), &mut random);
    let backup_at = random.random_range(steps.len() / 5..steps.len() / 2);
    let mut ends = [(); POINTS].map(|()| random.random_range(backup_at..steps.len()));
    ends.sort_unstable();

    start_archiving(&cluster);
    live.create_database();
    live.run(&steps[..backup_at]);
    cluster.ok(&["backup", "run"]);
    let (mut done, mut points) = (backup_at, Vec::new());
    for end in ends {
        live.run(&steps[done..end]);
        done = end;
        let time = quiet_time();
        let table = live.tables().choose(&mut random).unwrap().clone();
        points.push((time, live.dump(DATABASE), live.rows(&table), table));
    }
    live.run(&steps[done..]);

    // The drill compares the end, and waits until it is archived.
    let comparison = cluster.json(&["drill", "restore"])["comparison"].take();
    assert!(comparison["equal_tables"].as_u64() > Some(10), "{comparison}");
    assert!(!comparison.to_string().contains("could not be read"), "{comparison}");
    for (number, (time, dump, rows, table)) in points.iter().enumerate() {
        assert!(dump.lines().count() > 50, "{dump}");
        let copy = restored_cluster(&cluster, &["--to-time", time]);
        assert_same("the cluster", dump, &Client::of(database, &copy).dump(DATABASE));
        drop(copy);

        let name = format!("again{number}");
        let into = ["restore", "--yes", "--to-time", time, "--database", DATABASE, "--into", &name];
        cluster.ok(&into);
        let restored = live.dump(&name).replace(&name, DATABASE);
        assert_same("the database", &live.as_copied(dump), &live.as_copied(&restored));
        cluster.ok(&[&into[..], &["--table", table]].concat());
        assert_same(table, rows, &live.rows(&name));
    }
}

fn run(database: &Database, seeds: Range<u64>) {
    let chosen = std::env::var("SEMPRE_DIFFERENTIAL_SEEDS").ok().map(|range| {
        let (first, end) = range.split_once("..").unwrap();
        first.parse().unwrap()..end.parse().unwrap()
    });
    chosen.unwrap_or(seeds).for_each(|seed| run_seed(database, seed));
}

/// A seed takes a minute or two, so each is a test of its own.
macro_rules! seeds {
    ($database:expr, $($name:ident = $seed:literal),*) => {$(
        #[test]
        fn $name() {
            run(&$database, $seed..$seed + 1);
        }
    )*};
}

seeds!(Database::Postgresql, postgresql_1 = 1, postgresql_2 = 2, postgresql_3 = 3);
seeds!(
    Database::Mysql(MARIADB, "standbys"),
    mariadb_0 = 0,
    mariadb_1 = 1,
    mariadb_2 = 2,
    mariadb_3 = 3
);

#[test]
#[ignore = "needs MySQL"]
fn mysql_0() {
    run(&Database::Mysql(mysql(), "standbys"), 0..1);
}

#[test]
#[ignore = "needs MySQL"]
fn mysql_1() {
    run(&Database::Mysql(mysql(), "standbys"), 1..2);
}

#[test]
#[ignore = "needs MySQL"]
fn mysql_2() {
    run(&Database::Mysql(mysql(), "standbys"), 2..3);
}

#[test]
#[ignore = "needs MongoDB"]
fn mongodb_0() {
    run(&Database::Mongodb, 0..1);
}

#[test]
#[ignore = "needs MongoDB"]
fn mongodb_1() {
    run(&Database::Mongodb, 1..2);
}

#[test]
#[ignore = "needs MongoDB"]
fn mongodb_2() {
    run(&Database::Mongodb, 2..3);
}
