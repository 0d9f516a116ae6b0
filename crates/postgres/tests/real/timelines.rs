//! Tests that two promotions never choose the same timeline, even if neither knows of the other.

use crate::servers::{Server, member, temp_dir, until};
use anyhow::Result;
use sempre_model::{
    ClusterState, Command, Generation, Member, MemberKind, Timeline, command::Change, member::Ports,
};
use sempre_postgres::{CloneOptions, Session};

/// A standby of `of` that streams.
async fn standby(root: &std::path::Path, name: &str, of: &Server) -> Result<(Server, Session)> {
    let mut server = Server::empty(root, name);
    server.instance.clone_from(&of.as_upstream(), &CloneOptions::default(), |_| ()).await?;
    let session = server.start(&server.standby_settings(Some(of))).await?;
    until("it streams", async || Ok(session.observe().await?.streaming_from.is_some())).await?;
    Ok((server, session))
}

/// Fences a standby, as before every promotion.
async fn fence(server: &Server, session: &Session) -> Result<()> {
    server.reconfigure(session, &server.standby_settings(None)).await?;
    until("it is fenced", async || Ok(session.fence_position().await?.is_some())).await
}

/// Promotes as the agent does for `generation`, and returns the new timeline.
async fn promote(server: &Server, session: &Session, generation: Generation) -> Result<Timeline> {
    server.instance.reserve_timelines(Timeline(u32::try_from(generation.0)?))?;
    session.promote().await?;
    session.checkpoint().await?;
    Ok(session.position().await?.0)
}

/// The first generation of a cluster whose first primary has this data.
fn first_generation(server: &Server) -> Result<Generation> {
    let mut record = ClusterState::default();
    let put = Member {
        name: member("a"),
        node: 1,
        kind: MemberKind::Data,
        paths: vec![sempre_model::Path { host: "127.0.0.1".into() }],
        ports: Ports::default(),
        zone: None,
        tags: Default::default(),
        own_certificate: false,
    };
    let put = Change::PutMember { member: Box::new(put), token_hash: None };
    let timeline = server.instance.control_data()?.timeline;
    let bootstrap = Change::Bootstrap { primary: member("a"), timeline };
    for change in [put, bootstrap] {
        record.apply(&Command { at_unix_ms: 1, change })?;
    }
    assert_eq!(record.history[0].timeline, timeline);
    Ok(record.generation)
}

/// Promotes two standbys of `primary` at different generations. The second does not know of the
/// first.
async fn two_promotions(root: &std::path::Path, primary: &mut Server) -> Result<[Timeline; 2]> {
    let first = first_generation(primary)?.next();
    let on_primary = primary.session().await?;
    on_primary.ensure_slots(&[member("b"), member("c")].into()).await?;
    let (b, on_b) = standby(root, "b", primary).await?;
    let (c, on_c) = standby(root, "c", primary).await?;
    fence(&b, &on_b).await?;
    fence(&c, &on_c).await?;
    let timelines = [promote(&b, &on_b, first).await?, promote(&c, &on_c, first.next()).await?];
    // Each timeline equals its generation, which is unique.
    assert_eq!(timelines.map(|t| u64::from(t.0)), [first.0, first.0 + 1]);
    Ok(timelines)
}

#[tokio::test]
async fn promoted_standby_logs_no_configuration_errors() -> Result<()> {
    let root = temp_dir();
    let mut a = Server::new(root.path(), "a").await;
    a.start(&a.primary_settings()).await?.ensure_slots(&[member("b")].into()).await?;
    let (b, on_b) = standby(root.path(), "b", &a).await?;
    on_b.promote().await?;
    b.reconfigure(&on_b, &b.primary_settings()).await?;
    let check = "DO $$ BEGIN ASSERT NOT EXISTS (SELECT FROM pg_file_settings WHERE error IS NOT NULL); END $$";
    on_b.execute(check).await?;
    Ok(())
}

#[tokio::test]
async fn two_standbys_promoted_at_different_generations_get_different_timelines() -> Result<()> {
    let root = temp_dir();
    let mut a = Server::new(root.path(), "a").await;
    a.start(&a.primary_settings()).await?;
    assert_eq!(two_promotions(root.path(), &mut a).await?, [Timeline(2), Timeline(3)]);
    Ok(())
}

mod full {
    use super::*;

    #[tokio::test]
    async fn timelines_differ_after_adoption_on_a_high_timeline() -> Result<()> {
        let root = temp_dir();
        let mut a = Server::new(root.path(), "a").await;
        // The server was restored and promoted twice before its adoption.
        for expected in [2, 3] {
            let session = a.start(&a.standby_settings(None)).await?;
            session.promote().await?;
            session.checkpoint().await?;
            assert_eq!(session.position().await?.0, Timeline(expected));
            a.stop();
        }
        a.start(&a.primary_settings()).await?;
        assert_eq!(two_promotions(root.path(), &mut a).await?, [Timeline(4), Timeline(5)]);
        Ok(())
    }
}
