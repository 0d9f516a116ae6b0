//! Keeps two SQL nodes from running the same event.

use super::{
    connect, is_primary,
    saved::{self, Saved},
    store,
};
use crate::{
    audit::{PEER_TIMEOUT, sample},
    config::sql_node_id,
    definitions::{self, Definition},
    member::NdbMember,
    sql_node::rows,
};
use anyhow::{Result, ensure};
use sempre_model::MemberId;
use sempre_mysql::Session;
use tokio::time::timeout;

/// The peer call that stops the event scheduler of a failed primary.
pub const STOP_EVENTS: &str = "ndb/stop-events";

/// Answers [`STOP_EVENTS`].
pub async fn stop_events(member: &NdbMember) -> Result<()> {
    let mut session = connect(member).await?;
    let _round = member.catalog.memory.lock().await;
    let (head, saved) = (store::head(&mut session).await?, Saved::read(member)?);
    ensure!(head.term == 0 || head.term != saved.term, "the SQL node owns the catalog");
    session.set_scheduler(false).await?;
    Ok(())
}

/// Stops the schedulers of failed primaries. Returns a member whose SQL node is connected to the data
/// nodes, and whose agent is unreachable or has not stopped its scheduler.
pub async fn stop_other_schedulers(
    member: &NdbMember,
    session: &mut Session,
) -> Result<Option<MemberId>> {
    let connected = rows(session, "SELECT node_id FROM ndbinfo.processes").await?;
    // A member loses its mark only after it has stopped its scheduler.
    let unfinished = store::head(session).await?.unfinished;
    let (state, reachable) = (member.record(), member.reachable_members());
    for (id, place) in state.ndb.nodes() {
        let other = &place.member;
        if *other == member.config.name || !connected.contains(&[sql_node_id(id).to_string()]) {
            continue;
        }
        let stop = timeout(PEER_TIMEOUT, member.call_raw(other, STOP_EVENTS, &()));
        if !reachable.contains(other)
            || unfinished & store::bit(id) != 0 && !matches!(stop.await, Ok(Ok(_)))
        {
            return Ok(Some(other.clone()));
        }
    }
    Ok(None)
}

/// Starts the event scheduler if this node is the owner. No other scheduler may be running.
pub async fn start_scheduler(member: &NdbMember, session: &mut Session) -> Result<()> {
    let _round = member.catalog.memory.lock().await;
    let mut saved = Saved::read(member)?;
    let head = store::head(session).await?;
    if !is_primary(member) || head.version != 0 && (head.term == 0 || head.term != saved.term) {
        return Ok(());
    }
    if saved.doubts_events {
        expire_events(member, session).await?;
        saved.doubts_events = false;
        saved.write(member)?;
    }
    session.set_scheduler(true).await?;
    Ok(())
}

/// Keeps the one-time events that are due from running, because the previous primary may have run them.
async fn expire_events(member: &NdbMember, session: &mut Session) -> Result<()> {
    let query = "SELECT EVENT_SCHEMA, EVENT_NAME FROM information_schema.EVENTS \
        WHERE STATUS = 'ENABLED' AND CONVERT_TZ(EXECUTE_AT, TIME_ZONE, '+00:00') <= UTC_TIMESTAMP()";
    let mut due = Vec::new();
    for [schema, name] in rows(session, query).await? {
        let statements = definitions::program(session, "EVENT", &schema, &name).await?;
        due.push(Definition { name: format!("event {schema}.{name}"), statements });
    }
    if due.is_empty() {
        return Ok(());
    }
    let why = "these events were due at a failover, and the new primary did not run them, because the old one may have";
    saved::ask_for_review(member, why, &due)?;
    // An event that is created after its second is dropped or disabled, as one that has run is.
    session.run(["DO SLEEP(1)"]).await?;
    let errors = definitions::create(session, &due).await?;
    ensure!(errors.is_empty(), "{}", sample(&errors));
    Ok(())
}
