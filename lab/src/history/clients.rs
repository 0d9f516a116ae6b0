//! The clients of the history test. They record what they see, and retry nothing.

mod rivals;

use super::{
    check::{CLOSED, Data, Kind, Role, Transaction},
    schema::{self, ACCOUNTS, DIRECT_USER, Dialect, HOLDING_USER, KILLING_USER, USER},
};
use crate::{
    client::{self, CONNECT_TIMEOUT, Protocol, Session, SessionKey, Target},
    dataset::hash,
    engine::Engine,
    station::{Station, Task},
};
use anyhow::{Context, Result};
use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, SystemTime, UNIX_EPOCH},
};
use tokio::time::{sleep, timeout};
use tokio_postgres::NoTls;

/// The number of clients of each kind. They alternate between the routers.
const CLIENTS: [(Kind, usize); 12] = [
    (Kind::Order, 6),
    (Kind::Contended, 4),
    (Kind::Upsert, 1),
    (Kind::Insert, 2),
    (Kind::Read, 1),
    (Kind::Excluded, 2),
    (Kind::Cancelled, 1),
    (Kind::Isolated, 1),
    (Kind::Copy, 1),
    (Kind::Overwrite, 1),
    (Kind::Gap, 2),
    (Kind::Timed, 1),
];
/// The clients that compete for the lock of a ledger, and that ledger.
const COMPETITORS: [(Kind, Role, i64); 9] = [
    (Kind::Ledger, Role::Holder, 0),
    (Kind::Ledger, Role::Rival, 0),
    (Kind::Ledger, Role::Direct, 0),
    (Kind::Ledger, Role::Holder, 1),
    (Kind::Watermark, Role::Rival, 1),
    (Kind::Locker, Role::Rival, 1),
    (Kind::Queue, Role::Holder, 2),
    (Kind::Queue, Role::Rival, 2),
    (Kind::Queue, Role::Direct, 2),
];
/// A client uses these in turn, so that on PostgreSQL every second transaction is free of serialization
/// failures.
const LEVELS: [&str; 4] = ["read committed", "repeatable read", "read uncommitted", "serializable"];
/// The last accounts, which the contended transactions share.
const SHARED_ACCOUNTS: u64 = 2;
const PROTOCOLS: [Protocol; 3] = [Protocol::Text, Protocol::Prepared, Protocol::Unnamed];
/// The longest pause inside a transaction. Most clients are then in one at any time, at little cost.
const THINK_MAX_MS: u64 = 250;
/// The pause between transactions, and between attempts to connect.
const IDLE: Duration = Duration::from_millis(50);
/// A statement that was sent this long before a fault has reached the old primary.
const ARRIVAL: Duration = Duration::from_millis(100);
/// The further time until a statement is cancelled.
const CANCEL_DELAY: Duration = Duration::from_millis(300);
/// A direct client gives up a transaction after this time, because a lost host closes no connection.
const DIRECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Ends the other sessions of the account on PostgreSQL.
const TERMINATE: &str = "select pg_terminate_backend(pid) from pg_stat_activity \
                         where usename = current_user and pid <> pg_backend_pid()";
/// Longer than a router holds a client.
const STOP_DEADLINE: Duration = Duration::from_secs(60);

/// The time in µs since 1970. The servers of a lab read the same clock.
pub fn now_us() -> i64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_micros() as i64)
}

#[derive(Debug, Default)]
struct Shared {
    /// Rises at the start and at the end of each round, so it is even while the cluster is healthy.
    phase: AtomicU64,
    failed: AtomicU64,
    stops: AtomicBool,
    /// Whether direct clients look for the primary during this round.
    is_eager: AtomicBool,
    /// The end of the last transaction that [shows service](Transaction::shows_service).
    service_us: AtomicI64,
    /// The servers, for direct clients.
    members: Vec<Target>,
}

