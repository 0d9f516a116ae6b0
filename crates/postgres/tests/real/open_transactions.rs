//! Tests of what a promoted standby knows about the transactions of its former primary.

use crate::{
    rejoining::pair,
    servers::{caught_up, temp_dir, until},
};
use anyhow::Result;
use sempre_postgres::Session;

/// Begins a transaction that writes, and returns its ID.
async fn begin(session: &Session) -> Result<u64> {
    let sql = "BEGIN; INSERT INTO held VALUES (1); SELECT pg_current_xact_id()";
    Ok(session.texts(sql, &[]).await?.concat().concat().parse()?)
}

#[tokio::test]
async fn transaction_held_its_locks_unless_a_commit_follows_its_abort() -> Result<()> {
    let root = temp_dir();
    let (mut a, mut b) = pair(root.path()).await?;
    let (on_a, other, on_b) = (a.session().await?, a.session().await?, b.session().await?);
    on_a.execute("CREATE TABLE held (id int)").await?;
    let open = begin(&other).await?;
    let aborted_early = begin(&on_a).await?;
    on_a.execute("ROLLBACK; INSERT INTO held VALUES (2)").await?;
    let aborted_last = begin(&on_a).await?;
    // The checkpoint flushes the abort record.
    on_a.execute("ROLLBACK").await?;
    on_a.checkpoint().await?;
    caught_up(&on_a, &on_b).await?;
    b.reconfigure(&on_b, &b.standby_settings(None)).await?;
    until("b is fenced", async || Ok(on_b.fence_position().await?.is_some())).await?;
    let unreplicated = begin(&on_a).await?;

    let (_, end) = on_b.position().await?;
    until("b has replayed its WAL", async || {
        Ok(on_b.replay_state().await?.is_some_and(|state| !state.lags(end)))
    })
    .await?;
    let known = on_b.open_transactions(end).await?.unwrap();
    on_b.promote().await?;
    for (id, expected) in
        [(open, true), (aborted_early, false), (aborted_last, true), (unreplicated, true)]
    {
        assert_eq!(known.held_locks(&on_b, id).await?, expected, "{id}; {open} was open");
    }

    let client = b.session().await?;
    begin(&client).await?;
    client.execute("ROLLBACK").await?;
    begin(&client).await?;
    assert!(known.is_latest(&on_b).await?, "nothing has committed");
    client.execute("SET LOCAL synchronous_commit = off; COMMIT").await?;
    assert!(!known.is_latest(&on_b).await?);
    Ok(())
}
