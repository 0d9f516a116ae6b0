//! Session registry: counts the server connections of each member, and terminates those that a new
//! routing table invalidates.

use crate::{
    CutReason, Mode, Role, Table, lock,
    selection::{self, Candidate},
};
use futures_util::task::AtomicWaker;
use sempre_model::{Generation, MemberId};
use std::{
    collections::HashMap,
    future::poll_fn,
    sync::{
        Arc, Mutex, MutexGuard, OnceLock,
        atomic::{AtomicBool, AtomicU8, Ordering::Relaxed},
    },
    task::{Context, Poll},
    time::{Duration, Instant},
};
use tokio::sync::watch;

/// How long a member is ranked last after a client could not use it. By then its state is known, or
/// another client tests it.
const RANK_LAST_FOR: Duration = Duration::from_secs(1);

/// All server connections of a router, including those that are being opened.
pub struct Sessions {
    /// The router's tables. It is locked before `inner`, so that tables are applied in order.
    tables: Mutex<watch::Receiver<Arc<Table>>>,
    inner: Mutex<Inner>,
}

#[derive(Default)]
struct Inner {
    /// The last applied table. New sessions are checked against it, so that none can register
    /// between a table change and the resulting terminations.
    table: Arc<Table>,
    closed: bool,
    next: u64,
    turn: usize,
    entries: HashMap<u64, Entry>,
    /// Active sessions per member. Idle pooled connections are not counted.
    per_member: HashMap<MemberId, usize>,
    /// When a routed client last failed to use each member.
    failed: HashMap<MemberId, Instant>,
}

impl Inner {
    fn begins(&mut self, member: &MemberId) {
        *self.per_member.entry(member.clone()).or_default() += 1;
    }

    fn ends(&mut self, member: &MemberId) {
        if let Some(count) = self.per_member.get_mut(member) {
            *count -= 1;
            if *count == 0 {
                self.per_member.remove(member);
            }
        }
    }

    fn apply(&mut self, table: Arc<Table>) {
        // A lagging source must not restore an older generation.
        if table.generation < self.table.generation {
            return;
        }
        for entry in self.entries.values() {
            if let Some(reason) = entry.cut_by(&table) {
                entry.cut.now(reason);
            }
            entry.cut.drain(table.drains(&entry.member, entry.role));
        }
        self.table = table;
    }

    fn has_failed(&self, member: &MemberId) -> bool {
        self.failed.get(member).is_some_and(|at| at.elapsed() < RANK_LAST_FOR)
    }

    fn candidates(&self, table: &Table, mode: Mode, turn: usize) -> Vec<Candidate> {
        let load = |member: &MemberId| {
            (self.has_failed(member), self.per_member.get(member).copied().unwrap_or(0))
        };
        let mut candidates = selection::candidates(table, mode, load, turn);
        // Rank failed members even after the primary, so that the next attempt uses another member.
        candidates.sort_by_key(|candidate| self.has_failed(&candidate.target.member));
        candidates
    }
}

struct Entry {
    member: MemberId,
    role: Role,
    generation: Generation,
    /// The host of the connection, once it is established.
    host: Option<String>,
    /// The connection is idle in a pool.
    rests: bool,
    cut: Arc<Cut>,
}

impl Entry {
    fn cut_by(&self, table: &Table) -> Option<CutReason> {
        table.cuts(&self.member, self.role, self.generation).or_else(|| {
            let host = self.host.as_ref()?;
            table.dead_hosts.contains(host).then_some(CutReason::PathLost)
        })
    }
}

/// Signals to one server connection: termination with its reason, draining, eviction and warm-up.
#[derive(Default)]
pub struct Cut {
    reason: OnceLock<CutReason>,
    draining: AtomicBool,
    leaving: AtomicBool,
    /// A session is using the connection.
    held: AtomicBool,
    call: AtomicU8,
    waker: AtomicWaker,
}

/// No warm-up was requested.
const NOT_CALLED: u8 = 0;
/// The session that uses the connection is asked to warm up another one.
const CALLED: u8 = 1;
/// A session has acknowledged the warm-up request.
const ANSWERED: u8 = 2;

impl Cut {
    fn now(&self, reason: CutReason) {
        if self.reason.set(reason).is_ok() {
            self.waker.wake();
        }
    }

    fn drain(&self, draining: bool) {
        if self.draining.swap(draining, Relaxed) != draining && draining {
            self.waker.wake();
        }
    }

    /// Whether the primary is about to be demoted. Open transactions may finish, but no new one may
    /// begin.
    #[inline]
    pub fn is_draining(&self) -> bool {
        self.draining.load(Relaxed)
    }

