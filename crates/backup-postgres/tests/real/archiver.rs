//! The archiver acknowledges only WAL that is stored.

use crate::{
    rig::{Rig, archive_of, ask, run},
    servers::{Server, temp_dir, until},
    wrapped::{Then, Wrapped},
};
use anyhow::Result;
use sempre_backup::DirStore;
use sempre_model::{Lsn, backup::archiver_of, cluster_state::SyncSet};
use sempre_postgres::{Session, Settings};
use std::{
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, copy},
    net::{UnixListener, UnixStream},
    sync::watch,
};

const SEGMENT: u64 = 4 << 20;
const WAITING: &str = "select count(*) from pg_stat_activity where wait_event = 'SyncRep'";

/// From now on commits wait for the archiver.
async fn wait_for(server: &mut Server, session: &Session, settings: &mut Settings) -> Result<()> {
    settings.sync = SyncSet { members: [archiver_of("main")?].into(), k: 1 };
    server.reconfigure(session, settings).await?;
    until("commits wait for the archiver", async || {
        Ok(!ask(server, "show synchronous_standby_names").await?.is_empty())
    })
    .await?;
    // The checkpointer enables synchronous commits, so wait until it has reloaded too.
    run(session, "checkpoint").await?;
    Ok(())
}

/// The WAL of a waiting commit is removed. Archiving resumes after the gap, and the commit keeps
/// waiting. The same holds for a second gap before the next base backup.
#[tokio::test(flavor = "multi_thread")]
async fn archiver_acknowledges_no_commit_in_a_gap() -> Result<()> {
    let root = temp_dir();
    let mut server = Server::new(root.path(), "a").await;
    let mut settings = server.primary_settings();
    settings.parameters.insert("wal_keep_size".into(), "0".into());
    settings.parameters.insert("min_wal_size".into(), "32MB".into());
    settings.parameters.insert("max_wal_size".into(), "32MB".into());
    let session = server.start(&settings).await?;
    run(&session, "create table t (i int)").await?;
    let rig = Rig::of(&server).await?;
    let mut archiver = rig.archive_local(&server);
    rig.back_up(&server).await?;
    let end = run(&session, "insert into t values (0)").await?;
    archiver.until(end).await?;
    drop(archiver);
    let archiver = archiver_of("main")?;
    wait_for(&mut server, &session, &mut settings).await?;
    let commit = ask(&server, "insert into t values (1)");
    tokio::pin!(commit);
    let waits = until("the commit waits", async || Ok(ask(&server, WAITING).await? == "1"));
    tokio::select! {
        done = &mut commit => panic!("nobody has it: {done:?}"),
        waits = waits => waits?,
    }
    for _ in 0..2 {
        // The slot that retained the WAL is dropped, and the WAL is removed.
        let drop_slots =
            "select count(pg_drop_replication_slot(slot_name)) from pg_replication_slots";
        until("no slot keeps WAL", async || Ok(ask(&server, drop_slots).await.is_ok())).await?;
        let mut end = Lsn(0);
        for _ in 0..4 {
            run(&session, "select pg_switch_wal()").await?;
            end = run(&session, "checkpoint").await?;
        }
        let (said, mut hears) = watch::channel(None);
        let task = rig.archive_task(&server.instance, archiver.to_string(), archiver.slot_name());
        let archive = archive_of(&task, rig.repository.clone());
        let archiving = archive.run(|view| {
            said.send_replace(Some(view));
        });
        let looking = async {
            hears
                .wait_for(|view| view.is_some_and(|v| v.gap.is_some() && v.flushed >= end))
                .await?;
            until("no commit can wait for it", async || {
                let name = "select application_name from pg_stat_replication";
                Ok(ask(&server, name).await? == "archive-main-with-a-gap")
            })
            .await?;
            assert_eq!(ask(&server, WAITING).await?, "1", "the commit waits");
            anyhow::Ok(())
        };
        tokio::select! {
            looked = looking => looked?,
            ended = archiving => return Err(ended.unwrap_err().into()),
            done = &mut commit => panic!("it is nowhere: {done:?}"),
        }
    }
    Ok(())
}

