//! Snapshot tests of terminal output. `INSTA_UPDATE=always cargo test -p sempre-api` updates them.

use crate::common::{self, change_database, change_record, change_seen, id, silence, snapshot};
use sempre_api::{render, status::status};
use sempre_model::{
    Engine, Lsn, Phase,
    cluster_state::{Cause, Switchover},
    observation::{DiskState, PathView, ProcessState, Role},
};

fn fill_disk(seen: &mut sempre_model::Observation) {
    use sempre_model::storage::{Contents, FileSystem};
    let (path, contents) = ("/db".into(), vec![Contents::Data]);
    seen.disk = DiskState::Full;
    seen.file_systems =
        vec![FileSystem { path, contents, state: DiskState::Full, ..FileSystem::default() }];
}

#[test]
fn status_of_a_healthy_cluster() {
    let shown = render::render_status(&status(&snapshot("m1")), false, 120);
    insta::assert_snapshot!(shown);
}

#[test]
fn status_fits_a_narrow_terminal() {
    let shown = render::render_status(&status(&snapshot("m2")), false, 60);
    assert!(shown.lines().all(|line| line.chars().count() <= 60), "{shown}");
    insta::assert_snapshot!(shown);
}

#[test]
fn status_shows_cascades_zones_and_tags() {
    let mut snapshot = snapshot("m1");
    change_record(&mut snapshot, |record| {
        let m3 = record.members.get_mut(&id("m3")).unwrap();
        m3.zone = Some("z2".into());
        m3.tags.never_primary = true;
        m3.tags.replicate_from = Some(id("m2"));
        record.sync.members.remove(&id("m3"));
    });
    change_database(&mut snapshot, "m1", |d| {
        d.sync.as_mut().unwrap().members.remove(&id("m3"));
    });
    change_database(&mut snapshot, "m3", |d| d.streaming_from = Some(id("m2")));
    insta::assert_snapshot!(render::render_status(&status(&snapshot), false, 100));
}

#[test]
fn warnings_show_cause_and_advice() {
    let mut snapshot = snapshot("m1");
    silence(&mut snapshot, "m3", 65_000);
    change_record(&mut snapshot, |record| {
        record.paused = true;
        record.sync.members.remove(&id("m3"));
        record.switchover = Some(Switchover::new(Some(id("m2")), Some(common::NOW + 3_600_000)));
    });
    change_database(&mut snapshot, "m3", |d| d.lsn = Lsn(0x100_0000));
    change_database(&mut snapshot, "m1", |d| {
        d.lsn = Lsn(0x3_0500_0060);
        d.pending_restart = vec!["max_connections".into()];
    });
    change_database(&mut snapshot, "m2", |d| d.lsn = Lsn(0x3_0000_0000));
    change_seen(&mut snapshot, "m2", |seen| {
        fill_disk(seen);
        seen.notes = vec!["a note\x1b[31m".into()];
    });
    snapshot.paths.get_mut(&id("m2")).unwrap()[1] = PathView { age_ms: Some(9_000), rtt_us: None };
    snapshot.certificate_expires_unix_ms = Some(common::NOW + 3 * 86_400_000);
    insta::assert_snapshot!(render::render_status(&status(&snapshot), false, 100));
}

#[test]
fn status_during_a_failover_without_quorum() {
    let mut snapshot = snapshot("m2");
    silence(&mut snapshot, "m1", 2_400);
    snapshot.raft_leader = None;
    snapshot.raft.contact_age_ms = Some(5_000);
    change_record(&mut snapshot, |record| {
        record.generation = record.generation.next();
        record.primary = None;
        record.phase = Phase::Fencing {
            from: Some(id("m1")),
            cause: Cause::MemberLost,
            target: None,
            allow_data_loss: false,
            began_unix_ms: common::NOW - 400,
            served_until_unix_ms: common::NOW - 1_200,
            evidence: vec!["m1 is silent on both paths".into()],
        };
    });
    change_database(&mut snapshot, "m3", |d| {
        d.process =
            ProcessState::Failing("FATAL:  could not open file\nLOG:  shutting down".into());
        d.role = Role::Unknown;
        d.streaming_from = None;
    });
    insta::assert_snapshot!(render::render_status(&status(&snapshot), false, 100));
}

