//! The catalog: an NDB table with every object that NDB does not share between SQL nodes.
//!
//! The primary's agent is its owner, and publishes the changes of its SQL node. The other agents apply
//! them. ADR 97 has the design and its limits.
//!
//! | module | purpose |
//! |---|---|
//! | `decide` | the step for one object |
//! | `local`, `store`, `saved` | the SQL node's objects, the NDB tables, and the node's files |
//! | `events` | starts and stops the event scheduler |
//! | `leftovers` | drops a database that only some SQL nodes have kept |
//! | `round` | takes the steps for all objects |

mod decide;
mod events;
mod leftovers;
mod local;
mod round;
mod saved;
mod store;

use crate::{
    audit::sample,
    definitions::{Definition, Definitions},
    member::NdbMember,
    sql_node::rows,
};
use anyhow::Result;
use decide::Kind;
pub use events::{STOP_EVENTS, start_scheduler, stop_events, stop_other_schedulers};
pub use leftovers::DROP_DATABASE;
use round::{Memory, Outcome};
use saved::Saved;
use sempre_engine::ClusterHandle;
use sempre_model::{Condition, Phase, Warning};
use sempre_mysql::{Error, Session};
use std::time::Duration;
use tokio::{
    sync::{Mutex, watch},
    time::{Instant, timeout},
};

/// The peer call that runs [`catch_up`].
pub const CATCH_UP: &str = "ndb/copy-triggers";
/// How long a switchover waits for that call.
pub const HAND_OVER_TIMEOUT: Duration = Duration::from_secs(3);
/// The interval at which the agent looks for signs of a change.
const TICK: Duration = Duration::from_millis(200);
/// Rounds continue for this long after a sign, because a statement is counted when it begins.
const FOLLOW_UP: Duration = Duration::from_secs(1);
/// The longest pause between two rounds. Some changes give no sign, such as a load of time zones.
const INTERVAL: Duration = Duration::from_secs(3);
/// A round is abandoned after this time, and the next one continues its work.
const ROUND_TIMEOUT: Duration = Duration::from_secs(120);
/// A problem is reported when it has lasted this long. An object can arrive before what it needs.
const WARN_AFTER: Duration = Duration::from_secs(5);
/// An SQL node whose rounds have failed for this long accepts writes all the same. The status warns.
const OPEN_AFTER: Duration = Duration::from_secs(30);
/// The error when the data memory is full.
const TABLE_FULL: u16 = 1114;

/// The state that the jobs, the audit and the background task share.
#[derive(Default)]
pub struct Catalog {
    /// Held during a round, and while the event scheduler is started or stopped.
    memory: Mutex<Memory>,
    /// What went wrong in the last round, and since when something has.
    problem: watch::Sender<Option<(Instant, String)>>,
    /// [`Outcome::awaited`] of the last round.
    awaited: watch::Sender<u64>,
    /// Whether the last round had [`Outcome::failures`].
    has_failures: watch::Sender<bool>,
    /// Whether the audit has found a local table with the name of an NDB table.
    pub hides_tables: watch::Sender<bool>,
}

impl Catalog {
    /// Whether a table is hidden, or an object has not been copied for long enough to be reported.
    pub fn lacks_objects(&self) -> bool {
        *self.hides_tables.borrow()
            || *self.has_failures.borrow()
                && self.problem.borrow().as_ref().is_some_and(|it| it.0.elapsed() >= WARN_AFTER)
    }

    fn note(&self, problem: Option<String>) {
        self.problem.send_modify(|last| {
            let since = last.as_ref().map_or_else(Instant::now, |it| it.0);
            *last = problem.map(|why| (since, why));
        });
    }
}

fn is_primary(member: &NdbMember) -> bool {
    let state = member.record();
    state.phase == Phase::Serving && state.primary.as_ref() == Some(&member.config.name)
}

/// A primary that is not open yet takes over in the job that opens it.
fn is_open_primary(member: &NdbMember) -> bool {
    is_primary(member) && member.dir.applied().admitted
}

async fn connect(member: &NdbMember) -> Result<Session> {
    let mut session = member.session().await?;
    session.wait_briefly().await?;
    Ok(session)
}