impl Shared {
    /// Tries the members in turn. A commit before the replays makes them all fail, so a direct client
    /// waits for the end of a round unless it is eager.
    async fn find_primary(&self) -> Session {
        let may_write = || {
            self.phase.load(Relaxed).is_multiple_of(2)
                || self.is_eager.load(Relaxed)
                || self.stops.load(Relaxed)
        };
        loop {
            for member in &self.members {
                if may_write()
                    && let Ok(Ok(Some(session))) = timeout(DIRECT_TIMEOUT, try_member(member)).await
                    && may_write()
                {
                    return session;
                }
            }
            sleep(IDLE).await;
        }
    }
}

/// The running clients.
#[derive(Debug)]
pub struct Clients {
    target: Target,
    shared: Arc<Shared>,
    /// For each routed client that is not cancelled, the start of its last transaction without an error.
    served_us: Vec<Arc<AtomicI64>>,
    tasks: Vec<Task<(Vec<Transaction>, Session)>>,
    /// The sessions of stopped clients stay open, so that they keep any lock.
    idle: Vec<Session>,
}

impl Clients {
    /// Creates the tables, and starts the clients. `careless` plants a bug: after an error, a client
    /// sends its transaction again, and does not compare the results.
    pub async fn start(
        app: &Station,
        routers: &[Target],
        members: &[Target],
        seed: u64,
        careless: bool,
    ) -> Result<Self> {
        let target = Target { user: USER.into(), ..routers[0].clone() };
        app.run(schema::create_tables(target.clone())).await?;
        let direct = |member: &Target| Target { user: DIRECT_USER.into(), ..member.clone() };
        let members = members.iter().map(direct).collect();
        let shared = Arc::new(Shared { members, ..Default::default() });
        let (mut served_us, mut tasks) = (Vec::new(), Vec::new());
        let bystanders = CLIENTS
            .into_iter()
            .filter(|(kind, _)| *kind != Kind::Timed || target.engine == Engine::Postgresql)
            .flat_map(|(kind, count)| vec![(kind, Role::Bystander, 0); count]);
        let all: Vec<(Kind, Role, i64)> = bystanders.chain(COMPETITORS).collect();
        for (index, (kind, role, ledger)) in all.into_iter().enumerate() {
            let (served, cancels) = (Arc::<AtomicI64>::default(), kind == Kind::Cancelled);
            let is_direct = role == Role::Direct;
            served_us.extend((!cancels && !is_direct).then(|| Arc::clone(&served)));
            let (user, router) = match role {
                // A stopped router would delay a cancel request.
                Role::Bystander if cancels => (KILLING_USER, 0),
                Role::Bystander => (USER, index % routers.len()),
                Role::Holder => (HOLDING_USER, routers.len() - 1),
                Role::Rival | Role::Direct => (USER, 0),
            };
            let target = Target { user: user.into(), ..routers[router].clone() };
            let shared = Arc::clone(&shared);
            tasks.push(app.spawn(async move {
                let session =
                    if is_direct { shared.find_primary().await } else { connect(&target).await };
                let sent = (careless && !is_direct).then(Vec::new);
                let (index, sql) = (index as i64, schema::dialect(target.engine));
                let (protocol, random) = (Protocol::Text, hash((seed, index)));
                let client =
                    Client { index, ledger, target, sql, shared, session, protocol, random, sent };
                client.work(Transaction { kind, role, router, ..Default::default() }, served).await
            }));
        }
        Ok(Self { target, shared, served_us, tasks, idle: Vec::new() })
    }

    /// Announces the start or the end of a round.
    pub(super) fn next_phase(&self) {
        self.shared.phase.fetch_add(1, Relaxed);
    }

    /// Sets whether direct clients race the replays of the next round.
    pub(super) fn set_eager(&self, is_eager: bool) {
        self.shared.is_eager.store(is_eager, Relaxed);
    }

    /// Whether a commit through the first router has been acknowledged after this time.
    pub(super) fn first_router_served_since(&self, since_us: i64) -> bool {
        self.shared.service_us.load(Relaxed) > since_us
    }

    /// The number of errors so far, without those of cancelled statements.
    pub(super) fn failed(&self) -> u64 {
        self.shared.failed.load(Relaxed)
    }

    /// Whether each routed client has completed a transaction that it began after this time.
    pub fn all_served_since(&self, since_us: i64) -> bool {
        self.served_us.iter().all(|served| served.load(Relaxed) > since_us)
    }

