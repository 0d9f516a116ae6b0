//! A repository that both sites use.

use crate::{
    common::{
        cluster::{Cluster, data, query},
        text,
    },
    sites::until_equal,
};
use sempre_model::{Lsn, backup::ArchiveView};

/// Makes the first backup, and returns the command with which the other site attaches the repository.
fn create_repository(east: &Cluster) -> [String; 7] {
    let dir = east.add_repository();
    east.ok(&["backup", "run"]);
    let key = east.save_key();
    ["backup", "attach", "main", "--dir", text(&dir), "--key-file", text(&key)].map(str::to_owned)
}

#[test]
fn site_failover_keeps_the_commits_that_only_the_repository_has() {
    keeps_archived_commits(Cluster::start(vec![data("a1")], &["durability=async"]));
}

#[test]
fn site_failover_keeps_the_archived_commits_of_later_timelines() {
    keeps_archived_commits(Cluster::start(vec![data("a1"), data("a2")], &[]));
}

fn keeps_archived_commits(mut east: Cluster) {
    let mut west = east.standby_site(vec![data("b1"), data("b2")], &[]);
    west.ok(&create_repository(&east).each_ref().map(String::as_str));
    west.kill_site();
    // The rows are in the standby's last segment, in a complete one, and in an incomplete one.
    let sql = |statement: &str| query(&east.member("a1").read_write(), statement).unwrap();
    for statement in ["select pg_switch_wal()", "select pg_switch_wal()", "select 1"] {
        if east.members.len() > 1 {
            east.until_field("/sync/record/k", 1);
            east.ok(&["switchover", "--yes"]);
        }
        sql("insert into w select count(*) from w");
        sql(statement);
    }
    let end: Lsn = sql("select pg_current_wal_flush_lsn()").parse().unwrap();
    east.until("the WAL is archived", |east| {
        let archive = east.status()?["repositories"][0]["archive"].take();
        (serde_json::from_value::<ArchiveView>(archive).ok()?.flushed >= end).then_some(())
    });
    east.kill_site();
    west.run_site();
    west.until("the databases run", |west| {
        let members = west.status()?["members"].take();
        members
            .as_array()?
            .iter()
            .all(|m| m["state"].as_str().unwrap().ends_with("streaming"))
            .then_some(())
    });
    west.site(&["failover", "--yes"]);
    let routed = west.member("b1").read_write();
    assert_eq!(query(&routed, "insert into w values (9); select count(*) from w").unwrap(), "4");
}

#[test]
fn both_sites_warn_while_the_primary_site_has_no_repository() {
    let east = Cluster::start(vec![data("a1")], &["durability=async"]);
    let west = east.standby_site(vec![data("b1")], &[]);
    let attach = create_repository(&east);
    let says = |text: &str, expected: bool| {
        for site in [&east, &west] {
            site.until(text, |site| {
                (site.ok(&["status"]).contains(text) == expected).then_some(())
            });
        }
    };
    says("backups and log archiving stop", true);
    west.until_following();
    east.site(&["switchover", "--yes"]);
    says("the database is not backed up", true);
    west.ok(&attach.each_ref().map(String::as_str));
    says("the database is not backed up", false);
    assert!(
        east.ok(&["operations", "--wait", &east.operation("site_switchover")["id"].to_string()])
            .contains("site switchover to b1")
    );
}

#[test]
fn standby_site_catches_up_from_the_repository_and_fences_the_old_site_out_of_it() {
    let mut east =
        Cluster::start(vec![data("a1")], &["durability=async", "slot_max_wal_bytes=16MB"]);
    let mut west = east.standby_site(vec![data("b1")], &[]);
    west.ok(&create_repository(&east).each_ref().map(String::as_str));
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
    west.sql("b1", "insert into w values (100)");
    west.ok(&["backup", "run"]);
    west.kill_site();
    east.run_site();
    east.primary_is("a1");
    east.fails("a1", &["backup", "run"], "used by the other site since site epoch 2");
}

#[test]
fn both_sites_get_the_new_key_of_a_shared_repository() {
    let east = Cluster::start(vec![data("a1")], &["durability=async"]);
    let mut west = east.standby_site(vec![data("b1")], &[]);
    west.ok(&create_repository(&east).each_ref().map(String::as_str));
    let key = |site: &Cluster| site.ok(&["backup", "key"]);
    let (old, rotate) = (key(&east), ["backup", "key", "--rotate"]);
    west.refused(&rotate, "at the primary site");
    east.ok(&rotate);
    assert!(key(&east) != old && key(&east) == key(&west));
    west.until_following();
    east.site(&["switchover", "--yes"]);
    west.ok(&["backup", "run"]);

    let new = key(&east);
    west.kill_site();
    let (code, _, error) = east.at("a1", &rotate);
    assert!(code != 0 && error.contains("may use the same key") && key(&east) == new, "{error}");
}