    /// Wakes the session that uses the connection, so that it checks its state again.
    pub fn nudge(&self) {
        self.waker.wake();
    }

    /// Asks the session to release the connection as soon as nothing is in flight on it.
    pub fn leave(&self) {
        self.leaving.store(true, Relaxed);
        self.waker.wake();
    }

    /// Whether the connection should be released. The request applies to one assignment.
    #[inline]
    pub fn is_leaving(&self) -> bool {
        self.leaving.load(Relaxed)
    }

    /// Marks the connection as unassigned and clears the release request.
    #[inline]
    pub fn stay(&self) {
        self.leaving.store(false, Relaxed);
        self.held.store(false, Relaxed);
    }

    /// Marks the connection as assigned to a session.
    #[inline]
    pub fn hold(&self) {
        self.held.store(true, Relaxed);
    }

    /// Whether the session is asked to warm up another connection.
    #[inline]
    pub fn is_warm_up_requested(&self) -> bool {
        self.call.load(Relaxed) == CALLED
    }

    /// Acknowledges the warm-up request.
    pub fn acknowledge_warm_up(&self) {
        self.call.store(ANSWERED, Relaxed);
    }

    /// Returns the reason if the connection was terminated. Otherwise registers the task of
    /// `context` to be woken.
    #[inline]
    pub fn poll(&self, context: &mut Context<'_>) -> Option<CutReason> {
        self.waker.register(context.waker());
        self.reason.get().cloned()
    }

    /// Why the session was ended, if it was.
    #[inline]
    pub fn reason(&self) -> Option<CutReason> {
        self.reason.get().cloned()
    }

    /// Runs `work` to completion. Returns `None` if the connection is terminated first.
    pub async fn during<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let cut = poll_fn(|context| match self.poll(context) {
            Some(_) => Poll::Ready(()),
            None => Poll::Pending,
        });
        tokio::select! {
            biased;
            () = cut => None,
            done = work => Some(done),
        }
    }
}

/// A server connection's entry in the registry. Dropping it removes the entry.
pub struct Ticket {
    sessions: Arc<Sessions>,
    id: u64,
    /// Signals that the session must end.
    pub cut: Arc<Cut>,
}

impl Sessions {
    /// Creates an empty registry that follows `tables`.
    pub fn new(mut tables: watch::Receiver<Arc<Table>>) -> Self {
        let table = tables.borrow_and_update().clone();
        Self { tables: Mutex::new(tables), inner: Mutex::new(Inner { table, ..Inner::default() }) }
    }

