//! A cluster and its repository age by two years under a fake clock, while the databases keep
//! running.
//!
//! The clock begins in the past and ends at the real time, so that the certificates are valid for
//! the test's own clients in the end. Only PostgreSQL runs reliably with libfaketime.

use super::{
    MEMBERS,
    database::{Database, Rows},
    restored_rows, start_archiving, until_replicated_and_archived,
};
use crate::{
    common::{cluster::Cluster, preload::Preload, until},
    mongodb::rig::standbys,
};
use jiff::{Timestamp, tz::TimeZone};
use sempre_net::Identity;
use serde_json::Value;
use std::{
    collections::{BTreeMap, BTreeSet},
    thread::sleep,
    time::{Duration, SystemTime},
};

/// After each step, a member's certificate is due for renewal, and has not expired.
const STEP_DAYS: u32 = 82;
const STEPS: u32 = 9;
const MONTHS_KEPT: usize = 3;
const YEARS_KEPT: usize = 3;
/// File times stay real, and each process reads the offset once per second.
const FAKETIME: &str = "NO_FAKE_STAT=1 FAKETIME_CACHE_DURATION=1";
const CLOCK_CACHE: Duration = Duration::from_secs(2);

struct Backup {
    id: String,
    year: i16,
    rows: Rows,
}

fn days_ago(step: u32) -> u32 {
    (STEPS - step) * STEP_DAYS
}

/// The ID and the year of each backup in the repository, oldest first.
fn listed(cluster: &Cluster) -> Vec<(String, i16)> {
    let list = cluster.json(&["backup", "list"]);
    let describe = |backup: &Value| {
        let ended = Timestamp::from_millisecond(backup["ended_unix_ms"].as_i64().unwrap()).unwrap();
        (backup["id"].as_str().unwrap().to_owned(), ended.to_zoned_datetime(TimeZone::UTC).year())
    };
    list["repositories"][0]["backups"].as_array().unwrap().iter().map(describe).collect()
}

/// The backups that the retention rules keep, if no two are from the same month.
fn retained(backups: &[Backup]) -> BTreeSet<&str> {
    let yearly: BTreeMap<_, _> = backups.iter().map(|backup| (backup.year, backup)).collect();
    let monthly = backups.iter().rev().take(MONTHS_KEPT);
    let kept = monthly.chain(yearly.into_values().rev().take(YEARS_KEPT));
    kept.map(|backup| backup.id.as_str()).collect()
}

/// An agent checks its certificate when it starts, and then hourly by a clock that is not faked.
fn renew_certificates(cluster: &mut Cluster, step: u32) {
    let now = SystemTime::now() - Duration::from_secs(u64::from(days_ago(step)) * 86_400);
    for member in MEMBERS {
        cluster.stop_agent(member);
        cluster.run(member);
        let tls = cluster.member(member).dir.join("tls");
        until(&format!("{member} has renewed its certificate in step {step}"), || {
            Identity::load(&tls).ok().filter(|identity| !identity.due_for_renewal(now)).map(drop)
        });
        until(&format!("the agent of {member} answers"), || cluster.status_at(member));
        cluster.until_healthy();
    }
}

fn run(database: &Database) {
    let clock = Preload::fake_clock(&format!("-{}d", days_ago(0)), FAKETIME);
    let mut cluster = database.cluster_running(&clock.binary(), &MEMBERS);
    let monthly = format!("backup_keep_monthly={MONTHS_KEPT}");
    cluster.ok(&["config", "set", &monthly, &format!("backup_keep_yearly={YEARS_KEPT}")]);
    start_archiving(&cluster);

    let (mut backups, mut rows) = (Vec::new(), Rows::new());
    for step in 0..=STEPS {
        if step > 0 {
            clock.set_clock(&format!("-{}d", days_ago(step)));
            sleep(CLOCK_CACHE);
            renew_certificates(&mut cluster, step);
        }
        database.insert(&cluster, step);
        rows.insert(step.into());
        for member in MEMBERS {
            until("the row is replicated", || {
                database.rows(&cluster, member).ok().filter(|found| *found == rows)
            });
        }
        cluster.ok(&["backup", "run"]);
        let (id, year) = listed(&cluster).pop().unwrap();
        backups.push(Backup { id, year, rows: rows.clone() });
    }
    let kept = listed(&cluster);
    assert_eq!(BTreeSet::from_iter(kept.iter().map(|(id, _)| id.as_str())), retained(&backups));
    cluster.ok(&["backup", "verify"]);

    // A server that has run for two years must present its current certificate to a member that
    // returns, and after a switchover.
    let others = standbys(&cluster);
    cluster.kill_members(&[others[0].as_str()]);
    cluster.run(&others[0]);
    database.insert(&cluster, STEPS + 1);
    rows.insert((STEPS + 1).into());
    until_replicated_and_archived(database, &cluster, &rows);
    cluster.switchover(&["--to", &others[1]]);
    cluster.until_healthy();
    assert_eq!(cluster.until_primary(), others[1]);
    let acknowledged = Rows::from_iter(database.writer(&cluster, &others[0], 1_000).stop());
    let at_end = database.rows(&cluster, &others[1]).unwrap();
    assert!(at_end.is_superset(&rows) && at_end.is_superset(&acknowledged));
    until_replicated_and_archived(database, &cluster, &at_end);
    cluster.kill_members(&MEMBERS);

    assert_eq!(restored_rows(database, &cluster, &[]), at_end);
    let oldest = backups.iter().find(|backup| backup.id == kept[0].0).unwrap();
    let target = ["--backup", &oldest.id, "--to-backup"];
    assert_eq!(restored_rows(database, &cluster, &target), oldest.rows);
}

#[test]
fn postgresql_standbys_renew_and_restore_after_two_years() {
    run(&Database::Postgresql);
}
