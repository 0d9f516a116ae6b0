//! Compares the data of the members while the application writes.
//!
//! One agent coordinates a comparison, and each agent reads its own server. Only digests and the
//! keys of suspect rows cross the network. No state of a server outlives a connection, so an agent
//! may die at any time.
//!
//! | module | job |
//! |---|---|
//! | `protocol` | the peer call |
//! | `readers` | executes the calls on this member's server |
//! | `remote` | sends the calls, and throttles them |
//! | `pair` | decides whether a mismatch between two members is a difference |
//! | `walk` | visits the databases, tables and chunks |
//! | `automatic` | the comparison after a clone, and the schedule |
//! | `drill_socket` | reads the primary for a drill |

mod automatic;
pub(crate) mod drill_socket;
mod pair;
mod protocol;
mod readers;
mod remote;
mod walk;

pub use automatic::note_job;
pub use protocol::{COMPARE, Request};

use crate::proposal;
use readers::Readers;
use sempre_api::{
    ActionError, codes,
    compare::{CompareFinding, CompareOptions, CompareReport, CompareRequest, CompareVerdict},
};
use sempre_consensus::Consensus;
use sempre_engine::{AgentSnapshot, Host, Instance};
use sempre_model::{
    ClusterState, Condition, Generation, MemberId, Phase,
    command::Change,
    compare::{Compared, DataObject, Difference},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};
use tokio::{
    sync::{Mutex, Notify, watch},
    time::timeout,
};
use walk::Walk;

/// The number of requested comparisons that one member coordinates concurrently.
const RUNS_MAX: usize = 4;
/// A comparison that is not polled for this long is cancelled and forgotten.
const ABANDONED_AFTER: Duration = Duration::from_secs(15);
/// The longest wait of a poll.
const POLL_WAIT: Duration = Duration::from_secs(1);
const NOT_COMPARED: &str = "nothing was compared";

type Snapshots = watch::Receiver<Arc<AgentSnapshot>>;
type Report = watch::Sender<CompareReport>;

/// This member's part in comparisons.
pub struct Comparer {
    host: Arc<Host>,
    consensus: Arc<dyn Consensus>,
    snapshot: Snapshots,
    pub readers: Readers,
    /// The requested comparisons, each with the signal of its polls.
    runs: Mutex<BTreeMap<u32, (Report, Arc<Notify>)>>,
}

impl Comparer {
    pub fn new(
        host: Arc<Host>,
        instance: Option<Arc<dyn Instance>>,
        consensus: Arc<dyn Consensus>,
        snapshot: Snapshots,
    ) -> Arc<Self> {
        let readers = Readers::new(instance, snapshot.clone());
        Arc::new(Self { host, consensus, snapshot, readers, runs: Mutex::default() })
    }

    /// Answers a REST request.
    pub async fn answer(
        self: Arc<Self>,
        request: CompareRequest,
    ) -> Result<CompareReport, ActionError> {
        let id = match request {
            CompareRequest::Start { options } => return self.start(options).await,
            CompareRequest::Poll { id } => id,
        };
        let Some((report, polled)) = self.runs.lock().await.get(&id).cloned() else {
            let why = "the agent that ran it has stopped, or the comparison was not polled in time";
            return Err(codes::COMPARE_INCOMPLETE.error("the comparison has no result", why));
        };
        polled.notify_one();
        let mut changes = report.subscribe();
        let ended = changes.wait_for(|report| report.verdict != CompareVerdict::Running);
        drop(timeout(POLL_WAIT, ended).await);
        Ok(report.borrow().clone())
    }

    async fn start(self: Arc<Self>, options: CompareOptions) -> Result<CompareReport, ActionError> {
        if options.duty_percent.is_some_and(|percent| !(1..=100).contains(&percent)) {
            return Err(codes::BAD_REQUEST.error(NOT_COMPARED, "duty_percent must be 1 to 100"));
        }
        let state = self.snapshot.borrow().record.clone();
        let first = prepare(&state, None)?;
        let (id, report, polled) = (first.id, Report::new(first.clone()), Arc::new(Notify::new()));
        let mut runs = self.runs.lock().await;
        let running = runs.values().filter(|run| run.0.borrow().verdict == CompareVerdict::Running);
        if running.count() >= RUNS_MAX {
            let why = format!("this member already runs {RUNS_MAX} comparisons");
            return Err(codes::BUSY.error(NOT_COMPARED, why).next("Wait until one has ended."));
        }
        runs.insert(id, (report.clone(), polled.clone()));
        drop(runs);
        tokio::spawn(async move {
            let abandoned =
                || async { while timeout(ABANDONED_AFTER, polled.notified()).await.is_ok() {} };
            tokio::select! {
                () = self.run(&state, &options, &report) => abandoned().await,
                () = abandoned() => {}
            }
            self.runs.lock().await.remove(&id);
        });
        Ok(first)
    }