    fn inner(&self) -> MutexGuard<'_, Inner> {
        // No update panics half-way, so a poisoned lock still guards consistent data.
        lock(&self.inner)
    }

    /// Locks the registry and applies the newest table. A session may have chosen its server from
    /// that table already, and an older table could reject the choice.
    fn current(&self) -> MutexGuard<'_, Inner> {
        let mut tables = lock(&self.tables);
        let newer = {
            let newest = tables.borrow_and_update();
            newest.has_changed().then(|| newest.clone())
        };
        let mut inner = self.inner();
        if let Some(table) = newer {
            inner.apply(table);
        }
        inner
    }

    /// The members for the next client, best first.
    pub fn candidates(&self, table: &Table, mode: Mode) -> Vec<Candidate> {
        let mut inner = self.inner();
        inner.turn = inner.turn.wrapping_add(1);
        inner.candidates(table, mode, inner.turn)
    }

    /// Like `candidates`, but does not advance the round-robin position.
    pub fn next_candidates(&self, table: &Table, mode: Mode) -> Vec<Candidate> {
        let inner = self.inner();
        inner.candidates(table, mode, inner.turn.wrapping_add(1))
    }

    /// Advances the round-robin position for a client that needed no new connection.
    pub fn advance_round_robin(&self) {
        let mut inner = self.inner();
        inner.turn = inner.turn.wrapping_add(1);
    }

    /// Records that a client could not use this member, which is then briefly ranked last.
    pub fn failed(&self, member: &MemberId) {
        self.inner().failed.insert(member.clone(), Instant::now());
    }

    /// Whether a client recently failed to use this member.
    pub fn has_failed(&self, member: &MemberId) -> bool {
        self.inner().has_failed(member)
    }

    /// Registers a connection to `candidate`. Returns `None` if it would be terminated immediately.
    pub fn enter(self: &Arc<Self>, candidate: &Candidate) -> Option<Ticket> {
        let mut inner = self.current();
        let member = &candidate.target.member;
        let (role, generation) = (candidate.role, candidate.generation);
        if inner.closed || inner.table.cuts(member, role, generation).is_some() {
            return None;
        }
        let id = inner.next;
        inner.next += 1;
        let cut = Arc::new(Cut::default());
        cut.drain(inner.table.drains(member, role));
        inner.begins(member);
        let entry = Entry {
            member: member.clone(),
            role,
            generation,
            host: None,
            rests: false,
            cut: cut.clone(),
        };
        inner.entries.insert(id, entry);
        drop(inner);
        Some(Ticket { sessions: self.clone(), id, cut })
    }

    /// Applies the newest table and terminates the connections that it invalidates.
    pub fn apply_newest_table(&self) {
        drop(self.current());
    }

    /// Asks up to `most` sessions on the primary to warm up another connection, each once since
    /// [`Sessions::cancel_warm_up_requests`]. Returns the number of unacknowledged requests.
    pub fn call(&self, most: usize) -> usize {
        let inner = self.inner();
        let mut waiting = 0;
        for entry in inner.entries.values().filter(|entry| entry.role == Role::Primary) {
            let cut = &entry.cut;
            let fits = cut.held.load(Relaxed) && cut.call.load(Relaxed) != ANSWERED;
            if fits && cut.reason().is_none() && waiting < most {
                cut.call.store(CALLED, Relaxed);
                cut.waker.wake();
                waiting += 1;
            }
        }
        waiting
    }

    /// The number of unacknowledged warm-up requests.
    pub fn called(&self) -> usize {
        self.inner().entries.values().filter(|entry| entry.cut.is_warm_up_requested()).count()
    }

    /// The number of warmed-up connections.
    pub fn warm(&self) -> usize {
        self.inner().entries.values().filter(|entry| entry.role == Role::Warm).count()
    }

    /// Cancels all warm-up requests, so that every session can be asked again.
    pub fn cancel_warm_up_requests(&self) {
        self.inner().entries.values().for_each(|entry| entry.cut.call.store(NOT_CALLED, Relaxed));
    }

    /// Terminates the unused warmed-up connections.
    pub fn cut_warm(&self) {
        let inner = self.inner();
        let warm = inner.entries.values().filter(|entry| entry.role == Role::Warm);
        warm.for_each(|entry| entry.cut.now(CutReason::Elsewhere));
    }

    /// Terminates all connections and rejects new ones.
    pub fn close(&self) {
        let mut inner = self.inner();
        inner.closed = true;
        for entry in inner.entries.values() {
            entry.cut.now(CutReason::Shutdown);
        }
    }
}

impl Ticket {
    /// Records the host of the connection.
    pub fn over(&self, host: &str) {
        let mut inner = self.sessions.current();
        let table = inner.table.clone();
        let Some(entry) = inner.entries.get_mut(&self.id) else { return };
        entry.host = Some(host.to_owned());
        if let Some(reason) = entry.cut_by(&table) {
            entry.cut.now(reason);
        }
    }

    /// Turns a warmed-up connection into a connection to the verified primary. Returns false if
    /// that primary is already obsolete.
    pub fn leads(&self, candidate: &Candidate) -> bool {
        let mut inner = self.sessions.current();
        let table = inner.table.clone();
        let (closed, generation) = (inner.closed, candidate.generation);
        let Some(entry) = inner.entries.get_mut(&self.id) else { return false };
        let cut = table.cuts(&entry.member, Role::Primary, generation);
        if closed || cut.is_some() || entry.member != candidate.target.member {
            return false;
        }
        (entry.role, entry.generation) = (Role::Primary, generation);
        entry.cut.drain(table.draining);
        entry.cut.reason().is_none()
    }

