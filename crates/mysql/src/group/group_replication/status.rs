//! Reads the group status of a running Group Replication member.

use super::probe::{Reachability, is_reachable};
use crate::{
    ADMIN, History, Result, Session,
    group::{GroupStatus, Stall},
    quoted,
    server::locks::WAITS_FOR_READ_LOCK,
};
use sempre_model::{GroupView, Lsn};
use serde::{Deserialize, Serialize};
use std::time::{Duration, Instant};

/// How long a server tries to join the group after it starts.
const TRIES_FOR: Duration = Duration::from_secs(20);

/// The network counts as lost when the majority is unreachable for this long. MySQL itself takes
/// five seconds to report it.
const CUT_AFTER: Duration = Duration::from_millis(1_500);

/// After a membership change, commits wait for earlier ones by numbered tickets. If several members
/// change during writes, MySQL 9.7 can lose count, and all commits then wait forever. A normal wait
/// lasts as long as one commit, which may be large.
const STUCK_AFTER: Duration = Duration::from_secs(20);
/// The shorter limit that applies within `CHANGED_LATELY` of a membership change, when such hangs
/// occur.
const HUNG_AFTER: Duration = Duration::from_secs(3);
const CHANGED_LATELY: Duration = Duration::from_secs(20);

/// The process list state of a commit that waits for its ticket.
const WAITS_FOR_TICKET: &str = "Waiting for Binlog Group Commit ticket";
/// The number of clients that wait for the group to order their commit, or for the binary log. A
/// read passes through the same state briefly, and an idle system thread can remain in it. So does a
/// schema change while it removes files, which delays no other commit.
const COMMITTING: &str = "SELECT COUNT(*) FROM information_schema.PROCESSLIST WHERE STATE = 'waiting for handler \
     commit' AND COMMAND IN ('Query', 'Execute') AND USER <> 'system user' AND TIME > 0 AND \
     UPPER(LEFT(LTRIM(COALESCE(INFO, '')), 4)) NOT IN ('ALTE', 'CREA', 'DROP', 'OPTI', 'TRUN')";

/// This member's state, the size of the group, and the number of reachable members.
const STATUS: &str = "SELECT m.MEMBER_STATE AS state, g.members, g.reached, g.others, \
     s.COUNT_TRANSACTIONS_REMOTE_IN_APPLIER_QUEUE AS queue, s.COUNT_TRANSACTIONS_LOCAL_ROLLBACK AS \
     conflicts, @@global.gtid_executed AS applied, c.RECEIVED_TRANSACTION_SET AS received FROM \
     performance_schema.replication_group_members m JOIN (SELECT COUNT(*) AS members, \
     SUM(MEMBER_STATE IN ('ONLINE', 'RECOVERING')) AS reached, GROUP_CONCAT(IF(MEMBER_ID <> \
     @@server_uuid AND MEMBER_STATE IN ('ONLINE', 'RECOVERING'), CONCAT(MEMBER_HOST, ':', \
     MEMBER_PORT), NULL)) AS others FROM performance_schema.replication_group_members) g LEFT JOIN \
     performance_schema.replication_group_member_stats s ON s.MEMBER_ID = m.MEMBER_ID LEFT JOIN \
     performance_schema.replication_connection_status c ON c.CHANNEL_NAME = \
     'group_replication_applier' WHERE m.MEMBER_ID = @@server_uuid";
const MEMBERS: &str = "SELECT CONCAT(MEMBER_HOST, ':', MEMBER_PORT) FROM performance_schema.replication_group_members";
/// The total flow control delay in microseconds. Available since 9.7.
const HELD_UP: &str = "SHOW GLOBAL STATUS LIKE 'Gr_flow_control_throttle_time_sum'";

/// The state kept between two polls.
pub(crate) struct PollState {
    since: Instant,
    reach: Reachability,
    /// Since when the majority has been unreachable.
    alone: Option<Instant>,
    /// The wait of commits for their tickets.
    tickets: Stall,
    /// The wait of commits for any reason.
    commits: Stall,
    /// The number of members, and when it last changed.
    members: (u64, Instant),
    /// A poll has seen that change. The first poll of a new connection shows none.
    has_changed: bool,
}