    /// Runs a comparison, stores its result, and sets the verdict.
    async fn run(&self, state: &ClusterState, options: &CompareOptions, report: &Report) {
        let walk = Walk::new(self, state, options, report);
        let changed_before = with_local_changes(&self.snapshot);
        tokio::select! {
            () = walk.run() => {}
            () = primary_changes(self.snapshot.clone(), state.generation) => {
                walk.give_up("a change of primary began".into());
            }
        }
        for member in with_local_changes(&self.snapshot).difference(&changed_before) {
            walk.give_up(format!("{member} may have changed data that was already compared"));
        }
        let result = result(state, options, &report.borrow());
        tracing::info!(quick = options.quick, "{}", result.summary);
        if result.is_full || !result.found.is_empty() || !result.repaired.is_empty() {
            let change = Change::Compared(Box::new(result));
            match proposal::propose(&*self.consensus, &self.snapshot, change).await {
                Ok(new) => proposal::wait_until_visible(&self.snapshot, new.version, false).await,
                Err(error) => walk.give_up(format!("the result was not stored: {}", error.why)),
            }
        }
        report.send_modify(|report| {
            report.current.clear();
            report.verdict = match (report.differences.is_empty(), report.undecided.is_empty()) {
                (false, _) => CompareVerdict::Different,
                (true, false) => CompareVerdict::Incomplete,
                (true, true) => CompareVerdict::Equal,
            };
        });
    }
}

/// The members that report changes that they did not replicate.
fn with_local_changes(snapshots: &Snapshots) -> BTreeSet<MemberId> {
    let snapshot = snapshots.borrow();
    let members = snapshot.heard.iter().filter(|(_, heartbeat)| {
        let mut warnings = heartbeat.observation.warnings.iter();
        warnings.any(|it| it.condition() == Some(Condition::ComparisonIncomplete))
    });
    members.map(|(name, _)| name.clone()).collect()
}

/// Returns when the primary of `generation` is being replaced, or the agent stops.
async fn primary_changes(mut snapshots: Snapshots, generation: Generation) {
    let changes = snapshots.wait_for(|snapshot| {
        let state = &snapshot.record;
        state.generation > generation
            || (state.generation == generation && matches!(state.phase, Phase::HandingOver { .. }))
    });
    drop(changes.await);
}

/// The first report of a comparison of the primary with all standbys, or with `only` one.
fn prepare(state: &ClusterState, only: Option<&MemberId>) -> Result<CompareReport, ActionError> {
    let refused = |why: &str, next: &str| codes::REFUSED.error(NOT_COMPARED, why).next(next);
    if state.is_standby_site() {
        return Err(refused("a standby site has no primary", "Compare at the primary site."));
    }
    let Some(primary) = state.primary.clone().filter(|_| state.phase == Phase::Serving) else {
        return Err(refused("no primary serves", "Repeat the command when one does."));
    };
    let mut report = CompareReport::new(rand::random(), primary, Vec::new());
    let mut skip = |member, detail| {
        report.not_compared.push(CompareFinding { member, object: DataObject::all(), detail });
        report.not_compared_count += 1;
    };
    for member in state.data_members().filter(|member| member.name != report.primary) {
        if member.tags.is_delayed() {
            skip(Some(member.name.clone()), "a delayed standby has older data".to_owned());
        } else if only.is_none_or(|only| *only == member.name) {
            report.members.push(member.name.clone());
        }
    }
    if let Some(pair) = state.pair() {
        skip(None, format!("the members of the site {} are not read", pair.other.name));
    }
    if report.members.is_empty() {
        return Err(refused("there is no standby without a delay", "Join one first."));
    }
    Ok(report)
}

/// The change of the cluster state after a comparison that began in `state`.
fn result(state: &ClusterState, options: &CompareOptions, report: &CompareReport) -> Compared {
    let found = report.differences.iter().filter_map(|finding| {
        let (member, object) = (finding.member.clone()?, finding.object.clone());
        Some(Difference { member, primary: report.primary.clone(), object })
    });
    let repaired = state.comparisons.differences.iter().filter(|stored| {
        options.includes(&stored.object)
            && report.disproves(stored, |name| state.member(name).is_some())
    });
    Compared {
        found: found.collect(),
        repaired: repaired.cloned().collect(),
        is_full: !options.quick && options.database.is_none() && options.table.is_none(),
        is_complete: report.undecided.is_empty(),
        summary: report.summary(),
    }
}
