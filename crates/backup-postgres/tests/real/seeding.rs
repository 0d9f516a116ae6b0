//! Seeds a standby from the repository, and lets it stream from there.

use crate::{
    rig::{Rig, ask, fetch_command, run},
    servers::{Server, caught_up, member, temp_dir, until},
};
use anyhow::Result;
use sempre_backup_postgres::Seed;
use sempre_model::Timeline;
use sempre_postgres::{DataDir, History};
use serde_json::{Value, json};
use std::{fs, os::unix::fs::symlink, sync::Arc};

const ROWS: &str = "select count(*) || ' ' || coalesce(sum(id), 0) from t";

fn fill(rig: &Rig, to: &Server, system_identifier: u64, history: Option<History>) -> Seed {
    let (instance, location) = (Box::new(to.instance.clone()), rig.location.clone());
    Seed { instance, location, system_identifier, history, to: None, threads: 2 }
}

#[tokio::test]
async fn seeded_standby_streams_from_the_primary() -> Result<()> {
    let root = temp_dir();
    let mut primary = Server::new(root.path(), "m1").await;
    let settings = primary.primary_settings();
    let session = primary.start(&settings).await?;
    session.ensure_slots(&[member("m2")].into()).await?;
    let rig = Rig::of(&primary).await?;
    let mut archiver = rig.archive_local(&primary);
    run(&session, "create table t (id int primary key, x text)").await?;
    let rows = |from: u32, to: u32| {
        format!("insert into t select i, repeat('x', 500) from generate_series({from}, {to}) i")
    };
    run(&session, &rows(1, 2_000)).await?;
    let identifier = primary.instance.control_data()?.system_identifier;

    let mut standby = Server::empty(root.path(), "m2");
    let none = fill(&rig, &standby, identifier, None).run(&fetch_command(), Arc::default()).await;
    assert!(none.unwrap_err().to_string().contains("none of the 0 backups"));
    let backup = rig.back_up(&primary).await?;
    // Several WAL segments follow the backup. The last is incomplete.
    for at in 0..3 {
        run(&session, &rows(2_001 + at * 1_000, 3_000 + at * 1_000)).await?;
        run(&session, "select pg_switch_wal()").await?;
    }
    let end = run(&session, &rows(5_001, 5_010)).await?;
    archiver.until(end).await?;

    // A repository of another cluster, or of another history, is refused.
    let other = fill(&rig, &standby, identifier + 1, None);
    let error = other.run(&fetch_command(), Arc::default()).await.unwrap_err().to_string();
    assert!(error.contains("belongs to cluster"), "{error}");
    let parted = History { timeline: Timeline(2), ancestors: vec![(Timeline(1), backup.start)] };
    let parted = fill(&rig, &standby, identifier, Some(parted));
    let parted = parted.run(&fetch_command(), Arc::default()).await.unwrap_err().to_string();
    assert!(parted.contains("timeline 2 or an ancestor"), "{parted}");

    standby.instance.begin_seeding()?;
    assert!(matches!(standby.instance.inspect(), DataDir::Foreign(_) | DataDir::Missing));
    let history = session.history().await?;
    let task = fill(&rig, &standby, identifier, Some(history.clone()));
    let filled = task.run(&fetch_command(), Arc::default()).await?;
    assert!(!matches!(standby.instance.inspect(), DataDir::Present(_)), "it is not done yet");
    standby.instance.end_seeding()?;
    assert!(filled.backup == backup.id && filled.end >= end, "{filled:?}, {end}");
    assert_eq!(filled.timeline, Timeline(1));

    // The standby has replayed everything before it has an upstream.
    let settings = standby.standby_settings(None);
    let alone = standby.start(&settings).await?;
    assert!(alone.observe().await?.replay_lsn >= end);
    assert_eq!(ask(&standby, ROWS).await?, ask(&primary, ROWS).await?);
    drop(alone);
    standby.stop();
    let settings = standby.standby_settings(Some(&primary));
    let following = standby.start(&settings).await?;
    run(&session, &rows(6_000, 6_100)).await?;
    caught_up(&session, &following).await?;
    assert_eq!(ask(&standby, ROWS).await?, ask(&primary, ROWS).await?);
    until("it streams", async || Ok(following.observe().await?.streaming_from.is_some())).await?;
    drop(following);
    standby.stop();

    // Seeding again reuses the existing files, except damaged and extra ones.
    let data_dir = &standby.instance.layout.data_dir;
    fs::write(data_dir.join("global/pg_filenode.map"), "no")?;
    fs::write(data_dir.join("too-much"), "x")?;
    standby.instance.begin_seeding()?;
    let again = task.run(&fetch_command(), Arc::default()).await?;
    standby.instance.end_seeding()?;
    assert!(again.fetched_bytes < filled.fetched_bytes / 2, "{again:?}, {filled:?}");
    assert!(!data_dir.join("too-much").exists());
    let following = standby.start(&settings).await?;
    caught_up(&session, &following).await?;
    assert_eq!(ask(&standby, ROWS).await?, ask(&primary, ROWS).await?);
    Ok(())
}

async fn fill_again(task: &Seed) -> Result<()> {
    task.instance.begin_seeding()?;
    task.run(&fetch_command(), Arc::default()).await?;
    Ok(task.instance.end_seeding()?)
}

