//! The comparisons that need no request: a quick one after a clone, and those of the schedule.

use super::{Comparer, Report, prepare};
use sempre_api::compare::CompareOptions;
use sempre_decide::{
    LeaderView,
    compare::{is_due, is_due_after_scrub},
    group,
    member::Step,
    replica_set,
};
use sempre_engine::Job;
use sempre_member::{MemberDir, clock};
use sempre_model::{observation::ProcessState, replica_set::ServerState};
use std::{sync::Arc, time::Duration};
use tokio::{
    fs,
    time::{Instant, sleep},
};

/// This file in the member directory exists once the present copy of the data has been compared.
const MARKER: &str = "compared";
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The polls for which the member must have been ready, so that a recovery is not slowed down.
const READY_POLLS: u32 = 3;
/// The first and the longest wait after an incomplete comparison.
const RETRY_MIN: Duration = Duration::from_secs(10);
const RETRY_MAX: Duration = Duration::from_secs(3_600);

/// Makes a comparison due if the job can replace the member's data.
pub fn note_job(dir: &MemberDir, job: &Job) {
    use replica_set::member::Step as SetStep;
    if let Job::Step(
        Step::Clone { .. }
        | Step::Fill { .. }
        | Step::Rejoin { .. }
        | Step::Group(group::member::Step::Join { .. })
        | Step::ReplicaSet(SetStep::Discard | SetStep::Seed(_) | SetStep::FollowRestore),
    ) = job
    {
        tokio::spawn(fs::remove_file(dir.root().join(MARKER)));
    }
}

fn is_ready(view: &LeaderView) -> bool {
    let state = view.record;
    let replicates = view.database(view.me).is_some_and(|database| {
        let follows = match (&database.group, &database.replica_set) {
            (Some(group), _) => group.ready,
            (_, Some(set)) => set.state == ServerState::Secondary,
            _ => database.streaming_from.is_some(),
        };
        database.process == ProcessState::Running
            && (follows || state.primary.as_ref() == Some(view.me))
    });
    replicates
        && state.is_settled()
        && !state.topology().shares_data()
        && view.observation(view.me).is_some_and(|own| own.busy.is_none())
}

impl Comparer {
    /// Runs the comparisons that become due, until the agent stops.
    pub async fn run_automatic(self: Arc<Self>) {
        let marker = self.host.dir.root().join(MARKER);
        let (mut ready_polls, mut retry, mut not_before) = (0, RETRY_MIN, Instant::now());
        loop {
            sleep(POLL_INTERVAL).await;
            let snapshot = self.snapshot.borrow().clone();
            if !snapshot.with_view(is_ready) {
                (ready_polls, retry, not_before) = (0, RETRY_MIN, Instant::now());
                continue;
            }
            ready_polls = READY_POLLS.min(ready_polls + 1);
            if ready_polls < READY_POLLS || Instant::now() < not_before {
                continue;
            }
            let (state, quick) = (&snapshot.record, !snapshot.is_primary());
            let is_wanted = match quick {
                true => !fs::try_exists(&marker).await.unwrap_or(true),
                false => {
                    is_due(state, clock::now_unix_ms()) || snapshot.with_view(is_due_after_scrub)
                }
            };
            // The differences of other members from this one's former data may be gone too.
            let was_reference =
                state.comparisons.differences.iter().any(|d| d.primary == snapshot.me);
            let only = (quick && !was_reference).then_some(&snapshot.me);
            let first = is_wanted.then(|| prepare(state, only));
            let Some(Ok(first)) = first else { continue };
            let report = Report::new(first);
            self.run(state, &CompareOptions { quick, ..CompareOptions::default() }, &report).await;
            let undecided = report.borrow().undecided.first().map(|first| first.detail.clone());
            let failure = match undecided {
                None => fs::write(&marker, "").await.err().map(|error| error.to_string()),
                why => why,
            };
            if let Some(why) = failure {
                tracing::info!(why, "the comparison will be repeated");
                (not_before, retry) = (Instant::now() + retry, RETRY_MAX.min(retry * 2));
            }
        }
    }
}