    /// Records whether the connection is idle in a pool.
    pub fn rests(&self, rests: bool) {
        let mut inner = self.sessions.inner();
        let Some(entry) = inner.entries.get_mut(&self.id) else { return };
        if std::mem::replace(&mut entry.rests, rests) == rests {
            return;
        }
        let member = entry.member.clone();
        match rests {
            true => inner.ends(&member),
            false => inner.begins(&member),
        }
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        let mut inner = self.sessions.inner();
        let Some(entry) = inner.entries.remove(&self.id) else { return };
        if !entry.rests {
            inner.ends(&entry.member);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Standby, Target};

    fn candidate(name: &str, role: Role, generation: u64) -> Candidate {
        Candidate {
            target: Target {
                member: MemberId::new(name).unwrap(),
                hosts: vec![],
                port: 1,
                rest_port: None,
            },
            role,
            generation: Generation(generation),
        }
    }

    fn table(generation: u64) -> Table {
        Table {
            generation: Generation(generation),
            cut_below: Generation(generation),
            ..Table::default()
        }
    }

    /// A registry, and a function that publishes a table and applies it.
    fn registry(table: Table) -> (Arc<Sessions>, impl Fn(Table)) {
        let (source, tables) = watch::channel(Arc::new(table));
        let sessions = Arc::new(Sessions::new(tables));
        (sessions.clone(), move |table| {
            source.send_replace(Arc::new(table));
            sessions.apply_newest_table();
        })
    }

    #[test]
    fn connection_is_checked_against_a_table_that_was_only_just_published() {
        let lost = vec![MemberId::new("b").unwrap()];
        let (source, tables) = watch::channel(Arc::new(Table { lost, ..table(4) }));
        let sessions = Arc::new(Sessions::new(tables));
        let publish = |table| source.send_replace(Arc::new(table));
        let standby = candidate("b", Role::Standby, 4);
        assert!(sessions.enter(&standby).is_none());
        publish(Table { dead_hosts: vec!["10.0.0.1".to_owned()], ..table(4) });
        let reader = sessions.enter(&standby).expect("the standby is no longer lost");
        publish(Table { primary_stopped: true, ..table(4) });
        reader.over("10.0.0.1");
        assert_eq!(reader.cut.reason(), None, "the address is no longer dead");
        let warm = sessions.enter(&candidate("a", Role::Warm, 4)).unwrap();
        publish(table(4));
        assert!(warm.leads(&candidate("a", Role::Primary, 4)), "the primary runs again");
    }

    #[test]
    fn a_newer_generation_cuts_the_primary_sessions_of_older_ones_only() {
        let (sessions, apply) = registry(table(4));
        assert!(sessions.enter(&candidate("a", Role::Primary, 3)).is_none());
        let old = sessions.enter(&candidate("a", Role::Primary, 4)).unwrap();
        let reader = sessions.enter(&candidate("b", Role::Standby, 4)).unwrap();
        // A table without a primary terminates nothing.
        apply(table(4));
        assert_eq!(old.cut.reason(), None);
        apply(table(5));
        assert_eq!(old.cut.reason(), Some(CutReason::Failover { generation: Generation(5) }));
        assert_eq!(reader.cut.reason(), None);
        // An older table changes nothing.
        apply(Table { primary_stopped: true, ..table(4) });
        assert!(sessions.enter(&candidate("c", Role::Primary, 5)).is_some());
        let promoted = Table { primary: Some(candidate("b", Role::Primary, 5).target), ..table(5) };
        apply(promoted);
        assert_eq!(reader.cut.reason(), Some(CutReason::Promoted));
    }

    #[test]
    fn idle_connections_do_not_count_and_a_member_that_failed_comes_last() {
        let standby = |name| Standby {
            target: candidate(name, Role::Standby, 4).target,
            lag_bytes: 0,
            follows: true,
        };
        let table = Table { standbys: vec![standby("b"), standby("c")], ..table(4) };
        let (sessions, _) = registry(table.clone());
        let first = |candidates: Vec<Candidate>| candidates[0].target.member.to_string();
        let next = || first(sessions.next_candidates(&table, Mode::ReadOnly));
        // A preview does not advance the round-robin position, but routing does.
        assert_eq!((next(), next()), ("c".into(), "c".into()));
        assert_eq!(first(sessions.candidates(&table, Mode::ReadOnly)), "c");
        assert_eq!(next(), "b");
        let ticket = sessions.enter(&candidate("b", Role::Standby, 4)).unwrap();
        assert_eq!(next(), "c");
        ticket.rests(true);
        assert_eq!(next(), "b");
        sessions.failed(&MemberId::new("b").unwrap());
        assert_eq!(next(), "c");
        drop(ticket);
        assert!(sessions.inner().per_member.is_empty());
    }

    #[test]
    fn a_stopped_primary_a_lost_standby_and_a_dead_path_are_cut() {
        let (sessions, apply) = registry(table(4));
        let writer = sessions.enter(&candidate("a", Role::Primary, 4)).unwrap();
        let reader = sessions.enter(&candidate("b", Role::Standby, 4)).unwrap();
        let lost = vec![MemberId::new("b").unwrap()];
        apply(Table { primary_stopped: true, lost, ..table(4) });
        assert_eq!(writer.cut.reason(), Some(CutReason::Stopped));
        assert_eq!(reader.cut.reason(), Some(CutReason::Lost));
        let other = sessions.enter(&candidate("c", Role::Standby, 4)).unwrap();
        other.over("10.0.0.1");
        let dead_hosts = vec!["10.0.0.1".to_owned()];
        apply(Table { dead_hosts, ..table(4) });
        assert_eq!(other.cut.reason(), Some(CutReason::PathLost));
        drop((writer, reader, other));
        assert!(sessions.inner().entries.is_empty() && sessions.inner().per_member.is_empty());
        sessions.close();
        assert!(sessions.enter(&candidate("a", Role::Primary, 9)).is_none());
    }
}
