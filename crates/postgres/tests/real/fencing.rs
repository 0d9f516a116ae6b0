//! Tests of cloning, monitoring and fencing a standby.

use crate::servers::{Server, caught_up, member, secrets, temp_dir, until};
use anyhow::Result;
use sempre_model::{Lsn, observation::Role};
use sempre_postgres::{CloneOptions, DataDir, Error};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Mutex,
};

#[tokio::test]
async fn a_clone_streams_and_a_fence_stops_it_exactly() -> Result<()> {
    let root = temp_dir();
    let mut a = Server::new(root.path(), "a").await;
    let mut b = Server::empty(root.path(), "b");
    let on_a = a.start(&a.primary_settings()).await?;
    on_a.execute("CREATE TABLE t (n int); INSERT INTO t SELECT generate_series(1, 1000)").await?;

    // Slots.
    let others: BTreeSet<_> = [member("b"), member("x-1")].into();
    assert_eq!(on_a.ensure_slots(&others).await?, ["sempre_b", "sempre_x_1"]);
    assert!(on_a.ensure_slots(&others).await?.is_empty());
    assert!(on_a.slots().await?.iter().all(|s| s.restart_lsn > Lsn(0)));
    let others: BTreeSet<_> = [member("b")].into();
    assert_eq!(on_a.ensure_slots(&others).await?, ["sempre_x_1"]);

    // An interrupted clone leaves nothing that looks complete.
    let options = CloneOptions { slot: Some("sempre_b".into()), max_rate_kib: Some(1024) };
    let source = a.as_upstream();
    let slow = b.instance.clone_from(&source, &options, |_| ());
    let slow = tokio::time::timeout(std::time::Duration::from_millis(700), slow).await;
    assert!(slow.is_err(), "{slow:?}");
    assert_eq!(b.instance.inspect(), DataDir::Missing);

    let seen = Mutex::new(Vec::new());
    let options = CloneOptions { slot: Some("sempre_b".into()), ..CloneOptions::default() };
    until("the slot is free again", async || {
        Ok(on_a.slots().await?.iter().all(|s| s.active_pid.is_none()))
    })
    .await?;
    b.instance.clone_from(&source, &options, |p| seen.lock().unwrap().push(p)).await?;
    let seen = seen.into_inner()?;
    assert!(seen.last().is_some_and(|p| Some(p.done_bytes) >= p.total_bytes), "{seen:?}");

    // The standby streams.
    let on_b = b.start(&b.standby_settings(Some(&a))).await?;
    caught_up(&on_a, &on_b).await?;
    until("it streams", async || {
        let seen = on_a.observe().await?.downstreams.remove(&member("b"));
        let flushed = seen.is_some_and(|s| s.state == "streaming" && s.flush_lsn > Lsn(0));
        Ok(flushed && on_b.observe().await?.streaming_from.is_some())
    })
    .await?;
    let (of_a, of_b) = (on_a.observe().await?, on_b.observe().await?);
    assert_eq!((of_a.role, of_b.role), (Role::Primary, Role::Standby));
    assert_eq!((of_a.timeline.0, of_b.timeline.0), (1, 1));
    assert_eq!(of_a.system_identifier, of_b.system_identifier);
    assert_eq!(of_b.streaming_from, Some(member("a")));
    assert_eq!(of_b.sender_host.as_deref(), Some("127.0.0.1"));
    assert!(of_b.receiver_age_ms.is_some());
    assert_eq!(of_a.downstreams.len(), 1);
    let seen = &of_a.downstreams[&member("b")];
    assert_eq!(seen.state, "streaming");
    assert_eq!(seen.client_addr.as_deref(), Some("127.0.0.1"));
    assert!(of_a.redo_bytes > 0);

    // The standby reconnects after its walsender is terminated.
    assert_eq!(on_a.terminate_walsender(&member("b"), Some("10.0.0.1")).await?, 0);
    assert_eq!(on_a.terminate_walsender(&member("b"), None).await?, 1);
    until("it streams again", async || {
        Ok(on_a.observe().await?.downstreams.contains_key(&member("b")))
    })
    .await?;

    // A slot on a standby does not retain WAL forever.
    on_b.ensure_slots(&[member("a")].into()).await?;
    let kept = on_b.slots().await?[0].restart_lsn;
    on_a.execute("INSERT INTO t SELECT generate_series(1, 1000)").await?;
    caught_up(&on_a, &on_b).await?;
    let positions = BTreeMap::from([(member("a"), Lsn::MAX)]);
    assert_eq!(on_b.advance_slots(&positions, &Default::default()).await?, 1);
    assert!(on_b.slots().await?[0].restart_lsn > kept);

    // Fencing is refused while an upstream is configured.
    assert!(matches!(on_b.fence_position().await, Err(Error::DataDir { .. })));

    // Fencing under write load.
    let load = tokio::spawn(async move {
        for _ in 0..200 {
            on_a.execute("INSERT INTO t SELECT generate_series(1, 50)").await?;
        }
        anyhow::Ok(on_a)
    });
    b.reconfigure(&on_b, &b.standby_settings(None)).await?;
    let fenced = Mutex::new(None);
    until("it is fenced", async || {
        *fenced.lock().unwrap() = on_b.fence_position().await?;
        Ok(fenced.lock().unwrap().is_some())
    })
    .await?;
    let (timeline, lsn) = fenced.into_inner()?.unwrap();
    assert_eq!(timeline.0, 1);
    let on_a = load.await??;
    assert!(on_a.flush_lsn().await? > lsn, "the primary went on");

    // Replay reaches exactly the fenced position.
    until("all is replayed", async || Ok(on_b.observe().await?.replay_lsn >= lsn)).await?;
    assert_eq!(on_b.observe().await?.replay_lsn, lsn);
    assert_eq!(on_b.fence_position().await?, Some((timeline, lsn)));
    assert!(on_b.observe().await?.streaming_from.is_none());

    // The position is the same after a crash.
    drop(on_b);
    b.crash();
    assert_eq!(b.instance.end_of_wal().await?, (timeline, lsn));
    let on_b = b.start(&b.standby_settings(None)).await?;
    assert_eq!(on_b.fence_position().await?, Some((timeline, lsn)));
    assert_eq!(on_b.observe().await?.timeline, timeline);

    // The promoted standby continues from exactly that position.
    on_b.promote().await?;
    on_b.checkpoint().await?;
    let history = b.instance.history_of(&b.as_upstream(), &secrets().admin).await?;
    assert_eq!(history.ancestors, [(timeline, lsn)]);
    assert_eq!(on_b.observe().await?.role, Role::Primary);
    Ok(())
}

#[tokio::test]
async fn slot_that_another_session_has_just_created_does_not_stop_the_others() -> Result<()> {
    let root = temp_dir();
    let mut a = Server::new(root.path(), "a").await;
    let first = a.start(&a.primary_settings()).await?;
    let second = a.session().await?;
    let wanted = BTreeSet::from(["b", "c", "d", "e"].map(member));
    tokio::try_join!(first.ensure_slots(&wanted), second.ensure_slots(&wanted))?;
    assert_eq!(first.slots().await?.len(), wanted.len());
    Ok(())
}
