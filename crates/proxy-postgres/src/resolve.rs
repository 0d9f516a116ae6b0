//! Determines the outcome of a commit whose response was lost.
//!
//! The router looks up the transaction id on the new primary. The id alone is not enough, because
//! the new primary reuses the id of a transaction that never reached it. The router therefore also
//! records the LSN of a WAL record that contains the id. A server whose recovery ended before that
//! LSN has never seen the transaction. A server whose recovery passed that LSN knows the id, and
//! cannot have reused it.
//!
//! `pg_last_wal_replay_lsn()` keeps its value when recovery ends. That value applies only if
//! exactly one recovery has happened since. After a change of primary, the generation shows this,
//! provided that the server has not crashed since. After a crash, it no longer reports received
//! WAL.
//!
//! A commit is reported only when the standbys have it too. A barrier transaction waits for them.

use crate::{
    exchange::{Exchange, Responses, texts},
    internal_query::BARRIER_TEXT,
    server_loss::{LostServer, unknown_fatal},
    session::{Identity, Session, SessionEnd, Xid},
};
use sempre_wire::pg::{Backend, Side, write};
use std::time::Duration;
use tokio::time::{self, Instant};

/// How long to wait for a transaction that is still in progress. Its old backend may be waiting for
/// standbys.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(30);
/// The pause between two status queries.
const PROGRESS_PAUSE: Duration = Duration::from_millis(50);

/// The outcome of a commit.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Committed,
    RolledBack,
    /// Contains the reason.
    Unknown(String),
}

/// The recovery status of the new server.
#[derive(Debug, PartialEq, Eq)]
struct Recovery<'a> {
    /// The LSN at which recovery ended; empty if there was no recovery.
    replayed: &'a str,
    /// The server received WAL before it became the primary, and has not crashed since.
    received: bool,
    /// Recovery ended before the record that contains the id.
    before: bool,
}

/// The outcome that the recovery status implies. `None`: the id can be looked up on the server.
fn judge(identity: &Identity, changes: u64, recovery: &Recovery<'_>) -> Option<Outcome> {
    match changes {
        // The same server, and no recovery since.
        0 if recovery.replayed == identity.replayed => None,
        0 if recovery.replayed.is_empty() => {
            Some(Outcome::Unknown("the server does not report where its recovery ended".into()))
        }
        0 if recovery.before => Some(Outcome::RolledBack),
        0 => None,
        1 if !recovery.received || recovery.replayed.is_empty() => Some(Outcome::Unknown(
            "the new primary was restarted, and no longer reports the position of its promotion"
                .into(),
        )),
        1 if recovery.before => Some(Outcome::RolledBack),
        1 => None,
        _ => Some(Outcome::Unknown("the primary has changed more than once".into())),
    }
}

impl Session<'_> {
    /// Determines the outcome of the COMMIT that was sent to the lost server.
    pub(crate) async fn resolve(&mut self, lost: &LostServer) -> Result<Outcome, SessionEnd> {
        let identity = match self.transaction.take_xid() {
            // NOTIFY assigns an id only during the commit.
            Xid::None if !self.transaction.is_stale() => {
                return Ok(Outcome::Unknown(
                    "the transaction changed no rows, but may have sent notifications".into(),
                ));
            }
            Xid::Known(identity) => identity,
            Xid::None | Xid::Unknown | Xid::Asked => {
                return Ok(Outcome::Unknown(
                    "the server was lost before the transaction id was known".into(),
                ));
            }
        };
        let give_up = Instant::now() + PROGRESS_TIMEOUT;
        loop {
            self.attach().await.map_err(no_server_for_lookup)?;
            let Some(link) = &self.link else { continue };
            let cut = link.ticket.cut.clone();
            let outcome = cut.during(self.query_outcome(&identity, lost)).await.flatten();
            match outcome {
                Some(Ok(outcome)) => {
                    tracing::info!(
                        xid = identity.xid,
                        ?outcome,
                        "resolved the outcome of an in-flight commit"
                    );
                    return Ok(outcome);
                }
                // In progress.
                Some(Err(())) => {}
                // This server is lost too.
                None => self.link = None,
            }
            self.give_way().await;
            if Instant::now() >= give_up {
                return Ok(Outcome::Unknown("the transaction is still in progress".into()));
            }
            time::sleep(PROGRESS_PAUSE).await;
        }
    }

    async fn query_outcome(
        &mut self,
        identity: &Identity,
        lost: &LostServer,
    ) -> Option<Result<Outcome, ()>> {
        let link = self.link.as_mut()?;
        let changes = link.generation.0.saturating_sub(lost.generation.0);
        if changes == 0 && link.member != lost.member {
            return Some(Ok(Outcome::Unknown("another server has the same generation".into())));
        }
        let mut exchange =
            Exchange::new(&mut link.stream, Side::Backend, std::mem::take(&mut link.kept));
        let text = b"select pg_catalog.pg_last_wal_replay_lsn(), \
              pg_catalog.pg_last_wal_receive_lsn() is not null, \
              coalesce(pg_catalog.pg_last_wal_replay_lsn() < $1::pg_catalog.pg_lsn, false)";
        let answers = ask(&mut exchange, text, &[&identity.lsn]).await?;
        let row = answers.rows.first()?;
        let recovery = Recovery {
            replayed: row.first()?.as_deref().unwrap_or_default(),
            received: row.get(1)?.as_deref() == Some("t"),
            before: row.get(2)?.as_deref() == Some("t"),
        };
        let judged = judge(identity, changes, &recovery);
        let outcome = match judged {
            Some(outcome) => Ok(outcome),
            None => {
                let text = b"select pg_catalog.pg_xact_status($1::pg_catalog.xid8)";
                let answers = ask(&mut exchange, text, &[&identity.xid]).await?;
                if let Some((_, _, message)) = answers.errors.first() {
                    Ok(Outcome::Unknown(format!("the new primary reported: {message}")))
                } else {
                    match answers.rows.first()?.first()?.as_deref() {
                        Some("committed") => Ok(Outcome::Committed),
                        Some("aborted") => Ok(Outcome::RolledBack),
                        Some("in progress") => Err(()),
                        _ => Ok(Outcome::Unknown("the transaction is too old".into())),
                    }
                }
            }
        };
        link.kept = exchange.rest();
        if outcome != Ok(Outcome::Committed) {
            return Some(outcome);
        }
        // The wait for the standbys commits a transaction, which would fail the replays of others.
        self.give_way().await;
        let link = self.link.as_mut()?;
        let mut exchange =
            Exchange::new(&mut link.stream, Side::Backend, std::mem::take(&mut link.kept));
        let outcome = committed_safely(&mut exchange).await;
        link.kept = exchange.rest();
        outcome
    }
}

