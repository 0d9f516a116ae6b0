//! Monitors a running server with one query per observation.

use crate::{Error, ReplayWait, Result, Session, parse_sync, replication::replay::STARTUP_WAIT};
use sempre_model::{
    cluster_state::SyncSet,
    ids::{Lsn, MemberId, Timeline},
    incarnation::ReplicaNames,
    observation::{Database, Downstream, ProcessState, Role},
};
use serde::Deserialize;
use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

/// A new `synchronous_standby_names` counts as effective after this time. The agent's backend may
/// load it before the last walsender does. The same signal wakes every walsender, and each loads it
/// within milliseconds.
const SYNC_SETTLES: Duration = Duration::from_millis(100);

/// A walreceiver shows as streaming before the upstream has accepted its request. It counts as
/// streaming once it has received a message, or has lasted this long, ms.
const RECEIVER_SETTLES_MS: f64 = 500.0;

/// A standby that does not stream for this long reports the cause. Also the interval between two
/// reads of the server's log.
const REPLICATION_ERROR_AFTER: Duration = Duration::from_secs(1);

/// A standby counts as delayed for this long after replay last waited for the delay. It applies WAL
/// between two waits.
const DELAY_LASTS: Duration = Duration::from_secs(2);

/// SQLSTATE `object_not_in_prerequisite_state`.
const RECOVERY_ENDED: &str = "55000";

/// The query, which returns one JSON value. CASE guards the functions that work only in or out of
/// recovery. A walsender counts as a member's or an archiver's only if it holds the slot that
/// belongs to its name.
fn query() -> String {
    format!(
        "\
SELECT json_build_object(
 'recovery', r.recovery,
 'timeline', CASE WHEN r.recovery THEN NULL ELSE left(pg_walfile_name(pg_current_wal_lsn()), 8) END,
 'flush', CASE WHEN r.recovery THEN NULL ELSE pg_current_wal_flush_lsn() END,
 'received', CASE WHEN r.recovery THEN pg_last_wal_receive_lsn() END,
 'replayed', CASE WHEN r.recovery THEN pg_last_wal_replay_lsn() END,
 'redo', (SELECT redo_lsn FROM pg_control_checkpoint()),
 'sync', current_setting('synchronous_standby_names'),
 'has_upstream', current_setting('primary_conninfo') <> '',
 'paused', CASE WHEN r.recovery THEN pg_is_wal_replay_paused() ELSE false END,
 'last_commit', CASE WHEN r.recovery
   THEN greatest(0, extract(epoch FROM pg_last_xact_replay_timestamp()) * 1000)::bigint END,
 'wait', CASE WHEN r.recovery AND NOT EXISTS (SELECT FROM pg_stat_wal_receiver)
   THEN {STARTUP_WAIT} END,
 'receiver', CASE WHEN r.recovery THEN (SELECT json_build_object(
   'status', w.status, 'timeline', w.received_tli, 'host', w.sender_host, 'conninfo', w.conninfo,
   'heard', w.last_msg_send_time <> w.last_msg_receipt_time,
   'age', extract(epoch FROM clock_timestamp() - w.last_msg_receipt_time) * 1000)
   FROM pg_stat_wal_receiver w) END,
 'downstreams', (SELECT json_agg(json_build_object(
   'name', s.application_name, 'state', s.state, 'flush', s.flush_lsn, 'replay', s.replay_lsn,
   'sync_state', s.sync_state, 'replied', s.reply_time, 'addr', host(s.client_addr),
   'slot', l.slot_name))
   FROM pg_stat_replication s JOIN pg_get_replication_slots() l ON l.active_pid = s.pid)
)::text FROM (SELECT pg_is_in_recovery() AS recovery OFFSET 0) r"
    )
}

#[derive(Deserialize)]
struct Answer {
    recovery: bool,
    timeline: Option<String>,
    flush: Option<String>,
    received: Option<String>,
    replayed: Option<String>,
    redo: Option<String>,
    sync: String,
    has_upstream: bool,
    paused: bool,
    last_commit: Option<u64>,
    wait: Option<String>,
    receiver: Option<Receiver>,
    downstreams: Option<Vec<Sender>>,
}

#[derive(Deserialize)]
struct Receiver {
    status: Option<String>,
    timeline: Option<u32>,
    host: Option<String>,
    conninfo: Option<String>,
    heard: Option<bool>,
    age: Option<f64>,
}

impl Receiver {
    fn streams(&self) -> bool {
        let lasts = self.age.is_some_and(|age| age >= RECEIVER_SETTLES_MS);
        self.status.as_deref() == Some("streaming") && (self.heard == Some(true) || lasts)
    }
}