    /// Whether any client has.
    pub(super) fn any_served_since(&self, since_us: i64) -> bool {
        self.served_us.iter().any(|served| served.load(Relaxed) > since_us)
    }

    /// Lets each client end its transaction, and returns the history.
    pub async fn stop(&mut self) -> Result<Vec<Transaction>> {
        self.shared.stops.store(true, Relaxed);
        let mut history = Vec::new();
        for task in std::mem::take(&mut self.tasks) {
            let joined = timeout(STOP_DEADLINE, task.join()).await;
            let (transactions, session) = joined.context("a client got no answer")??;
            history.extend(transactions);
            self.idle.push(session);
        }
        Ok(history)
    }

    /// Reads the final data, and closes the sessions.
    pub async fn finish(self, app: &Station) -> Result<Data> {
        let Self { target, idle, .. } = self;
        app.run(async move {
            let data = schema::read(target).await;
            // A driver closes its connection on the runtime that opened it.
            drop(idle);
            data
        })
        .await
    }
}

async fn connect(target: &Target) -> Session {
    loop {
        if let Ok(session) = target.connect("lab-history", CONNECT_TIMEOUT).await {
            return session;
        }
        sleep(IDLE).await;
    }
}

/// Returns a session if this member is the primary.
async fn try_member(member: &Target) -> Result<Option<Session>> {
    let mut session = member.connect("lab-direct", CONNECT_TIMEOUT).await?;
    let query = schema::dialect(member.engine).is_primary;
    let is_primary = session.numbers(Protocol::Text, query, &[]).await? != [0];
    Ok(is_primary.then_some(session))
}

/// Kills the holders' sessions on this member, which grants their locks to the waiting clients.
pub(super) async fn kill_holders(member: Target) -> Result<()> {
    let target = Target { user: HOLDING_USER.into(), ..member };
    let mut session = target.connect("lab-kill", CONNECT_TIMEOUT).await?;
    if target.engine == Engine::Postgresql {
        return session.query(TERMINATE).await.map(drop);
    }
    let query = schema::dialect(target.engine).sessions.replace("count(*)", "id");
    let ids = session.numbers(Protocol::Text, &query, &[]).await?;
    for id in ids {
        // The session may have ended by itself.
        let _ = session.query(&format!("kill connection {id}")).await;
    }
    Ok(())
}

/// The isolation level of a transaction. The clients with a target keep the default, so that each of
/// their errors is due to a fault.
fn level(seen: &Transaction) -> Option<&'static str> {
    let count = match seen.kind {
        _ if seen.role == Role::Direct => return None,
        Kind::Contended | Kind::Isolated | Kind::Ledger | Kind::Queue => LEVELS.len(),
        Kind::Copy | Kind::Gap | Kind::Timed => LEVELS.len(),
        // With the other two, InnoDB would show keys that a crash takes back, or block all new orders.
        Kind::Watermark => 2,
        _ => return None,
    };
    Some(LEVELS[seen.number as usize % count])
}

struct Client {
    index: i64,
    ledger: i64,
    target: Target,
    sql: &'static Dialect,
    shared: Arc<Shared>,
    session: Session,
    protocol: Protocol,
    random: u64,
    /// The statements of the open transaction, if the client is careless.
    sent: Option<Vec<(String, Vec<i64>)>>,
}