/// A commit waits for the archiver of an empty repository, and a checkpoint follows it. So the
/// archiver's slot begins after the commit. The commit is acknowledged only once it is stored.
#[tokio::test(flavor = "multi_thread")]
async fn new_archiver_acknowledges_nothing_before_its_first_flush() -> Result<()> {
    let root = temp_dir();
    let mut server = Server::new(root.path(), "a").await;
    let mut settings = server.primary_settings();
    let session = server.start(&settings).await?;
    run(&session, "create table t (i int)").await?;
    let rig = Rig::of(&server).await?;
    let archiver = archiver_of("main")?;
    wait_for(&mut server, &session, &mut settings).await?;
    let commit = ask(&server, "insert into t values (1)");
    tokio::pin!(commit);
    let waits = until("the commit waits", async || Ok(ask(&server, WAITING).await? == "1"));
    tokio::select! {
        done = &mut commit => panic!("nobody has it: {done:?}"),
        waits = waits => waits?,
    }
    run(&session, "checkpoint").await?;

    // Writes are blocked until the archiver has reported once, and then until the test allows them.
    let (told, (go, may)) = (Arc::new(AtomicBool::new(false)), watch::channel(false));
    let spoken = told.clone();
    let store = Arc::new(DirStore::new(rig.dir.path().join("repository")));
    let store = Wrapped::new(store, move |call| {
        let (spoken, mut may) = (spoken.clone(), may.clone());
        Box::pin(async move {
            match call.doing {
                "begin" if !spoken.load(Ordering::SeqCst) => Then::Fail("not yet"),
                "begin" => {
                    let _ = may.wait_for(|may| *may).await;
                    Then::Go
                }
                _ => Then::Go,
            }
        })
    });
    let task = rig.archive_task(&server.instance, archiver.to_string(), archiver.slot_name());
    let archive = archive_of(&task, rig.through(store).await?);
    let archiving = async {
        loop {
            let _ = archive.run(|_| told.store(true, Ordering::SeqCst)).await;
            tokio::task::yield_now().await;
        }
    };
    let said = "select flush_lsn from pg_stat_replication where application_name = 'archive-main'";
    let said = async || anyhow::Ok(ask(&server, said).await?.parse::<Lsn>().ok());
    let looking = async {
        until("the archiver has said something", async || Ok(said().await?.is_some())).await?;
        let end = session.flush_lsn().await?;
        let begin = Lsn(end.0 - end.0 % SEGMENT);
        assert!(said().await? <= Some(begin), "{:?} of {begin}", said().await?);
        assert_eq!(ask(&server, WAITING).await?, "1", "the commit waits");
        go.send_replace(true);
        anyhow::Ok(())
    };
    let both = async { tokio::try_join!(looking, commit) };
    tokio::select! {
        both = both => both.map(drop),
        () = archiving => unreachable!("it goes on for ever"),
    }
}

/// A keepalive message of the server.
const ALIVE: [u8; 23] = {
    let mut message = [0; 23];
    (message[0], message[4], message[5]) = (b'd', 22, b'k');
    message
};

/// A proxy between a server and its archiver that adds a keepalive after all WAL.
async fn keepalive_proxy(listener: UnixListener, to: PathBuf) -> Result<()> {
    loop {
        let (mut archiver, _) = listener.accept().await?;
        let mut server = UnixStream::connect(&to).await?;
        tokio::spawn(async move {
            let (mut asks, mut hears) = archiver.split();
            let (mut answers, mut asked) = server.split();
            let back = async {
                loop {
                    let mut message = vec![0; 5];
                    answers.read_exact(&mut message).await?;
                    let length =
                        u32::from_be_bytes([message[1], message[2], message[3], message[4]]);
                    message.resize(1 + length as usize, 0);
                    answers.read_exact(&mut message[5..]).await?;
                    if message.starts_with(b"d") && message.get(5) == Some(&b'w') {
                        message.extend_from_slice(&ALIVE);
                    }
                    hears.write_all(&message).await?;
                }
            };
            let there = copy(&mut asks, &mut asked);
            let _: Result<_, std::io::Error> = tokio::select! {
                ended = back => ended,
                ended = there => ended.map(drop),
            };
        });
    }
}

/// A commit is acknowledged even if its WAL is followed by a keepalive and nothing else.
#[tokio::test(flavor = "multi_thread")]
async fn commit_followed_by_a_keepalive_is_acknowledged() -> Result<()> {
    let root = temp_dir();
    let mut server = Server::new(root.path(), "a").await;
    let mut settings = server.primary_settings();
    let session = server.start(&settings).await?;
    run(&session, "create table t (i int)").await?;
    let rig = Rig::of(&server).await?;
    let archiver = archiver_of("main")?;
    let mut instance = server.instance.clone();
    instance.layout.run_dir = rig.dir.path().to_owned();
    let socket = format!(".s.PGSQL.{}", instance.port);
    let listener = UnixListener::bind(rig.dir.path().join(&socket))?;
    let between = keepalive_proxy(listener, server.instance.layout.run_dir.join(&socket));
    let task = rig.archive_task(&instance, archiver.to_string(), archiver.slot_name());
    let archive = archive_of(&task, rig.repository.clone());
    let archiving = archive.run(|_| {});
    wait_for(&mut server, &session, &mut settings).await?;
    let committing = async {
        let begun = Instant::now();
        for number in 0..5 {
            ask(&server, &format!("insert into t values ({number})")).await?;
        }
        // An idle server writes WAL every 15 s, which would eventually acknowledge it anyway.
        let took = begun.elapsed();
        assert!(took < Duration::from_secs(12), "five commits took {took:?}");
        anyhow::Ok(())
    };
    tokio::select! {
        committed = committing => committed,
        ended = archiving => Err(ended.unwrap_err().into()),
        ended = between => ended,
    }
}