async fn run_round(
    member: &NdbMember,
    session: &mut Session,
    memory: &mut Memory,
    claims: bool,
) -> Result<Outcome> {
    let result = round::run(member, session, memory, claims).await;
    let is_healthy = member.report().is_some_and(|it| it.can_write && !it.is_locked);
    let since = memory.failing_since.unwrap_or_else(Instant::now);
    memory.failing_since = (result.is_err() && is_healthy).then_some(since);
    let outcome = result?;
    member.catalog.awaited.send_replace(outcome.awaited);
    member.catalog.has_failures.send_replace(!outcome.failures.is_empty());
    member.catalog.note(match &outcome.unpublished {
        Some(error) => Some(format!("its changes could not be stored: {error:#}")),
        None => (!outcome.failures.is_empty()).then(|| sample(&outcome.failures)),
    });
    Ok(outcome)
}

/// Runs a round; with `claims`, as the owner. Returns false if the catalog has had no owner yet.
pub async fn synchronize(member: &NdbMember, claims: bool) -> Result<bool> {
    let mut session = connect(member).await?;
    let mut memory = member.catalog.memory.lock().await;
    Ok(run_round(member, &mut session, &mut memory, claims).await?.exists)
}

/// Publishes and applies the changes so far.
pub async fn catch_up(member: &NdbMember) -> Result<()> {
    let mut session = connect(member).await?;
    let mut memory = member.catalog.memory.lock().await;
    let outcome = run_round(member, &mut session, &mut memory, is_open_primary(member)).await?;
    outcome.unpublished.map_or(Ok(()), Err)
}

/// Applies the catalog before the SQL node accepts writes. The primary takes it over.
pub async fn before_opening(member: &NdbMember) -> Result<()> {
    // A publication that fails can break the session, so nothing else uses it.
    let mut session = connect(member).await?;
    let mut memory = member.catalog.memory.lock().await;
    let Err(error) = run_round(member, &mut session, &mut memory, is_primary(member)).await else {
        return Ok(());
    };
    if memory.failing_since.is_some_and(|it| it.elapsed() >= OPEN_AFTER) {
        return Ok(());
    }
    // A catalog that cannot be created has nothing that this node could miss.
    if store::head(&mut connect(member).await?).await?.version == 0 { Ok(()) } else { Err(error) }
}

/// Stops the events of a primary that is closed, publishes its changes, and ends its term.
pub async fn hand_over(member: &NdbMember, session: &mut Session) -> Result<()> {
    let mut memory = member.catalog.memory.lock().await;
    session.set_scheduler(false).await?;
    let outcome = run_round(member, session, &mut memory, false).await?;
    // The rolling restart that adds memory needs a switchover. The status warns meanwhile.
    let is_full = |error: &anyhow::Error| {
        matches!(error.downcast_ref::<Error>(), Some(Error::Server { code: TABLE_FULL, .. }))
    };
    if let Some(error) = outcome.unpublished.filter(|it| !is_full(it)) {
        return Err(error);
    }
    match outcome.term {
        Some(term) if !Saved::read(member)?.doubts_events => {
            store::replace_term(session, member.id()?, term, 0).await
        }
        _ => Ok(()),
    }
}

/// Answers [`DROP_DATABASE`].
pub async fn drop_leftover(member: &NdbMember, name: &str) -> Result<()> {
    let mut session = connect(member).await?;
    let _round = member.catalog.memory.lock().await;
    let (head, saved) = (store::head(&mut session).await?, Saved::read(member)?);
    if is_open_primary(member) && head.term != 0 && head.term == saved.term {
        leftovers::drop_database(&mut session, name, leftovers::Local::Absent).await?;
    }
    Ok(())
}

/// Replaces the accounts and programs of a backup with those of the catalog, if there is one.
pub async fn add_to_backup(
    member: &NdbMember,
    all: &mut Definitions,
    notes: &mut Vec<String>,
) -> Result<()> {
    let mut session = connect(member).await?;
    if store::head(&mut session).await?.version == 0 {
        return Ok(());
    }
    (all.accounts, all.programs, all.inactive) = Default::default();
    for (key, entry) in store::entries(&mut session).await? {
        if key.0 != Kind::Database && !entry.digest.is_empty() {
            let statements = store::statements(&mut session, &key).await?;
            let list = if key.0.is_program() { &mut all.programs } else { &mut all.accounts };
            list.push(Definition { name: key.to_string(), statements });
        }
    }
    let query = "SELECT SCHEMA_NAME FROM information_schema.SCHEMATA_EXTENSIONS WHERE OPTIONS LIKE '%READ ONLY=1%'";
    let read_only = rows::<1>(&mut session, query).await?.concat();
    if !read_only.is_empty() {
        let names = sample(&read_only);
        notes.push(format!("a restore does not set READ ONLY on these databases: {names}"));
    }
    let statements = local::RELOAD.map(String::from).to_vec();
    all.accounts.push(Definition { name: "the privileges".into(), statements });
    Ok(())
}