impl Client {
    /// Runs transactions that start as copies of `blank`.
    async fn work(
        mut self,
        blank: Transaction,
        served_us: Arc<AtomicI64>,
    ) -> (Vec<Transaction>, Session) {
        let (kind, is_direct, mut history) = (blank.kind, blank.role == Role::Direct, Vec::new());
        while !self.shared.stops.load(Relaxed) {
            let number = self.index * 1_000_000_000 + history.len() as i64;
            let mut seen = Transaction { number, began_us: now_us(), ..blank.clone() };
            seen.level = level(&seen);
            let phase = self.shared.phase.load(Relaxed);
            self.protocol = PROTOCOLS[self.below(3) as usize];
            self.sent = self.sent.take().map(|_| Vec::new());
            let outcome = if is_direct {
                let timed = timeout(DIRECT_TIMEOUT, self.transact(&mut seen)).await;
                timed.unwrap_or_else(|elapsed| Err(elapsed.into()))
            } else {
                self.transact(&mut seen).await
            };
            seen.ended_us = now_us();
            if let Err(error) = outcome {
                let state = client::sqlstate(&error).unwrap_or(CLOSED).to_owned();
                seen.error = Some((state, client::one_line(&error)));
                self.shared.failed.fetch_add(u64::from(kind != Kind::Cancelled), Relaxed);
                if is_direct {
                    history.push(seen);
                    // The old session may have a lock.
                    drop(self.session);
                    self.session = self.shared.find_primary().await;
                    continue;
                }
                if self.session.query("rollback").await.is_err() {
                    self.session = connect(&self.target).await;
                }
            } else {
                served_us.store(seen.began_us, Relaxed);
            }
            if seen.shows_service() {
                self.shared.service_us.store(seen.ended_us, Relaxed);
            }
            if !is_direct && self.shared.phase.load(Relaxed) != phase {
                let left = self.session.numbers(Protocol::Text, self.sql.residue, &[]).await;
                seen.has_residue = left.is_ok_and(|left| left != [0]);
            }
            history.push(seen);
            sleep(IDLE).await;
            // These clients do not pause inside their transactions.
            if is_direct || blank.role == Role::Rival {
                self.think().await;
            }
        }
        (history, self.session)
    }

    fn below(&mut self, limit: u64) -> u64 {
        self.random = hash(self.random);
        self.random % limit
    }

    async fn think(&mut self) {
        sleep(Duration::from_millis(self.below(THINK_MAX_MS))).await;
    }

    async fn run(&mut self, statement: &str, values: &[i64]) -> Result<Vec<i64>> {
        let mut answer = self.session.numbers(self.protocol, statement, values).await;
        if let Some(sent) = &mut self.sent {
            sent.push((statement.to_owned(), values.to_vec()));
            if answer.is_err() {
                self.session = connect(&self.target).await;
                for (statement, values) in sent.clone() {
                    answer = Ok(self.session.numbers(self.protocol, &statement, &values).await?);
                }
            }
        }
        answer
    }

    async fn transact(&mut self, seen: &mut Transaction) -> Result<()> {
        if seen.kind == Kind::Insert {
            seen.may_commit = true;
            return self.insert_order(seen).await.map(drop);
        }
        if seen.kind == Kind::Read {
            // The padding fills the server's send buffer several times.
            let sleep = self.sql.sleep;
            let read =
                format!("select id, repeat('x', 200), {sleep}(0.002) from numbers order by id");
            seen.rows = Some(self.run(&read, &[]).await?);
            return Ok(());
        }
        self.begin(seen.level).await?;
        match seen.kind {
            Kind::Ledger | Kind::Queue | Kind::Watermark | Kind::Locker => {
                return self.under_lock(seen).await;
            }
            Kind::Copy => self.copy(seen).await?,
            Kind::Overwrite => self.overwrite().await?,
            Kind::Gap => self.gap(seen).await?,
            Kind::Timed => self.timed(seen).await?,
            Kind::Excluded => self.excluded(seen).await?,
            Kind::Cancelled => self.cancelled(seen).await?,
            _ => self.order(seen).await?,
        }
        self.think().await;
        seen.may_commit = true;
        self.control("commit").await
    }

    async fn begin(&mut self, level: Option<&str>) -> Result<()> {
        if let Some(level) = level {
            if self.target.engine == Engine::Postgresql {
                return self.control(&format!("begin isolation level {level}")).await;
            }
            self.control(&format!("set transaction isolation level {level}")).await?;
        }
        self.control("begin").await
    }

    /// Most drivers send BEGIN and COMMIT as text. pgjdbc uses the extended protocol.
    async fn control(&mut self, statement: &str) -> Result<()> {
        let usual = self.protocol;
        if usual == Protocol::Prepared || self.target.engine != Engine::Postgresql {
            self.protocol = Protocol::Text;
        }
        let answer = self.run(statement, &[]).await;
        self.protocol = usual;
        answer.map(drop)
    }