impl Default for PollState {
    fn default() -> Self {
        let (since, reach) = (Instant::now(), Reachability::default());
        let (tickets, commits) = (Stall::default(), Stall::default());
        Self {
            since,
            reach,
            alone: None,
            tickets,
            commits,
            members: (0, since),
            has_changed: false,
        }
    }
}

/// What the commits of a server wait for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Waiting {
    Nothing,
    Ticket,
    /// The group, or the disk.
    Other,
}

impl PollState {
    /// Whether commits hang.
    fn is_stuck(&mut self, waiting: Waiting, members: u64, applied: Lsn, now: Instant) -> bool {
        if self.members.0 != members {
            self.has_changed = self.members.0 != 0;
            self.members = (members, now);
        }
        let unchanged = now.duration_since(self.members.1);
        let tickets = self.tickets.lasts(waiting == Waiting::Ticket, applied, now);
        let commits = self.commits.lasts(waiting != Waiting::Nothing, applied, now);
        // Without a membership change at its beginning, a long wait may be a large commit.
        let follows_change = self.has_changed && unchanged.abs_diff(commits) < CHANGED_LATELY;
        tickets >= if unchanged < CHANGED_LATELY { HUNG_AFTER } else { STUCK_AFTER }
            || commits >= STUCK_AFTER && follows_change
    }
}

pub(crate) async fn read_status(
    session: &mut Session,
    poll_state: &mut PollState,
) -> Result<GroupStatus> {
    let found = session.query(STATUS).await?;
    let number = |name: &str| found.get(name).parse::<u64>().unwrap_or(0);
    let (members, reached) = (number("members"), number("reached"));
    let others = found.get("others").split(',').filter(|other| !other.is_empty());
    let others: Vec<String> = others.map(str::to_owned).collect();
    let in_touch = reached.saturating_sub(poll_state.reach.gone(&others));
    let cut = lasts(&mut poll_state.alone, in_touch * 2 <= members, CUT_AFTER);
    let mut waiting = if session.count_in_state(WAITS_FOR_TICKET).await? > 0 {
        Waiting::Ticket
    } else if session.query(COMMITTING).await?.value() == "0" {
        Waiting::Nothing
    } else {
        Waiting::Other
    };
    if waiting != Waiting::Nothing && is_read_locked(session).await? {
        waiting = Waiting::Nothing;
    }
    let state = found.get("state");
    let applied: History = found.get("applied").parse()?;
    let stuck = poll_state.is_stuck(waiting, members, applied.end().1, Instant::now());
    let both = format!("{},{}", found.get("applied"), found.get("received"));
    let received: History = both.parse()?;
    let held_up = session.query(HELD_UP).await?;
    let held_up = held_up.rows.first().and_then(|row| row.get(1)?.as_deref()?.parse().ok());
    let view = GroupView {
        // A member that has lost the others still reports ONLINE.
        ready: state == "ONLINE" && reached * 2 > members,
        connected: matches!(state, "ONLINE" | "RECOVERING")
            || state == "OFFLINE" && poll_state.since.elapsed() < TRIES_FOR,
        cut,
        stuck,
        synced: state == "ONLINE" && received.is_within(&applied),
        size: u32::try_from(in_touch).unwrap_or(u32::MAX),
        unreachable: u32::try_from(members.saturating_sub(in_touch)).unwrap_or(u32::MAX),
        // With this member, they are a majority.
        waits_for: u32::try_from(members / 2).ok(),
        queue: number("queue"),
        conflicts: number("conflicts"),
        ..GroupView::default()
    };
    Ok(GroupStatus {
        view,
        commits_wait: waiting != Waiting::Nothing,
        held_up: Duration::from_micros(held_up.unwrap_or(0)),
        received: received.end().1,
        applied: applied.end().1,
        logged: None,
        durable: Some(applied.stand()),
    })
}

/// Whether a client's `FLUSH TABLES WITH READ LOCK` holds up the applier, and with it the tickets.
/// The agent requests the same lock when it makes a server read-only.
async fn is_read_locked(session: &mut Session) -> Result<bool> {
    let query = format!(
        "SELECT MAX(USER = 'system user') AND NOT MAX(USER = '{ADMIN}' AND INFO LIKE '%read_only%') \
         FROM information_schema.PROCESSLIST WHERE {WAITS_FOR_READ_LOCK}"
    );
    Ok(session.query(&query).await?.value() == "1")
}