#[test]
fn member_with_an_old_state_does_not_say_that_the_new_primary_cannot_commit() {
    let mut snapshot = snapshot("m1");
    let next = snapshot.record.generation.next();
    change_database(&mut snapshot, "m2", |d| (d.role, d.generation) = (Role::Primary, next));
    let shown = render::render_status(&status(&snapshot), false, 200);
    assert!(shown.contains("m2 runs as the primary of generation 3"), "{shown}");
    assert!(!shown.contains("cannot commit"), "{shown}");
}

#[test]
fn mariadb_and_mysql_show_transactions_instead_of_lsns() {
    for engine in [Engine::Mariadb, Engine::Mysql] {
        let mut snapshot = snapshot("m1");
        change_record(&mut snapshot, |record| record.cluster.as_mut().unwrap().engine = engine);
        for (name, received, replayed) in
            [("m1", 9_000_000, 0), ("m2", 8_999_998, 8_000_000), ("m3", 7, 7)]
        {
            change_database(&mut snapshot, name, |d| {
                (d.lsn, d.replay_lsn) = (Lsn(received * 4096), Lsn(replayed * 4096));
            });
        }
        change_seen(&mut snapshot, "m2", fill_disk);
        let shown = render::render_status(&status(&snapshot), false, 140)
            + &render::render_history(&snapshot.record.history, engine, false, 140)
            + &render::render_config(&snapshot.record, false, 140);
        for expected in [
            "transaction 9000000",
            "2 / 1000000",
            "m3 is 8999993 transactions behind",
            "transaction 12288",
        ] {
            assert!(shown.contains(expected), "{expected}: {shown}");
        }
        for foreign in ["PostgreSQL", "pg_hba", "WAL", "LSN", "0/", "replication slot"] {
            assert!(!shown.contains(foreign), "{foreign}: {shown}");
        }
    }
}

#[test]
fn colours_are_used_only_when_enabled() {
    let status = status(&snapshot("m1"));
    let plain = render::render_status(&status, false, 100);
    let painted = render::render_status(&status, true, 100);
    assert!(!plain.contains('\x1b'));
    assert!(painted.contains("\x1b["));
}

#[test]
fn history_events_and_config_are_rendered() {
    let mut record = common::record();
    record.policy.lease_ttl_ms = 5_000;
    record.parameters.insert("work_mem".into(), "64MB".into());
    record.hba = vec!["host all all 10.0.0.0/8 scram-sha-256".into()];
    let shown = [
        render::render_history(&record.history, record.engine(), false, 120),
        render::render_events(&record.events, false, 70),
        render::render_config(&record, false, 80),
    ];
    insta::assert_snapshot!(shown.join("\n"));
}

/// The JSON is an interface: fields are added, never renamed or removed.
#[test]
fn status_json_is_stable() {
    let json = serde_json::to_value(status(&snapshot("m1"))).unwrap();
    let read: sempre_api::Status = serde_json::from_value(json.clone()).unwrap();
    assert_eq!(read, status(&snapshot("m1")));
    insta::assert_snapshot!(serde_json::to_string_pretty(&json).unwrap());
}

#[test]
fn empty_cluster_state_renders_without_panic() {
    let mut snapshot = snapshot("m1");
    snapshot.record = Default::default();
    let shown = render::render_status(&status(&snapshot), false, 80);
    assert!(shown.contains("not initialised"), "{shown}");
    snapshot.seen.clear();
    snapshot.paths.clear();
    render::render_status(&status(&snapshot), true, 0);
    sempre_api::metrics::render(&snapshot, &[]);
}