#[derive(Deserialize)]
struct Sender {
    name: Option<String>,
    state: Option<String>,
    flush: Option<String>,
    replay: Option<String>,
    sync_state: Option<String>,
    replied: Option<String>,
    addr: Option<String>,
    slot: String,
}

/// The state that a session keeps between observations.
#[derive(Default)]
pub(crate) struct ObserverState {
    /// Each standby's last reply time by its own clock, and when that value was first seen.
    replies: BTreeMap<MemberId, (Option<String>, Instant)>,
    /// The sync set in effect.
    sync: Option<SyncSet>,
    /// `synchronous_standby_names` as last seen, and since when.
    names: Option<(String, Instant)>,
    /// A cached position and its timeline.
    timeline: Option<(Lsn, Timeline)>,
    /// While a standby does not stream: the time of the last check, and the cause that was found.
    replication_error: Option<(Instant, Option<String>)>,
    /// While a standby does not stream: when replay last waited for the apply delay.
    delayed_at: Option<Instant>,
}

impl ObserverState {
    /// The sync set in effect. The previous set applies until [`SYNC_SETTLES`] has passed.
    fn sync(&mut self, names: String, now: Instant) -> Option<SyncSet> {
        match &self.names {
            Some((known, since)) if *known == names => {
                if now.duration_since(*since) >= SYNC_SETTLES {
                    // A value that sempre did not write guarantees nothing.
                    self.sync = Some(parse_sync(&names).unwrap_or_default());
                }
            }
            _ => self.names = Some((names, now)),
        }
        self.sync.clone()
    }

    /// The time since a standby's last reply. The reply time is from the standby's clock, so only
    /// its changes are used.
    fn reply_age_ms(&mut self, member: &MemberId, replied: Option<String>, now: Instant) -> u64 {
        let entry = self.replies.entry(member.clone()).or_insert_with(|| (replied.clone(), now));
        if entry.0 != replied {
            *entry = (replied, now);
        }
        u64::try_from(now.duration_since(entry.1).as_millis()).unwrap_or(u64::MAX)
    }
}

impl Session {
    /// Reads the server's state in one round trip. The caller fills in `generation`, `admitted`,
    /// `recovered_lsn`, `sync_since_lsn`, `pending_restart` ([`Session::pending_restart`]) and
    /// `pid`.
    ///
    /// A standby's `lsn` is the greater of its flushed and replayed positions, so after a restart
    /// it grows as local WAL is replayed. A primary's `sync` is the set that all its processes
    /// enforce: a change shows 100 ms after it was loaded.
    pub async fn observe(&self) -> Result<Database> {
        let doing = "report its state";
        let answer: Answer = match self.prepared_json(doing, "observe", query).await {
            // A promotion ended while the query ran.
            Err(Error::Query { code: Some(code), .. }) if code == RECOVERY_ENDED => {
                self.prepared_json(doing, "observe", query).await?
            }
            answer => answer?,
        };
        let now = Instant::now();
        let mut state = self.state();
        let mut database = Database {
            process: ProcessState::Running,
            role: if answer.recovery { Role::Standby } else { Role::Primary },
            has_data: true,
            system_identifier: Some(self.system_identifier),
            version_num: Some(self.version_num),
            standby_limits: self.standby_limits.clone(),
            ..Database::default()
        };
        if answer.recovery {
            database.replay_lsn = position(answer.replayed.as_deref())?;
            database.lsn = position(answer.received.as_deref())?.max(database.replay_lsn);
            let receiver = answer.receiver.as_ref();
            if let Some(receiver) = receiver {
                database.sender_host = receiver.host.clone();
                database.receiver_age_ms = receiver.age.map(|age| age.max(0.0) as u64);
                if receiver.streams() {
                    database.streaming_from = receiver.conninfo.as_deref().and_then(upstream_of);
                }
            }
            database.replay.paused = answer.paused;
            database.replay.last_commit_unix_ms = answer.last_commit.filter(|ms| *ms > 0);
            if answer.has_upstream && !receiver.is_some_and(Receiver::streams) {
                let wait = answer.wait.as_deref().and_then(ReplayWait::of_event);
                state.delayed_at =
                    (wait == Some(ReplayWait::Delay)).then_some(now).or(state.delayed_at);
                database.replays_backlog =
                    state.delayed_at.is_some_and(|at| now - at < DELAY_LASTS);
                database.replication_error = self.replication_error(&mut state, wait, now);
            } else {
                (state.replication_error, state.delayed_at) = (None, None);
            }
            let received = receiver.and_then(|r| r.timeline).filter(|t| *t > 0).map(Timeline);
            database.timeline = match received {
                Some(timeline) => timeline,
                None => self.timeline_on_disk(&mut state, database.lsn),
            };
            state.names = None;
            state.sync = None;
        } else {
            database.lsn = position(answer.flush.as_deref())?;
            database.replay_lsn = database.lsn;
            let hex = answer.timeline.as_deref().unwrap_or_default();
            database.timeline = Timeline(u32::from_str_radix(hex, 16).unwrap_or(0));
            database.sync = state.sync(answer.sync, now);
        }
        database.redo_bytes = database.lsn.bytes_since(position(answer.redo.as_deref())?);
        for sender in answer.downstreams.unwrap_or_default() {
            let named = sender.name.as_deref().and_then(ReplicaNames::parse);
            let Some((member, _)) = named.filter(|(_, slot)| *slot == sender.slot) else {
                continue;
            };
            let downstream = Downstream {
                state: sender.state.unwrap_or_default(),
                flush_lsn: position(sender.flush.as_deref())?,
                replay_lsn: position(sender.replay.as_deref())?,
                sync_state: sender.sync_state.unwrap_or_default(),
                reply_age_ms: state.reply_age_ms(&member, sender.replied, now),
                client_addr: sender.addr,
            };
            // A dead connection may still be listed alongside its successor.
            let entry = database.downstreams.entry(member).or_insert_with(|| downstream.clone());
            if downstream.flush_lsn > entry.flush_lsn
                || (entry.state != "streaming" && downstream.state == "streaming")
            {
                *entry = downstream;
            }
        }
        state.replies.retain(|member, _| database.downstreams.contains_key(member));
        Ok(database)
    }