/// Whether a condition has held for at least `long`.
fn lasts(since: &mut Option<Instant>, is_so: bool, long: Duration) -> bool {
    *since = since.filter(|_| is_so).or(is_so.then(Instant::now));
    since.is_some_and(|since| since.elapsed() >= long)
}

/// A group member's reply to a member that wants to join.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Others {
    /// The GTID set that the group has committed, applied here or not.
    pub has: String,
    /// The part of that set that was purged from the local binary logs.
    pub purged: String,
    /// The members' databases, as `host:port`.
    pub members: Vec<String>,
}

impl Session {
    /// The number of threads, including system threads, with this `STATE` in the process list. The
    /// performance schema has the same list, but it is disabled and therefore empty.
    pub async fn count_in_state(&mut self, state: &str) -> Result<u64> {
        let count = "SELECT COUNT(*) FROM information_schema.PROCESSLIST WHERE STATE";
        let found = self.query(&format!("{count} = {}", quoted(state))).await?;
        Ok(found.value().parse().unwrap_or(0))
    }

    /// The number of members that the group counts, and how many of them are reachable, including
    /// this one. `None` if this server is not in a group.
    pub async fn group_size(&mut self) -> Result<Option<(usize, usize)>> {
        let found = self.query(STATUS).await?;
        if !matches!(found.get("state"), "ONLINE" | "RECOVERING") {
            return Ok(None);
        }
        let mut reachable = 1;
        for other in found.get("others").split(',').filter(|other| !other.is_empty()) {
            reachable += usize::from(is_reachable(other).await);
        }
        Ok(found.get("members").parse().ok().map(|members| (members, reachable)))
    }

    /// The reply to a member that wants to join. `None` if this server is not in a group.
    pub async fn others(&mut self) -> Result<Option<Others>> {
        let found = self.query(STATUS).await?;
        if found.get("state") != "ONLINE" {
            return Ok(None);
        }
        let has = format!("{},{}", found.get("applied"), found.get("received"));
        let purged = self.query("SELECT @@global.gtid_purged").await?.value().to_owned();
        let members = self.query(MEMBERS).await?.rows.into_iter().flatten().flatten().collect();
        Ok(Some(Others { has, purged, members }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commits_are_stuck_only_without_progress() {
        // The members change at second 0. Commits wait from one second to another.
        let is_stuck = |waiting, from, until, applied| {
            let (mut poll_state, began) = (PollState::default(), Instant::now());
            let at = |seconds| began + Duration::from_secs(seconds);
            assert!(!poll_state.is_stuck(Waiting::Nothing, 2, Lsn(1), at(0)));
            assert!(!poll_state.is_stuck(Waiting::Nothing, 3, Lsn(1), at(0)));
            assert!(!poll_state.is_stuck(waiting, 3, Lsn(1), at(from)));
            poll_state.is_stuck(waiting, 3, Lsn(applied), at(until))
        };
        assert!(is_stuck(Waiting::Ticket, 1, 4, 1), "members have just changed");
        assert!(!is_stuck(Waiting::Ticket, 30, 33, 1), "a large commit may be running");
        assert!(is_stuck(Waiting::Ticket, 30, 50, 1));
        assert!(!is_stuck(Waiting::Ticket, 30, 50, 2), "a commit finished");
        assert!(!is_stuck(Waiting::Nothing, 1, 50, 1), "no commit waits");
        assert!(!is_stuck(Waiting::Other, 6, 25, 1));
        assert!(is_stuck(Waiting::Other, 6, 26, 1), "the wait began after the change");
        assert!(!is_stuck(Waiting::Other, 30, 500, 1), "the wait has another cause");
    }

    #[test]
    fn long_commit_is_not_stuck_after_a_new_connection_or_a_later_change() {
        let (mut poll_state, began) = (PollState::default(), Instant::now());
        for (seconds, members) in [(0, 3), (25, 3), (30, 2), (60, 2)] {
            let now = began + Duration::from_secs(seconds);
            assert!(!poll_state.is_stuck(Waiting::Other, members, Lsn(1), now), "at {seconds} s");
        }
    }
}
