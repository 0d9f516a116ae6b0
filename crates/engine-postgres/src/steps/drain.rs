//! Drains the clients of a primary before its demotion. Routers migrate their sessions between two
//! transactions. Other clients get time to finish their work.

use super::{POLL, PostgresJob};
use sempre_engine::{DRAIN_QUIET_FOR, DRAIN_USUAL_ACK_TIME, Drained};
use sempre_member::Applied;
use sempre_postgres::{ServerRole, Session};
use std::time::{Duration, SystemTime};
use tokio::time::{Instant, sleep};

/// After this time, a forced demotion assumes that all routers know of it.
const DRAIN_ACK_TIMEOUT: Duration = Duration::from_millis(200);
/// New connections are refused if draining takes longer than this.
const DRAIN_CLOSED_AFTER: Duration = Duration::from_millis(500);

/// One sample of the client connections.
struct Sample {
    /// The time since the demotion began.
    since_start: Duration,
    /// The time since a client was last busy.
    quiet: Duration,
    /// The demotion can be postponed, and a router may still begin a transaction.
    awaits_router: bool,
    /// All routers have acknowledged. Only work that began before that counts as busy.
    all_acknowledged: bool,
    /// How long that took. A router may need as long to read the state of a session whose last
    /// transaction has just ended.
    round_trip: Duration,
    clients: i64,
    /// The previous sample had more clients.
    leaving: bool,
    busy: i64,
}

impl Sample {
    /// Whether the remaining clients can be disconnected, because they are idle or not routed.
    fn is_drained(&self) -> bool {
        let acknowledged = self.all_acknowledged && !self.leaving && self.quiet >= self.round_trip
            || self.since_start >= DRAIN_USUAL_ACK_TIME && self.quiet >= DRAIN_QUIET_FOR
            || self.since_start >= DRAIN_ACK_TIMEOUT;
        self.busy == 0 && !self.awaits_router && (self.clients == 0 || acknowledged)
    }
}

impl PostgresJob {
    /// Waits for the clients, at most for the pause from when the demotion `began`.
    pub(crate) async fn drain(&mut self, session: &Session, began: Instant) -> Drained {
        let may_postpone = self.record.postponable.is_some();
        let mut has_second_round = may_postpone;
        let limit = Duration::from_millis(self.record.pause_ms());
        let (mut quiet, mut last) = (began, 0);
        // When all routers had acknowledged, by the local clock, and a slightly later time by the
        // server's clock.
        let (mut acknowledged, mut before): (Option<Instant>, Option<SystemTime>) = (None, None);
        while began.elapsed() < limit {
            if acknowledged.is_none() && self.routers_acknowledged() {
                acknowledged = Some(Instant::now());
            }
            if before.is_none()
                && acknowledged.is_some_and(|at| at.elapsed() >= self.quiet_time(at - began))
            {
                before = session.clock().await.ok();
            }
            let Ok((clients, busy)) = session.client_counts(before).await else { break };
            let may_get_more = acknowledged.is_none() || clients > 0 && before.is_none();
            if busy > 0 {
                quiet = Instant::now();
            }
            let sample = Sample {
                since_start: began.elapsed().saturating_sub(self.distant_ack_time()),
                quiet: quiet.elapsed(),
                awaits_router: may_postpone && may_get_more,
                all_acknowledged: before.is_some(),
                round_trip: acknowledged.map_or(Duration::ZERO, |at| at - began),
                clients,
                leaving: clients < last,
                busy,
            };
            let ms = began.elapsed().as_millis();
            if sample.is_drained() {
                let rest = if clients == 0 { Ok(Vec::new()) } else { session.open_work().await };
                let Ok(rest) = rest else { break };
                // Between its transactions, a schema migration holds only an advisory lock.
                let holders = rest.iter().filter(|it| !it.is_exempt && it.transaction.is_none());
                let long: Vec<u32> = holders.map(|it| it.id).collect();
                if may_postpone && !long.is_empty() {
                    return Drained::Unfinished { long };
                }
                // A starved backend starts a router's statement late, and so looks like a direct one.
                if has_second_round && rest.iter().any(|it| !it.is_exempt) {
                    (has_second_round, before) = (false, None);
                    continue;
                }
                tracing::info!(
                    clients,
                    ms,
                    all_acknowledged = sample.all_acknowledged,
                    "clients are drained"
                );
                let interrupted = rest.iter().filter(|it| it.transaction.is_some()).count();
                return Drained::Finished { interrupted };
            }
            last = clients;
            // A primary that may resume keeps accepting direct connections.
            if sample.since_start >= DRAIN_CLOSED_AFTER && !may_postpone {
                self.refuse_new_clients().await;
            }
            if began.elapsed() + POLL >= limit {
                tracing::warn!(clients, busy, ms, "the drain timed out");
            }
            sleep(POLL / 2).await;
        }
        Drained::Unfinished { long: Vec::new() }
    }

    /// Refuses new connections while the last clients finish. This is not done at the start of the
    /// drain, because a reload adds work to every session that the switchover waits for.
    async fn refuse_new_clients(&mut self) {
        if !self.applied.admitted {
            return;
        }
        let next = Applied { admitted: false, ..self.applied.clone() };
        let closed = async {
            self.configure(ServerRole::Primary, next).await?;
            self.reload().await
        };
        if let Err(error) = closed.await {
            self.applied.admitted = false;
            tracing::warn!(
                error = format!("{error:#}"),
                "could not refuse new connections during the drain"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    /// One idle client, 30 ms after the demotion began.
    fn sample() -> Sample {
        Sample {
            since_start: 30 * MS,
            quiet: 30 * MS,
            awaits_router: false,
            all_acknowledged: false,
            round_trip: 5 * MS,
            clients: 1,
            leaving: false,
            busy: 0,
        }
    }

    #[test]
    fn drain_ends_after_routers_have_migrated_their_sessions() {
        for (why, is_drained, sample) in [
            ("a router may still begin a transaction", false, sample()),
            ("no client is connected", true, Sample { clients: 0, ..sample() }),
            ("all routers have acknowledged", true, Sample { all_acknowledged: true, ..sample() }),
            (
                "a transaction from before",
                false,
                Sample { all_acknowledged: true, busy: 1, ..sample() },
            ),
            (
                "a distant router has yet to read a session's state",
                false,
                Sample { all_acknowledged: true, round_trip: 40 * MS, ..sample() },
            ),
            (
                "routers are migrating sessions",
                false,
                Sample { all_acknowledged: true, leaving: true, ..sample() },
            ),
            (
                "the usual acknowledgement time has passed",
                true,
                Sample { since_start: 60 * MS, ..sample() },
            ),
            (
                "a client was busy recently",
                false,
                Sample { since_start: 60 * MS, quiet: 5 * MS, ..sample() },
            ),
            (
                "the acknowledgement timeout has passed",
                true,
                Sample { since_start: 200 * MS, quiet: MS, ..sample() },
            ),
            (
                "a late router counts as busy",
                false,
                Sample { since_start: 900 * MS, awaits_router: true, ..sample() },
            ),
            (
                "a late router may still connect",
                false,
                Sample { clients: 0, awaits_router: true, ..sample() },
            ),
            (
                "a client is still busy",
                false,
                Sample { since_start: 200 * MS, busy: 1, ..sample() },
            ),
        ] {
            assert_eq!(sample.is_drained(), is_drained, "{why}");
        }
    }
}