/// The error when no server is available for the lookup. The connection error alone would suggest
/// to the client that nothing was committed.
fn no_server_for_lookup(not: SessionEnd) -> SessionEnd {
    let why = match not {
        SessionEnd::Silent => return SessionEnd::Silent,
        SessionEnd::Error(error) => format!("{}: {}", error.message, error.detail),
        SessionEnd::Raw(raw) => match Backend::decode(b'E', raw.get(5..).unwrap_or_default()) {
            Ok(Backend::ErrorResponse(fields)) => {
                format!("the server reported: {}", texts(&fields).1)
            }
            _ => "the server rejected the session".into(),
        },
    };
    SessionEnd::Error(unknown_fatal(why.trim_end_matches(['.', ':', ' '])))
}

/// The statement is named, so that the client's unnamed statement survives.
const NAME: &[u8] = b"sempre_question";

/// Runs one query. `None`: the server is lost.
pub(crate) async fn ask(
    exchange: &mut Exchange<'_>,
    text: &[u8],
    values: &[&str],
) -> Option<Responses> {
    let values: Vec<_> = values.iter().map(|value| Some(value.as_bytes())).collect();
    let mut request = Vec::new();
    // The statement still exists if an earlier query failed.
    write::close_statement(&mut request, NAME);
    write::parse(&mut request, NAME, text, &[]);
    write::bind(&mut request, b"", NAME, &values);
    write::execute(&mut request, b"", 0);
    write::close_statement(&mut request, NAME);
    write::sync(&mut request);
    exchange.ask(&request, 1).await.ok()
}

/// Waits until the standbys have the commit, because the backend that waited for them is gone.
/// `Err`: the commit is not confirmed yet.
async fn committed_safely(exchange: &mut Exchange<'_>) -> Option<Result<Outcome, ()>> {
    let answers = ask(exchange, BARRIER_TEXT, &[]).await?;
    Some(match answers.errors.first() {
        Some((_, _, message)) => Ok(Outcome::Unknown(format!(
            "could not confirm that the standbys have the commit: {message}"
        ))),
        None if answers.unsafe_commit => Err(()),
        None => Ok(Outcome::Committed),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use sempre_wire::pg::{ErrorResponse, sqlstate};

    fn identity() -> Identity {
        Identity { xid: "7".into(), lsn: "0/5".into(), replayed: "0/1".into() }
    }

    #[test]
    fn xid_is_looked_up_only_if_recovery_passed_its_record() {
        let ask = |changes, replayed, received, before| {
            judge(&identity(), changes, &Recovery { replayed, received, before })
        };
        // The same server, which has not crashed, knows the id.
        assert_eq!(ask(0, "0/1", false, true), None);
        // After a crash, the end of recovery decides.
        assert_eq!(ask(0, "0/4", false, true), Some(Outcome::RolledBack));
        assert_eq!(ask(0, "0/6", false, false), None);
        // A standby was promoted.
        assert_eq!(ask(1, "0/4", true, true), Some(Outcome::RolledBack));
        assert_eq!(ask(1, "0/6", true, false), None);
        // The new primary crashed, or the primary changed twice.
        assert!(matches!(ask(1, "0/9", false, false), Some(Outcome::Unknown(_))));
        assert!(matches!(ask(2, "0/9", true, false), Some(Outcome::Unknown(_))));
    }

    #[test]
    fn failed_lookup_reports_unknown_outcome() {
        let full = ErrorResponse::fatal(sqlstate::TOO_MANY_CONNECTIONS, "full", "No room.", "");
        for (not, why) in [
            (SessionEnd::Raw(full.encode()), "the server reported: full."),
            (SessionEnd::Error(full), "full: No room."),
        ] {
            let SessionEnd::Error(error) = no_server_for_lookup(not) else { panic!("{why}") };
            let ErrorResponse { code, detail, .. } = error;
            assert_eq!((code, &detail[..]), (sqlstate::TRANSACTION_RESOLUTION_UNKNOWN, why));
        }
    }
}