mod full {
    use super::*;

    #[tokio::test]
    async fn seeding_preserves_wal_disk_and_foreign_tablespaces() -> Result<()> {
        let root = temp_dir();
        let mut primary = Server::new(root.path(), "m1").await;
        let settings = primary.primary_settings();
        let session = primary.start(&settings).await?;
        session.ensure_slots(&[member("m2")].into()).await?;
        let rig = Rig::of(&primary).await?;
        let mut archiver = rig.archive_local(&primary);
        run(&session, "create table t (id int primary key)").await?;
        rig.back_up(&primary).await?;
        let end = run(&session, "insert into t values (1)").await?;
        archiver.until(end).await?;

        // Phase 1: WAL goes to its separate disk again. Only the old WAL there is removed.
        let mut standby = Server::new(root.path(), "m2").await;
        let (link, disk) = (standby.instance.wal_dir(), root.path().join("disk"));
        fs::rename(&link, &disk)?;
        symlink(&disk, &link)?;
        fs::create_dir(disk.join("others"))?;
        fs::write(disk.join("00000009.history"), "")?;
        let identifier = primary.instance.control_data()?.system_identifier;
        let task = fill(&rig, &standby, identifier, None);
        standby.instance.begin_seeding()?;
        // An earlier attempt was interrupted, and the link is gone.
        fs::remove_dir_all(&standby.instance.layout.data_dir)?;
        standby.instance.begin_seeding()?;
        task.run(&fetch_command(), Arc::default()).await?;
        standby.instance.end_seeding()?;
        assert_eq!(fs::read_link(&link)?, disk);
        assert!(disk.join("others").exists() && !disk.join("00000009.history").exists());
        let following = standby.start(&standby.standby_settings(Some(&primary))).await?;
        caught_up(&session, &following).await?;
        assert_eq!(ask(&standby, ROWS).await?, "1 1");
        drop(following);
        standby.stop();

        // Phase 2: where another server has a tablespace, nothing is written.
        let location = root.path().join("place");
        fs::create_dir(&location)?;
        run(&session, &format!("create tablespace there location '{}'", location.display()))
            .await?;
        run(&session, "alter table t set tablespace there").await?;
        rig.back_up(&primary).await?;
        for _ in 0..2 {
            standby.instance.begin_seeding()?;
            let refused = task.run(&fetch_command(), Arc::default()).await.unwrap_err().to_string();
            assert!(refused.contains("not this member's"), "{refused}");
        }
        run(&session, "checkpoint").await?;
        primary.crash();
        primary.start(&settings).await?;
        assert_eq!(ask(&primary, ROWS).await?, "1 1");
        Ok(())
    }

    #[tokio::test]
    async fn a_tablespace_is_taken_over_once_the_disk_of_its_data_is_replaced() -> Result<()> {
        let root = temp_dir();
        let mut primary = Server::new(root.path(), "m1").await;
        let session = primary.start(&primary.primary_settings()).await?;
        let rig = Rig::of(&primary).await?;
        let mut archiver = rig.archive_local(&primary);
        let location = root.path().join("place");
        fs::create_dir(&location)?;
        run(&session, &format!("create tablespace there location '{}'", location.display()))
            .await?;
        run(&session, "create table t tablespace there as select 1 as id").await?;
        rig.back_up(&primary).await?;
        let end = run(&session, "insert into t values (2)").await?;
        archiver.until(end).await?;
        let identifier = primary.instance.control_data()?.system_identifier;
        drop((session, archiver));
        // The standby is on another host.
        primary.crash();
        fs::remove_dir_all(&location)?;
        fs::create_dir(&location)?;

        let mut standby = Server::empty(root.path(), "m2");
        let task = fill(&rig, &standby, identifier, None);
        fill_again(&task).await?;
        standby.start(&standby.standby_settings(None)).await?;
        assert_eq!(ask(&standby, ROWS).await?, "2 3");
        standby.instance.remember_external_dirs()?;

        // Phase 1: the data directory is unavailable, and may still need the tablespace.
        fs::rename(&standby.instance.layout.data_dir, root.path().join("away"))?;
        let note = standby.instance.layout.config_dir.join("outside.json");
        let noted: Value = serde_json::from_slice(&fs::read(&note)?)?;
        for (other_disk, why) in [
            (json!({}), "moved or removed"),
            (json!({ "top": "/nowhere" }), "no disk is mounted"),
            // Its server is still running.
            (json!({ "number": 1, "made": null }), "not this member's"),
        ] {
            let mut noted = noted.clone();
            let disk = noted["disk"].as_object_mut().unwrap();
            disk.extend(other_disk.as_object().unwrap().clone());
            fs::write(&note, noted.to_string())?;
            let refused = fill_again(&task).await.unwrap_err().to_string();
            assert!(refused.contains(why), "{refused}");
        }

        // Phase 2: the data directory's disk was replaced, and no server uses the tablespace.
        standby.stop();
        fill_again(&task).await?;
        standby.start(&standby.standby_settings(None)).await?;
        assert_eq!(ask(&standby, ROWS).await?, "2 3");
        Ok(())
    }
}
