//! Point-in-time recovery to every kind of target, and refusal of unreachable ones.

use crate::{
    rig::{Rig, ask, run},
    servers::{Server, temp_dir},
};
use anyhow::Result;
use sempre_model::backup::TargetPoint;
use std::time::Duration;

const ROWS: &str = "select coalesce(string_agg(i::text, ',' order by i), '') from t";

#[tokio::test(flavor = "multi_thread")]
async fn restore_reaches_every_kind_of_recovery_target() -> Result<()> {
    let root = temp_dir();
    let mut server = Server::new(root.path(), "a").await;
    let session = server.start(&server.primary_settings()).await?;
    let rig = Rig::of(&server).await?;
    let mut archiver = rig.archive_local(&server);
    let row = async |i: i32| run(&session, &format!("insert into t values ({i})")).await;
    run(&session, "create table t (i int)").await?;
    row(1).await?;
    let first = rig.back_up(&server).await?;
    let after_two = row(2).await?;
    let id =
        ask(&server, "begin; insert into t values (3); select pg_current_xact_id()::text; commit")
            .await?;
    let id: u64 = id.parse()?;
    run(&session, "select pg_create_restore_point('before four')").await?;
    row(4).await?;
    let second = rig.back_up(&server).await?;
    assert_eq!(second.parent.as_deref(), Some(first.id.as_str()));
    assert!(second.stats.new_bytes < first.stats.new_bytes / 2, "{:?}", second.stats);
    // Keeps timestamps distinct, whatever the clock's resolution.
    let pause = || tokio::time::sleep(Duration::from_millis(50));
    pause().await;
    row(5).await?;
    pause().await;
    let now = ask(&server, "select (extract(epoch from clock_timestamp()) * 1000)::bigint").await?;
    pause().await;
    run(&session, "select pg_switch_wal()").await?;
    run(&session, "select pg_create_restore_point('before six')").await?;
    let end = row(6).await?;
    archiver.until(end).await?;
    // The server and its disk are lost.
    server.crash();
    drop(session);

    for (name, goal, want) in [
        ("latest", TargetPoint::Latest, "1,2,3,4,5,6"),
        ("time", TargetPoint::Time(now.parse()?), "1,2,3,4,5"),
        ("backup", TargetPoint::Backup, "1,2,3,4"),
        ("lsn", TargetPoint::Lsn(after_two), "1,2"),
    ] {
        let (rows, _server) = rig.restored(name, goal, ROWS).await?;
        assert_eq!(rows, want, "{name}");
    }
    // These targets do not determine a backup, so it is found in the WAL or named.
    for (name, goal, want, backup) in [
        ("name", TargetPoint::Name("before four".into()), "1,2,3", &first),
        ("with", TargetPoint::Transaction(id), "1,2,3", &first),
        ("without", TargetPoint::BeforeTransaction(id), "1,2", &first),
        ("later", TargetPoint::Name("before six".into()), "1,2,3,4,5", &second),
    ] {
        let mut server = Server::empty(rig.dir.path(), name);
        assert_eq!(rig.restore(&mut server, goal).await?.backup.id, backup.id, "{name}");
        server.start(&server.primary_settings()).await?;
        assert_eq!(ask(&server, ROWS).await?, want, "{name}");
    }
    let goal = TargetPoint::Name("before six".into());
    let (rows, _server) = rig.restored_from(&first.id, "named", goal, ROWS).await?;
    assert_eq!(rows, "1,2,3,4,5");
    let mut other = Server::empty(rig.dir.path(), "other");
    let early = rig.restore(&mut other, TargetPoint::Time(1_000)).await.unwrap_err().to_string();
    assert!(early.contains("earliest restorable point"), "{early}");
    let later = sempre_model::Lsn(end.0 + (1 << 30));
    let late = rig.restore(&mut other, TargetPoint::Lsn(later)).await.unwrap_err().to_string();
    assert!(late.contains("goes up to"), "{late}");
    let none =
        rig.restore(&mut other, TargetPoint::Name("never".into())).await.unwrap_err().to_string();
    assert!(none.contains("`never` was not found in the archived WAL, from 0/"), "{none}");
    let none =
        rig.restore(&mut other, TargetPoint::Transaction(9_999)).await.unwrap_err().to_string();
    assert!(none.contains("transaction 9999 was not found"), "{none}");
    let mut third = Server::empty(rig.dir.path(), "third");
    let future = rig.restore(&mut third, TargetPoint::Time(4_000_000_000_000)).await.unwrap_err();
    assert!(future.to_string().contains("nearest reachable point is --to-lsn"), "{future}");
    Ok(())
}

mod full {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn time_before_drop_database_keeps_the_database() -> Result<()> {
        const NOW: &str =
            "select (extract(epoch from clock_timestamp()) * 1000)::bigint + 1, pg_sleep(0.003)";
        let root = temp_dir();
        let mut server = Server::new(root.path(), "a").await;
        let session = server.start(&server.primary_settings()).await?;
        let rig = Rig::of(&server).await?;
        let mut archiver = rig.archive_local(&server);
        run(&session, "create table t (i int)").await?;
        for name in ["x", "y", "z"] {
            run(&session, &format!("create database {name}")).await?;
        }
        rig.back_up(&server).await?;
        // The first drop follows the backup directly. The second one is in the segment after the last
        // commit, and is logged as a page image. The third one follows a commit directly.
        let mut times = Vec::new();
        for (name, statements) in [
            ("x", &[][..]),
            ("y", &["insert into t values (1)", "checkpoint", "select pg_switch_wal()"]),
            (
                "z",
                &[
                    "select pg_switch_wal()",
                    "alter database z is_template false",
                    "insert into t values (2)",
                ],
            ),
        ] {
            for statement in statements {
                run(&session, statement).await?;
            }
            times.push(ask(&server, NOW).await?);
            run(&session, &format!("drop database {name}")).await?;
        }
        times.push(ask(&server, NOW).await?);
        run(&session, "select pg_switch_wal()").await?;
        archiver.until(run(&session, "insert into t values (3)").await?).await?;

        let state = format!(
            "select concat(string_agg(datname || (datconnlimit = -1 and pg_database_size(oid) > 0), ' ' order by datname), ':', ({ROWS})) \
            from pg_database where length(datname) = 1"
        );
        let expected = ["xtrue ytrue ztrue:", "ytrue ztrue:1", "ztrue:1,2", ":1,2"];
        for (index, (time, expected)) in times.iter().zip(expected).enumerate() {
            let goal = TargetPoint::Time(time.parse()?);
            assert_eq!(rig.restored(&format!("r{index}"), goal, &state).await?.0, expected);
        }
        Ok(())
    }
}
