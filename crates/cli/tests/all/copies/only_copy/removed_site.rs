//! A removed site stays fenced.

use super::{PATIENT, sql};
use crate::{
    common::cluster::{Cluster, data, query},
    mongodb::rig::until_event,
};
use sempre_model::Condition;
use std::{fs, os::unix::fs::PermissionsExt};

fn pair() -> (Cluster, Cluster) {
    let policy = [&PATIENT[..], &["durability=async"]].concat();
    let east = Cluster::start(vec![data("a1")], &policy);
    let west = east.standby_site(vec![data("b1")], &policy);
    (east, west)
}

#[test]
fn removed_standby_site_cannot_take_over() {
    let (mut east, mut west) = pair();
    let folder = east.folder.path().join("repository");
    fs::create_dir(&folder).unwrap();
    fs::set_permissions(&folder, fs::Permissions::from_mode(0o777)).unwrap();
    let (dir, key) = (folder.to_str().unwrap(), east.folder.path().join("key"));
    east.ok(&["backup", "init", "main", "--dir", dir]);
    fs::write(&key, east.ok(&["backup", "key"])).unwrap();
    west.ok(&["backup", "attach", "main", "--dir", dir, "--key-file", key.to_str().unwrap()]);
    west.kill_site();
    east.ok(&["site", "remove", "--yes"]);

    east.kill_site();
    west.run_site();
    west.until("b1 runs", |c| (c.status()?["members"][0]["role"] == "standby").then_some(()));
    west.refused(&["site", "failover", "--yes"], "the repository main shows");

    east.run_site();
    west.until_condition(Condition::SiteRemoved, "this site was removed");
    west.refused(&["site", "failover", "--yes"], "this site was removed");
    west.until("b1 stops", |c| c.postmaster("b1").is_none().then_some(()));
    east.primary_is("a1");
    east.ok(&["backup", "run"]);
}

#[test]
fn removed_primary_site_accepts_no_write_even_after_a_rotation() {
    let (mut east, mut west) = pair();
    east.kill_site();
    west.site(&["failover", "--yes"]);
    west.ok(&["site", "remove", "--yes"]);
    west.ok(&["rotate", "--yes"]);
    east.run_site();
    east.until("the old site yields", |east| {
        assert!(query(&east.member("a1").direct(), "insert into w values (1)").is_err());
        (east.status()?["phase"] == "following").then_some(())
    });
    until_event(&east, "has removed this site");
    sql(&west, "b1", "insert into w values (2)");

    west.kill_site();
    east.kill_site();
    east.run_site();
    east.until_condition(Condition::SiteRemoved, "this site was removed");
    east.refused(&["site", "failover", "--yes"], "this site was removed");
}