    /// A missing id is recorded as 0, which names no row.
    async fn insert_order(&mut self, seen: &mut Transaction) -> Result<i64> {
        let upsert = if seen.kind == Kind::Upsert { self.sql.upsert_order } else { "" };
        let insert = format!("insert into orders (txn) values (?){upsert}{}", self.sql.returning);
        let id = self.run(&insert, &[seen.number]).await?.pop().unwrap_or(0);
        seen.order_id = Some(id);
        Ok(id)
    }

    async fn order(&mut self, seen: &mut Transaction) -> Result<()> {
        let (number, sql) = (seen.number, self.sql);
        let account = match seen.kind {
            Kind::Contended => ACCOUNTS - 1 - self.below(SHARED_ACCOUNTS) as i64,
            _ => self.index,
        };
        let mut read =
            self.run("select balance from accounts where id = ? for update", &[account]).await?;
        seen.balance = Some((account, read.pop().unwrap_or(-1)));
        self.think().await;
        let id = self.insert_order(seen).await?;
        self.think().await;
        let items =
            format!("insert into items (txn, order_id) values (?, ?), (?, ?){}", sql.returning);
        seen.item_ids = self.run(&items, &[number, id, number, id]).await?;
        self.run("update accounts set balance = balance + 1 where id = ?", &[account]).await?;
        let total = format!("insert into totals (id, uses) values (?, 1) {}", sql.upsert_total);
        self.run(&total, &[seen.total()]).await?;
        seen.rows = Some(self.run("select txn from orders where id = ?", &[id]).await?);
        Ok(())
    }

    /// The results of these statements are the same in a replay. Only the stored time reveals one.
    async fn excluded(&mut self, seen: &mut Transaction) -> Result<()> {
        if self.below(2) == 0 {
            self.run("call add_effect(?)", &[seen.number]).await?;
        } else {
            let claim = "select id from accounts where id = ? for update skip locked";
            self.run(claim, &[self.index]).await?;
            let insert = format!("insert into effects (txn, at_us) values (?, {})", self.sql.clock);
            self.run(&insert, &[seen.number]).await?;
        }
        seen.effect_before_us = Some(now_us());
        self.think().await;
        Ok(())
    }

    async fn cancelled(&mut self, seen: &mut Transaction) -> Result<()> {
        let (kills, key, values) = (self.below(4) == 0, self.session.key(), [seen.number]);
        let (clock, pause) = (self.sql.clock, self.sql.sleep);
        let insert = format!("insert into effects values (?, {clock}, concat({pause}(2), ''))");
        let (shared, target) = (&self.shared, &self.target);
        let phase = shared.phase.load(Relaxed);
        let is_calm = || phase.is_multiple_of(2) && shared.phase.load(Relaxed) == phase;
        let interruption = async {
            sleep(ARRIVAL).await;
            let has_arrived = is_calm();
            sleep(CANCEL_DELAY).await;
            let is_sent = interrupt(target, key, kills).await.is_ok();
            // During a failover, a session may have no server connection to kill.
            (is_sent && has_arrived && (!kills || is_calm())).then(now_us)
        };
        let (answer, at_us) =
            tokio::join!(self.session.numbers(self.protocol, &insert, &values), interruption);
        // Without a fault, a late start only means that the cancel request overtook the statement.
        seen.effect_before_us = at_us.filter(|_| kills || !is_calm());
        answer.map(drop)
    }
}

/// Cancels the statement of a session, or kills the session.
async fn interrupt(target: &Target, key: SessionKey, kills: bool) -> Result<()> {
    let statement = match key {
        SessionKey::Postgresql(token) if !kills => return Ok(token.cancel_query(NoTls).await?),
        SessionKey::Postgresql(_) => TERMINATE.to_owned(),
        SessionKey::Mariadb(id) => {
            format!("kill {} {id}", if kills { "connection" } else { "query" })
        }
    };
    let mut session = target.connect("lab-kill", CONNECT_TIMEOUT).await?;
    session.query(&statement).await.map(drop)
}
