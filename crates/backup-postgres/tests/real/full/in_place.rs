//! Recovers a data directory exactly to an earlier point in time, as a standby that can be
//! promoted.

use crate::{
    rig::{Rig, ask, fetch_command, run},
    servers::{Server, member, temp_dir},
};
use anyhow::Result;
use sempre_backup_jobs::Seeded;
use sempre_backup_postgres::Seed;
use sempre_model::{
    Lsn, Timeline,
    backup::{RecoveryTarget, TargetPoint},
};
use std::sync::Arc;

const ROWS: &str = "select coalesce(string_agg(i::text, ',' order by i), '') from t";

async fn to(rig: &Rig, server: &Server, identifier: u64, moment: RecoveryTarget) -> Result<Seeded> {
    let (instance, location) = (Box::new(server.instance.clone()), rig.location.clone());
    let (history, to) = (None, Some(moment));
    let fill = Seed { instance, location, system_identifier: identifier, history, to, threads: 2 };
    server.instance.begin_seeding()?;
    let filled = fill.run(&fetch_command(), Arc::default()).await?;
    server.instance.end_seeding()?;
    Ok(filled)
}

#[tokio::test]
async fn seeding_to_a_target_truncates_the_wal_there() -> Result<()> {
    let root = temp_dir();
    let mut server = Server::new(root.path(), "m1").await;
    let settings = server.primary_settings();
    let session = server.start(&settings).await?;
    session.ensure_slots(&[member("m2")].into()).await?;
    let rig = Rig::of(&server).await?;
    let mut archiver = rig.archive_local(&server);
    run(&session, "create table t (i int)").await?;
    run(&session, "insert into t values (1)").await?;
    rig.back_up(&server).await?;
    let after_two = run(&session, "insert into t values (2)").await?;
    run(&session, "select pg_create_restore_point('before three')").await?;
    run(&session, "insert into t values (3)").await?;
    // More WAL than the segment with the targets, and limits that a standby must match.
    let end = run(&session, "select pg_switch_wal()").await?;
    archiver.until(end).await?;
    drop((session, archiver));
    server.stop();
    let mut raised = server.primary_settings();
    raised.parameters.insert("max_connections".into(), "333".into());
    let session = server.start(&raised).await?;
    let mut archiver = rig.archive_local(&server);
    run(&session, "insert into t values (4)").await?;
    run(&session, "select pg_create_restore_point('before five')").await?;
    rig.back_up(&server).await?;
    let end = run(&session, "insert into t values (5)").await?;
    archiver.until(end).await?;
    let identifier = server.instance.control_data()?.system_identifier;
    drop(session);
    server.crash();

    let mut standby = Server::empty(root.path(), "m2");
    let moments: [(TargetPoint, &str); 5] = [
        (TargetPoint::Lsn(after_two), "1,2"),
        (TargetPoint::Name("before five".into()), "1,2,3,4"),
        (TargetPoint::Name("before three".into()), "1,2"),
        (TargetPoint::Backup, "1,2,3,4"),
        (TargetPoint::Latest, "1,2,3,4,5"),
    ];
    for (goal, rows) in moments {
        let filled = to(&rig, &standby, identifier, goal.clone().into()).await?;
        assert_eq!(filled.timeline, Timeline(1), "{goal:?}");
        if let TargetPoint::Lsn(lsn) = goal {
            assert!(
                (lsn..end).contains(&filled.end),
                "with the record that begins there: {filled:?}"
            );
        }
        // A standby without an upstream reaches exactly that position, however often it is started.
        for _ in 0..2 {
            let settings = standby.standby_settings(None);
            let alone = standby.start(&settings).await?;
            let at = alone.fence_position().await?;
            assert_eq!(at, Some((filled.timeline, filled.end)), "{goal:?}");
            assert_eq!(ask(&standby, ROWS).await?, rows, "{goal:?}");
            drop(alone);
            standby.stop();
        }
    }

    // And it is promoted from there.
    let filled = to(&rig, &standby, identifier, TargetPoint::Lsn(after_two).into()).await?;
    let settings = standby.standby_settings(None);
    let session = standby.start(&settings).await?;
    standby.instance.reserve_timelines(Timeline(4))?;
    session.promote().await?;
    let history = session.history().await?;
    assert_eq!(
        (history.timeline, history.ancestors),
        (Timeline(4), vec![(Timeline(1), filled.end)])
    );
    // Its later changes can be restored, although timelines 2 and 3 never existed and the newest
    // backup is on another branch. So can the earlier ones.
    let mut archiver = rig.archive_local(&standby);
    let later = run(&session, "insert into t values (6)").await?;
    archiver.until(later).await?;
    drop((session, archiver));
    standby.stop();
    let (rows, mut other) = rig.restored("latest", TargetPoint::Latest, ROWS).await?;
    assert_eq!(rows, "1,2,6");
    other.stop();
    let filled = to(&rig, &standby, identifier, TargetPoint::Latest.into()).await?;
    assert_eq!(filled.timeline, Timeline(4));
    let before = RecoveryTarget { timeline: Some(Timeline(1)), ..TargetPoint::Latest.into() };
    to(&rig, &standby, identifier, before).await?;
    let settings = standby.standby_settings(None);
    drop(standby.start(&settings).await?);
    assert_eq!(ask(&standby, ROWS).await?, "1,2,3,4,5");
    standby.stop();

    let bad = to(&rig, &standby, identifier, TargetPoint::Lsn(Lsn(end.0 << 8)).into()).await;
    assert!(bad.unwrap_err().to_string().contains("nearest reachable point"), "beyond all WAL");
    let moment = RecoveryTarget { timeline: Some(Timeline(9)), ..TargetPoint::Latest.into() };
    let bad = to(&rig, &standby, identifier, moment).await.unwrap_err().to_string();
    assert!(bad.contains("timeline 9"), "{bad}");
    Ok(())
}
