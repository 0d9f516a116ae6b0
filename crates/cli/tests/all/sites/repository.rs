//! A repository that both sites use.

use crate::{
    common::cluster::{Cluster, data, query},
    sites::until_equal,
};
use std::{fs, os::unix::fs::PermissionsExt};

#[test]
fn standby_site_catches_up_from_the_repository_and_fences_the_old_site_out_of_it() {
    let mut east =
        Cluster::start(vec![data("a1")], &["durability=async", "slot_max_wal_bytes=16MB"]);
    let mut west = east.standby_site(vec![data("b1")], &[]);
    let folder = east.folder.path().join("repository");
    fs::create_dir(&folder).unwrap();
    fs::set_permissions(&folder, fs::Permissions::from_mode(0o777)).unwrap();
    let (dir, key) = (folder.to_str().unwrap(), east.folder.path().join("key"));
    east.ok(&["backup", "init", "main", "--dir", dir]);
    east.ok(&["backup", "run"]);
    fs::write(&key, east.ok(&["backup", "key"])).unwrap();
    west.ok(&["backup", "attach", "main", "--dir", dir, "--key-file", key.to_str().unwrap()]);
    west.refused(&["backup", "run"], "backed up there");

    // The primary removes the WAL that the standby site needs.
    west.kill_site();
    let primary = east.member("a1").direct();
    let sql = |statement: &str| query(&primary, statement).unwrap();
    east.ok(&["config", "set", "postgresql.wal_keep_size=0"]);
    for row in 0..8 {
        sql(&format!("insert into w values ({row}); select pg_switch_wal()"));
        east.until("the WAL is archived", |east| {
            (east.status()?["repositories"][0]["lag_bytes"].as_u64()? < 4096).then_some(())
        });
        sql("checkpoint");
    }
    west.run_site();
    until_equal(&east, &west);
    west.until_following();
    let events = serde_json::to_string(&west.events()).unwrap();
    assert!(events.contains("b1 takes it from the repository main"), "{events}");

    // The old site is down during the failover, and cannot learn of it afterwards.
    east.kill_site();
    west.site(&["failover", "--yes"]);
    query(&west.member("b1").direct(), "insert into w values (100)").unwrap();
    west.ok(&["backup", "run"]);
    west.kill_site();
    east.run_site();
    east.primary_is("a1");
    let (code, _, error) = east.at("a1", &["backup", "run"]);
    assert!(code != 0 && error.contains("used by the other site since site epoch 2"), "{error}");
}
