//! Tests of replay reports, and of control of a server without a free connection.

use crate::servers::{Server, caught_up, client, member, secrets, temp_dir, until};
use anyhow::Result;
use sempre_postgres::{CloneOptions, ReplayWait};

#[tokio::test]
async fn standby_reports_replay_and_the_cause_of_a_replication_failure() -> Result<()> {
    let root = temp_dir();
    let mut a = Server::new(root.path(), "a").await;
    let mut b = Server::empty(root.path(), "b");
    let on_a = a.start(&a.primary_settings()).await?;
    on_a.ensure_slots(&[member("b")].into()).await?;
    b.instance.clone_from(&a.as_upstream(), &CloneOptions::default(), |_| ()).await?;
    let on_b = b.start(&b.standby_settings(Some(&a))).await?;
    let before = on_a.clock().await?.duration_since(std::time::UNIX_EPOCH)?.as_millis() as u64;
    on_a.execute("CREATE TABLE t ()").await?;
    caught_up(&on_a, &on_b).await?;
    let seen = on_b.observe().await?;
    assert!(seen.replay.last_commit_unix_ms >= Some(before), "{:?}", seen.replay);
    assert_eq!((seen.replay.paused, seen.replication_error), (false, None));
    assert_eq!((seen.standby_limits["max_connections"], seen.standby_limits.len()), (20, 5));

    on_b.execute("SELECT pg_wal_replay_pause()").await?;
    assert!(on_b.observe().await?.replay.paused);
    assert_eq!(on_b.replay_state().await?.unwrap().wait, Some(ReplayWait::Pause));
    on_b.resume_replay().await?;

    on_a.execute("ALTER ROLE sempre_replication PASSWORD 'other'").await?;
    on_a.terminate_walsender(&member("b"), None).await?;
    until("the cause is reported", async || {
        let error = on_b.observe().await?.replication_error;
        Ok(error.is_some_and(|error| error.contains("password authentication failed")))
    })
    .await?;
    on_a.repair_roles(&on_a.audit().await?.roles, &secrets()).await?;
    until("it streams again", async || {
        let seen = on_b.observe().await?;
        Ok(seen.streaming_from.is_some() && seen.replication_error.is_none())
    })
    .await
}

#[tokio::test]
async fn sessions_work_without_a_free_connection_and_with_a_missing_library() -> Result<()> {
    let root = temp_dir();
    let mut a = Server::new(root.path(), "a").await;
    let mut settings = a.primary_settings();
    let first = a.start(&settings).await?;
    first.execute("CREATE ROLE app SUPERUSER LOGIN PASSWORD 'app'").await?;
    let mut clients = Vec::new();
    while let Ok(client) = client(&a, "app").await {
        clients.push(client);
    }
    let admin = secrets().admin;
    let local = a.instance.worker_session(&admin).await?;
    let remote = a.instance.remote_session(&a.as_upstream(), &admin).await?;
    for session in [&local, &remote] {
        assert!(session.is_fallback());
        assert_eq!(session.audit().await?.connections.used, 20);
        assert!(session.observe().await?.downstreams.is_empty());
    }
    let begun = local.begin_backup("it's a \\ label").await?;
    let ended = local.end_backup().await?;
    assert!(ended.stop > begun.start && ended.label.contains("it's a \\ label"), "{ended:?}");

    assert_eq!(a.instance.login_error(&admin, true).await, None);
    settings.admitted = false;
    settings.parameters.insert("session_preload_libraries".into(), "missing".into());
    a.reconfigure(&first, &settings).await?;
    until("clients are not admitted", async || Ok(!a.instance.admits_clients().await)).await?;
    drop(clients);
    until("the library is reported", async || {
        Ok(a.instance.login_error(&admin, true).await.is_some_and(|why| why.contains("missing")))
    })
    .await?;
    assert!(a.instance.session(&admin).await?.is_primary().await?);
    Ok(())
}

#[tokio::test]
async fn session_in_the_template_is_ended_only_when_it_is_too_old_for_a_comparison() -> Result<()> {
    let root = temp_dir();
    let mut server = Server::new(root.path(), "a").await;
    let agent = server.start(&server.primary_settings()).await?;
    let reader = server.instance.session_in(&secrets().admin, "template1").await?;
    agent.leave_template().await?;
    reader.execute("SELECT pg_sleep(3)").await?;
    agent.leave_template().await?;
    let error = reader.execute("SELECT pg_sleep(3)").await.unwrap_err().to_string();
    assert!(error.contains("terminating connection") || error.contains("closed"), "{error}");
    Ok(())
}