    /// Why a standby does not stream.
    fn replication_error(
        &self,
        state: &mut ObserverState,
        wait: Option<ReplayWait>,
        now: Instant,
    ) -> Option<String> {
        let (checked, cause) = state.replication_error.get_or_insert((now, None));
        if now.duration_since(*checked) >= REPLICATION_ERROR_AFTER {
            let blocked = wait.map(|wait| format!("the walreceiver cannot start: {wait}"));
            let logged = || self.instance.as_ref()?.last_replication_error();
            (*checked, *cause) = (now, blocked.or_else(logged).or(cause.take()));
        }
        cause.clone()
    }

    /// The timeline of a standby without a walreceiver, cached per position.
    fn timeline_on_disk(&self, state: &mut ObserverState, lsn: Lsn) -> Timeline {
        if let Some((_, timeline)) = state.timeline.filter(|(known, _)| *known == lsn) {
            return timeline;
        }
        let found = self.instance.as_ref().and_then(|i| i.timeline_at(lsn).ok());
        match found {
            Some(timeline) => {
                state.timeline = Some((lsn, timeline));
                timeline
            }
            None => Timeline(0),
        }
    }
}

/// The upstream member, from the walreceiver's connection string.
fn upstream_of(conninfo: &str) -> Option<MemberId> {
    let (_, rest) = conninfo.split_once("sempre.upstream=")?;
    let is_name = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_' || c == '-';
    let name: String = rest.chars().take_while(|c| is_name(*c)).collect();
    MemberId::new(name).ok()
}

fn position(text: Option<&str>) -> Result<Lsn> {
    text.map_or(Ok(Lsn(0)), |t| t.parse().map_err(|e| Error::format("a WAL position", e)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_upstream_is_found_in_the_connection_string() {
        let text = "user=x options=-c sempre.upstream=db-2 target_session_attrs=any";
        assert_eq!(upstream_of(text), Some(MemberId::new("db-2").unwrap()));
        assert_eq!(upstream_of("user=x"), None);
    }

    #[test]
    fn new_sync_set_takes_effect_after_a_delay() {
        let mut state = ObserverState::default();
        let start = Instant::now();
        let later = |ms| start + Duration::from_millis(ms);
        let one = r#"ANY 1 ("b")"#.to_owned();
        assert_eq!(state.sync(one.clone(), later(0)), None);
        assert_eq!(state.sync(one.clone(), later(99)), None);
        assert_eq!(state.sync(one.clone(), later(100)), parse_sync(&one));
        assert_eq!(state.sync(String::new(), later(200)), parse_sync(&one));
        assert_eq!(state.sync(String::new(), later(300)), parse_sync(""));
    }

    #[test]
    fn only_a_new_reply_resets_the_reply_age() {
        let mut state = ObserverState::default();
        let (start, b) = (Instant::now(), MemberId::new("b").unwrap());
        let later = |ms| start + Duration::from_millis(ms);
        assert_eq!(state.reply_age_ms(&b, Some("1".into()), later(0)), 0);
        assert_eq!(state.reply_age_ms(&b, Some("1".into()), later(400)), 400);
        assert_eq!(state.reply_age_ms(&b, Some("2".into()), later(500)), 0);
    }
}