pub fn warnings(member: &NdbMember) -> Vec<Warning> {
    let (me, problem) = (&member.config.name, member.catalog.problem.borrow().clone());
    let can_write = member.report().is_some_and(|it| it.can_write);
    let lasting = problem.filter(|(since, _)| can_write && since.elapsed() >= WARN_AFTER);
    let not_copied = lasting.map(|(_, why)| {
        Condition::NdbObjectsNotCopied.of(me).warning(
            format!("some accounts or stored programs are not copied to or from {me}"),
            why,
            "remove the cause, or drop the object on the primary, where you may have to create one \
             of its name first; the agent keeps trying",
        )
    });
    let mut all = Vec::from_iter(not_copied.into_iter().chain(saved::review_warning(member)));
    let (state, awaited) = (member.record(), *member.catalog.awaited.borrow());
    for (id, place) in state.ndb.nodes() {
        let former = &place.member;
        if awaited & store::bit(id) != 0 && is_primary(member) && state.member(former).is_some() {
            all.push(Condition::NdbObjectsNotCopied.of_part(former, me).warning(
                format!(
                    "{me} may lack the last changes of accounts and stored programs on {former}"
                ),
                format!(
                    "{former} was the primary, and did not hand them over; those of its last \
                     seconds, or of the time when its agent was down, may not be copied"
                ),
                format!(
                    "repeat any such REVOKE or DROP USER on {me}; the changes are copied when \
                     {former} returns, and lost if it is removed or reinitialized"
                ),
            ));
        }
    }
    all
}

/// The background task.
struct Watcher {
    session: Option<Session>,
    /// The catalog's version, and on the primary its term and the counters of the SQL node.
    signs: (u64, u64, local::Counters),
    changed_at: Instant,
    ran_at: Instant,
}

impl Watcher {
    async fn tick(&mut self, member: &NdbMember) -> Result<()> {
        // The session is taken out, so that it is not reused after an error or a timeout.
        let mut session = match self.session.take() {
            Some(open) => open,
            None => connect(member).await?,
        };
        let head = store::head(&mut session).await?;
        let signs = match is_open_primary(member) {
            true => (head.version, head.term, local::counters(&mut session).await?),
            false => (head.version, 0, local::Counters::default()),
        };
        let is_changed = std::mem::replace(&mut self.signs, signs) != signs;
        if is_changed {
            self.changed_at = Instant::now();
        }
        let follows_up = signs.1 != 0 && self.changed_at.elapsed() < FOLLOW_UP;
        if is_changed || follows_up || self.ran_at.elapsed() >= INTERVAL {
            let mut memory = member.catalog.memory.lock().await;
            let outcome =
                run_round(member, &mut session, &mut memory, is_open_primary(member)).await?;
            drop(memory);
            self.ran_at = Instant::now();
            if let Some(primary) = &member.record().primary {
                for name in &outcome.leftovers {
                    let dropped = member.call_raw(primary, DROP_DATABASE, name);
                    // The next round asks again, and the audit warns of a lasting difference.
                    let _ = timeout(INTERVAL, dropped).await;
                }
            }
        }
        self.session = Some(session);
        Ok(())
    }
}

/// Runs until the agent stops.
pub async fn run(member: &NdbMember, cluster: &ClusterHandle) {
    let (mut snapshot, now) = (cluster.snapshot.clone(), Instant::now());
    let mut watcher =
        Watcher { session: None, signs: Default::default(), changed_at: now, ran_at: now };
    loop {
        let (began, primary) = (Instant::now(), snapshot.borrow().record.primary.clone());
        if member.server_pid().is_some() && member.report().is_some_and(|it| it.is_prepared) {
            let result = timeout(ROUND_TIMEOUT, watcher.tick(member)).await;
            if let Err(error) = result.unwrap_or_else(|late| Err(late.into())) {
                member.catalog.note(Some(format!("{error:#}")));
                // The next tick repeats the round.
                watcher.signs = Default::default();
            }
        }
        // Rounds over many objects take at most half of the time.
        let pause = began.elapsed().clamp(TICK, INTERVAL);
        let moved = snapshot.wait_for(|it| it.record.primary != primary);
        if timeout(pause, moved).await.is_ok_and(|it| it.is_err()) {
            return;
        }
    }
}
