//! Incremental backups that rely on WAL summaries, where a missed change would corrupt the restore.
//! The tests need PostgreSQL 17 or later.

use crate::{
    rig::{Archiver, Rig, amcheck, fetch_command},
    servers::{Server, caught_up, member, secrets, temp_dir, until},
};
use anyhow::{Context, Result, ensure};
use rand::{RngExt, SeedableRng, rngs::StdRng, seq::IndexedRandom};
use sempre_backup::{Backup, RestoreOptions};
use sempre_backup_postgres::Restore;
use sempre_model::backup::{RecoveryTarget, TargetPoint};
use std::{fs, sync::Arc};

const TABLES: usize = 4;

/// A digest of all rows of all tables. Copies of the database have the function too.
const DIGEST: &str = "create function digest() returns text language plpgsql as $$
declare found text := ''; one text; name regclass;
begin
    for name in select oid from pg_class
        where relkind = 'r' and relnamespace = 'public'::regnamespace order by relname
    loop
        execute format('select count(*) || '':'' || coalesce(sum(hashtext(x::text)::bigint), 0)
            from %s x', name) into one;
        found := found || name || '=' || one || ' ';
    end loop;
    return found || (select last_value from s);
end $$";

/// Runs a statement or a query in a database.
async fn ask_in(server: &Server, database: &str, sql: &str) -> Result<String> {
    let mut config = tokio_postgres::Config::new();
    config.host_path(&server.instance.layout.run_dir).port(server.instance.port);
    config.user("sempre").password(secrets().admin).dbname(database);
    let (client, connection) = config.connect(tokio_postgres::NoTls).await.context("connect")?;
    let connection = tokio::spawn(connection);
    let mut answer = String::new();
    for message in client.simple_query(sql).await.with_context(|| sql.to_owned())? {
        if let tokio_postgres::SimpleQueryMessage::Row(row) = message {
            answer = row.get(0).unwrap_or("null").to_owned();
        }
    }
    drop(client);
    connection.await??;
    Ok(answer)
}

async fn all(server: &Server, statements: &[String]) -> Result<()> {
    for sql in statements {
        ask_in(server, "app", sql).await?;
    }
    Ok(())
}

async fn databases(server: &Server) -> Result<Vec<String>> {
    let sql = "select coalesce(string_agg(datname, ',' order by datname), '') from pg_database \
        where datname like 'copy%'";
    let names = ask_in(server, "postgres", sql).await?;
    Ok(names.split(',').filter(|name| !name.is_empty()).map(str::to_owned).collect())
}

async fn digest(server: &Server) -> Result<String> {
    let mut found = String::new();
    for database in [vec!["app".to_owned()], databases(server).await?].concat() {
        let of = ask_in(server, &database, "select digest()").await?;
        found += &format!("{database}: {of}\n");
    }
    Ok(found)
}

fn fill(table: usize) -> Vec<String> {
    vec![
        format!("create table t{table} (i int primary key, t text)"),
        format!("create index on t{table} (md5(t))"),
        format!("insert into t{table} select i, md5(i::text) from generate_series(1, 9000) i"),
    ]
}

async fn app(server: &Server) -> Result<()> {
    ask_in(server, "postgres", "create database app").await?;
    all(server, &[DIGEST.to_owned(), "create sequence s".to_owned()]).await?;
    for table in 0..TABLES {
        all(server, &fill(table)).await?;
    }
    // Data that never changes.
    all(
        server,
        &["create table still as select i, md5(i::text) from generate_series(1, 40000) i".into()],
    )
    .await
}

/// Applies a random change to the databases.
async fn happen(server: &Server, rng: &mut StdRng) -> Result<()> {
    let n = rng.random_range(0..TABLES);
    let (from, some) = (rng.random_range(1..9_000), rng.random_range(0..90));
    let last = format!("(select coalesce(max(i), 0) from t{n})");
    let statements = match rng.random_range(0..16) {
        0..=2 => vec![format!("update t{n} set t = md5(t) where i % 97 = {some}")],
        3 => vec![
            // The relation is truncated and grows again.
            format!("delete from t{n} where i > {from}"),
            format!("vacuum t{n}"),
        ],
        4 | 5 => vec![format!(
            "insert into t{n} select i, md5(i::text) from generate_series({last} + 1, {last} + 900) i"
        )],
        6 => vec![format!("vacuum full t{n}")],
        7 => vec![format!("truncate t{n}")],
        8 => [vec![format!("drop table t{n}")], fill(n)].concat(),
        9 => vec![format!("reindex table t{n}")],
        10 => {
            let place = if some % 2 == 0 { "elsewhere" } else { "pg_default" };
            vec![format!("alter table t{n} set tablespace {place}")]
        }
        11 => vec![
            format!("alter table t{n} set unlogged"),
            format!("alter table t{n} set logged"),
            "select nextval('s') from generate_series(1, 40)".to_owned(),
        ],
        12 => vec![
            // Bits of the visibility map are set, and some are cleared again.
            format!("vacuum (freeze) t{n}"),
            format!("delete from t{n} where i between {from} and {from} + 5"),
        ],
        13 => vec![
            format!("begin; truncate t{n}; insert into t{n} values (1, 'x'); rollback"),
            "begin; create table gone as select * from still limit 9000; rollback".to_owned(),
            format!(
                "update t{n} set t = (select string_agg(md5(g::text), '') \
                from generate_series(1, 200) g) where i = {from}"
            ),
        ],
        14 => {
            let there = databases(server).await?;
            if let Some(old) = there.choose(rng).filter(|_| there.len() > 1) {
                ask_in(server, "postgres", &format!("drop database {old}")).await?;
            }
            let strategy = if some % 2 == 0 { "file_copy" } else { "wal_log" };
            let name = (0..).map(|n| format!("copy{n}")).find(|name| !there.contains(name));
            let name = name.context("names")?;
            let make = format!("create database {name} template app strategy {strategy}");
            ask_in(server, "postgres", &make).await?;
            vec![]
        }
        _ => {
            if let Some(one) = databases(server).await?.choose(rng) {
                let place = if some % 2 == 0 { "elsewhere" } else { "pg_default" };
                // PostgreSQL refuses the move if a relation is in that tablespace already.
                let is_free = format!(
                    "select count(*) = 0 from pg_class, pg_tablespace t \
                    where t.oid = reltablespace and spcname = '{place}'"
                );
                if ask_in(server, one, &is_free).await? == "t" {
                    let moved = format!("alter database {one} set tablespace {place}");
                    ask_in(server, "postgres", &moved).await?;
                }
                ask_in(server, one, "update t1 set t = md5(t) where i % 7 = 0").await?;
            }
            vec![]
        }
    };
    all(server, &statements).await
}

/// Moves a database to another tablespace and back. No WAL record names the final files for the
/// changes made in between.
async fn there_and_back(server: &Server) -> Result<()> {
    let to = |place: &str| format!("alter database copy0 set tablespace {place}");
    ask_in(server, "postgres", &to("elsewhere")).await?;
    ask_in(server, "copy0", "update t1 set t = md5(t) where i % 7 = 0").await?;
    ask_in(server, "postgres", &to("pg_default")).await.map(drop)
}

async fn checked(rig: &Rig, backup: &Backup, name: &str, expected: Option<&String>) -> Result<()> {
    let mut server = Server::empty(rig.dir.path(), name);
    let moved =
        |(oid, _): &(String, String)| (oid.clone(), rig.dir.path().join(format!("{name}-{oid}")));
    let tablespaces = backup.tablespaces.iter().map(moved).collect();
    let restore = Restore {
        repository: &rig.repository,
        installation: &server.instance.installation,
        target: &server.instance.layout.data_dir,
        moment: RecoveryTarget { backup: Some(backup.id.clone()), ..TargetPoint::Backup.into() },
        options: RestoreOptions { tablespaces, ..RestoreOptions::default() },
        original_tablespaces: false,
        fetch_command: fetch_command(),
    };
    restore.run(Arc::default()).await?;
    server.start(&server.primary_settings()).await?;
    let is = digest(&server).await?;
    let is_right = expected.is_none_or(|expected| *expected == is);
    ensure!(is_right, "{} came back as\n{is}, not\n{}", backup.id, expected.unwrap());
    amcheck(&server).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL 17 or later"]
async fn incremental_backup_contains_every_kind_of_change() -> Result<()> {
    let root = temp_dir();
    let mut server = Server::new(root.path(), "a").await;
    let seed: u64 =
        std::env::var("SEMPRE_SEED").ok().and_then(|s| s.parse().ok()).unwrap_or_else(rand::random);
    eprintln!("seed {seed}");
    let rounds: usize =
        std::env::var("SEMPRE_ROUNDS").ok().and_then(|s| s.parse().ok()).unwrap_or(8);
    let mut rng = StdRng::seed_from_u64(seed);
    server.start(&server.primary_settings()).await?;
    let rig = Rig::of(&server).await?;
    let mut archiver = rig.archive_local(&server);
    let elsewhere = root.path().join("elsewhere");
    fs::create_dir(&elsewhere)?;
    let place = format!("create tablespace elsewhere location '{}'", elsewhere.display());
    ask_in(&server, "postgres", &place).await?;
    app(&server).await?;
    ask_in(&server, "postgres", "create database copy0 template app strategy file_copy").await?;
    let full = rig.back_up(&server).await?;
    assert_eq!((full.stats.unread_bytes, full.relied_on_summaries), (0, 0));

    let mut made: Vec<(Backup, Option<String>)> = Vec::new();
    for round in 0..rounds {
        if round == 0 {
            there_and_back(&server).await?;
        }
        for _ in 0..rng.random_range(1..6) {
            happen(&server, &mut rng).await?;
        }
        if round == rounds / 2 {
            drop(archiver);
            server.crash();
            server.start(&server.primary_settings()).await?;
            archiver = rig.archive_local(&server);
        }
        // On an idle server, or under concurrent changes.
        let (backup, is) = match round % 3 {
            2 => {
                let mut busy = StdRng::seed_from_u64(rng.random());
                let happening = async {
                    for _ in 0..4 {
                        happen(&server, &mut busy).await?;
                    }
                    anyhow::Ok(())
                };
                let (backup, happened) = tokio::join!(rig.back_up(&server), happening);
                happened?;
                (backup?, None)
            }
            _ => {
                let is = digest(&server).await?;
                (rig.back_up(&server).await?, Some(is))
            }
        };
        // Neither the full backup nor every fourteenth one relies on summaries.
        let is_due = made.last().is_some_and(|(last, _)| last.relied_on_summaries == 13);
        let why = backup.compared_because.as_deref();
        // The concurrent changes can cause a checkpoint.
        let has_raced = is.is_none() && why.is_some_and(|why| why.contains("another checkpoint"));
        assert!(why.is_some() == is_due || has_raced, "round {round}: {why:?}");
        assert!(backup.stats.unread_bytes + backup.stats.read_bytes <= backup.stats.bytes);
        made.push((backup, is));
    }
    let unread: u64 = made.iter().map(|(backup, _)| backup.stats.unread_bytes).sum();
    assert!(unread > 0, "files that changed hardly are read in part only");
    server.crash();
    drop(archiver);

    let mut tried = vec![0, rounds - 1, rounds - 2, rng.random_range(0..rounds)];
    tried.sort_unstable();
    tried.dedup();
    for index in tried {
        let (backup, is) = &made[index];
        checked(&rig, backup, &format!("restored-{index}"), is.as_ref())
            .await
            .with_context(|| format!("round {index}, seed {seed}"))?;
    }
    Ok(())
}

/// Summaries of another member and of two timelines are used. If any is missing, all blocks are
/// compared.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL 17 or later"]
async fn summaries_work_on_standbys_and_after_promotion() -> Result<()> {
    let root = temp_dir();
    let mut first = Server::new(root.path(), "m1").await;
    let session = first.start(&first.primary_settings()).await?;
    session.ensure_slots(&[member("m2")].into()).await?;
    let mut second = Server::empty(root.path(), "m2");
    second.instance.clone_from(&first.as_upstream(), &Default::default(), |_| {}).await?;
    let following = second.start(&second.standby_settings(Some(&first))).await?;
    let rig = Rig::of(&first).await?;
    let archiver: Archiver = rig.archive_local(&first);
    app(&first).await?;
    let parent = rig.back_up(&first).await?;

    let touch = |n: u32| vec![format!("update t0 set t = 'touched {n}' where i = 4500")];
    all(&first, &touch(1)).await?;
    // A standby's backup begins at its last restart point.
    session.checkpoint().await?;
    caught_up(&session, &following).await?;
    following.checkpoint().await?;
    let of_standby = rig.back_up(&second).await?;
    assert_eq!(of_standby.parent, Some(parent.id));
    assert_eq!((of_standby.compared_because.as_deref(), of_standby.from_standby), (None, true));
    assert!(of_standby.stats.unread_bytes > of_standby.stats.read_bytes, "{:?}", of_standby.stats);

    // The first server is lost. The second has summaries of both timelines.
    caught_up(&session, &following).await?;
    first.crash();
    drop((session, archiver));
    following.promote().await?;
    let archiver = rig.archive_local(&second);
    all(&second, &touch(2)).await?;
    let is = digest(&second).await?;
    let behind = rig.back_up(&second).await?;
    assert_eq!((behind.parent.as_ref(), behind.timeline.0), (Some(&of_standby.id), 2));
    assert_eq!((behind.compared_because.as_deref(), behind.relied_on_summaries), (None, 2));
    checked(&rig, &behind, "behind", Some(&is)).await?;

    // A summary is missing.
    all(&second, &touch(3)).await?;
    following.checkpoint().await?;
    let newest = async || anyhow::Ok(second.instance.wal_summaries()?.pop());
    until("it is summarized", async || {
        Ok(newest().await?.is_some_and(|summary| summary.start >= behind.start))
    })
    .await?;
    fs::remove_file(newest().await?.context("a summary")?.path)?;
    let is = digest(&second).await?;
    let compared = rig.back_up(&second).await?;
    let why = compared.compared_because.clone().unwrap_or_default();
    assert!(why.contains("is not summarized"), "{why}");
    assert_eq!((compared.stats.unread_bytes, compared.relied_on_summaries), (0, 0));
    checked(&rig, &compared, "compared", Some(&is)).await?;

    // The summarizer is off.
    let mut settings = second.primary_settings();
    settings.parameters.insert("summarize_wal".into(), "off".into());
    second.reconfigure(&following, &settings).await?;
    until("it is off", async || {
        Ok(ask_in(&second, "postgres", "show summarize_wal").await? == "off")
    })
    .await?;
    all(&second, &touch(4)).await?;
    let off = rig.back_up(&second).await?;
    assert!(off.compared_because.unwrap_or_default().contains("summarizer is not running"));
    drop(archiver);
    Ok(())
}
