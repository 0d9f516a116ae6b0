//! Makes the claims that [`sempre_decide::tie_breaker`] asks for.

pub mod claims;
mod placement;
pub mod proof;
mod testing;

use crate::{event::Event, proposal::wait_until};
use anyhow::Result;
use claims::Claims;
use sempre_consensus::Consensus;
use sempre_decide::{
    LeaderView,
    tie_breaker::{self, Claimant, Request, Step, missed_voter, silence_ms},
};
use sempre_engine::AgentSnapshot;
use sempre_fs_util::locked;
use sempre_member::clock;
use sempre_model::{
    ClusterState, MemberId,
    backup::StoreAt,
    command::Change,
    tie_breaker::{LogTail, Loss, Place, TieChange, TieReport},
};
use sempre_net::Peers;
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};
use tokio::{
    sync::{mpsc, watch},
    time::sleep,
};

/// The peer call that asks whether a member sees an object of the tie-breaker.
pub const SEES_OBJECT: &str = "tie-breaker/sees";
/// The interval between checks of the other voter.
const TICK: Duration = Duration::from_millis(25);
/// The interval after a failed claim, and while a failure lasts.
const SLOW_TICK: Duration = Duration::from_millis(250);
/// A member that heard the other within this time knows the newest pairing, ms.
const RECENT_MS: u64 = 10_000;
/// How long an operator's command waits for a claim.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(12);

/// This member's side of the tie-breaker.
pub struct TieBreaker {
    consensus: Arc<dyn Consensus>,
    snapshot: watch::Receiver<Arc<AgentSnapshot>>,
    peers: Arc<Peers>,
    report: watch::Sender<TieReport>,
    /// The place of which the members were found to have different copies.
    divided: watch::Sender<Option<Place>>,
    /// This member is the only voter, and the repository shows a later pairing.
    is_superseded: watch::Sender<bool>,
    /// Credentials that cannot be committed before a claim. They count like `request`.
    credentials: watch::Sender<Option<StoreAt>>,
    /// The operator's command. It counts while its sender holds a receiver.
    request: watch::Sender<Request>,
    /// The client is kept, because a claim has no time to load certificates and credentials.
    claims: Mutex<Option<Claims>>,
}

impl TieBreaker {
    pub fn new(
        peers: Arc<Peers>,
        consensus: Arc<dyn Consensus>,
        snapshot: watch::Receiver<Arc<AgentSnapshot>>,
    ) -> Arc<Self> {
        Arc::new(Self {
            peers,
            divided: Default::default(),
            is_superseded: Default::default(),
            credentials: Default::default(),
            consensus,
            snapshot,
            report: Default::default(),
            request: Default::default(),
            claims: Mutex::default(),
        })
    }

    /// Runs until the control loop ends. Without a tie-breaker, it only waits for one.
    pub async fn run(self: Arc<Self>, events: mpsc::Sender<Event>) {
        let (mut state, mut report) = (self.consensus.record(), self.report.subscribe());
        while state.wait_for(|state| state.tie_breaker.place.is_some()).await.is_ok() {
            let forward = async {
                while report.changed().await.is_ok() {
                    let event = Event::TieBreaker(Box::new(report.borrow_and_update().clone()));
                    if events.send(event).await.is_err() {
                        break;
                    }
                }
            };
            tokio::select! {
                () = forward => return,
                () = self.claim_when_needed() => {}
                () = self.test_when_due() => {}
                _ = state.wait_for(|state| state.tie_breaker.place.is_none()) => {}
            }
        }
    }

    /// Lets an operator's command override the waits of a member that misses the other voter.
    /// Returns whether it has gained a majority.
    pub async fn claim_for(&self, request: Request) -> bool {
        let has_majority = |view: &LeaderView| missed_voter(view).is_none();
        if self.snapshot().with_view(has_majority) {
            return false;
        }
        let _pending = self.request.subscribe();
        self.request.send_replace(request);
        wait_until(&self.snapshot, REQUEST_TIMEOUT, has_majority).await
    }

    /// Claims with new credentials, if they are for the tie-breaker and a majority is missing.
    pub async fn claim_with(&self, store: &StoreAt) {
        let state = self.snapshot().record.clone();
        let known =
            state.tie_breaker.repository().and_then(|name| state.backups.repositories.get(name));
        if known.is_some_and(|it| it.store.to_string() == store.to_string()) {
            let _pending = self.credentials.subscribe();
            self.credentials.send_replace(Some(store.clone()));
            self.claim_for(Request::None).await;
        }
    }

    /// Returns the other member, once the repository shows that it has continued the cluster although
    /// this one is the only voter.
    pub async fn until_superseded(&self) -> MemberId {
        // This struct owns the sender, so the channel cannot close.
        let _ = self.is_superseded.subscribe().wait_for(|it| *it).await;
        let snapshot = self.snapshot();
        snapshot
            .record
            .members
            .keys()
            .find(|it| **it != snapshot.me)
            .unwrap_or(&snapshot.me)
            .clone()
    }

    fn snapshot(&self) -> Arc<AgentSnapshot> {
        self.snapshot.borrow().clone()
    }

    fn claims(&self, state: &ClusterState) -> Result<Claims> {
        let mut kept = locked(&self.claims);
        let current = kept.take().filter(|claims| claims.belong_to(state));
        Ok(kept.insert(current.map_or_else(|| Claims::of(state), Ok)?).clone())
    }

    async fn claim_when_needed(&self) {
        let mut outcomes = BTreeMap::new();
        loop {
            let missed = self.snapshot().with_view(missed_voter);
            let tail = if missed.is_some() { self.consensus.log_tail().await } else { None };
            let Some((why, tail)) = missed.zip(tail) else {
                outcomes.clear();
                self.set_obstacle(None, None);
                sleep(TICK).await;
                continue;
            };
            let node = self.consensus.node();
            let request =
                if self.request.is_closed() { Request::None } else { *self.request.borrow() };
            let (step, is_recent) = self.snapshot().with_view(|view| {
                let (_, step) = tie_breaker::next(&Claimant {
                    view,
                    node,
                    tail: &tail,
                    outcomes: &outcomes,
                    request,
                });
                (step, silence_ms(view).is_some_and(|ms| ms < RECENT_MS))
            });
            let loss = if let Step::WouldLose(loss, _) = step { Some(loss) } else { None };
            match step {
                Step::Wait(obstacle) | Step::WouldLose(_, obstacle) => {
                    self.set_obstacle(Some(obstacle), loss);
                    sleep(if is_recent { TICK } else { SLOW_TICK }).await;
                }
                Step::Claim(name) => match self.claim(&tail, &name, is_recent).await {
                    Some(has_won) => drop(outcomes.insert(name, has_won)),
                    None => sleep(if is_recent { SLOW_TICK } else { 4 * SLOW_TICK }).await,
                },
                Step::ContinueAlone => {
                    let change = Change::TieBreaker(TieChange::Won { node, why: why.clone() });
                    if self.consensus.continue_alone(&tail, clock::stamp(change)).await {
                        tracing::warn!(why, "this member continues as the only voter");
                        wait_until(&self.snapshot, SLOW_TICK, |view| missed_voter(view).is_none())
                            .await;
                    }
                    sleep(TICK).await;
                }
            }
        }
    }

    /// Returns whether this member has won, if that is known.
    async fn claim(&self, tail: &LogTail, name: &str, is_recent: bool) -> Option<bool> {
        self.report.send_modify(|report| report.token += 1);
        let (began, state) = (clock::now_ms(), &mut tail.state.clone());
        let offered = self.credentials.borrow().clone().filter(|_| !self.credentials.is_closed());
        let known =
            state.tie_breaker.repository().and_then(|it| state.backups.repositories.get_mut(it));
        if let Some((known, store)) = known.zip(offered) {
            known.store = store;
        }
        let claimed = async {
            self.expect_undivided(state)?;
            self.claims(state)?
                .claim(name, self.consensus.node(), state.tie_breaker.number, is_recent)
                .await
        }
        .await;
        self.report.send_modify(|report| report.token += 1);
        self.note_result(claimed.as_ref().map(drop));
        match &claimed {
            Ok(has_won) => tracing::info!(
                name,
                has_won,
                took_ms = clock::now_ms() - began,
                "claimed the tie-breaker"
            ),
            Err(_) => self.set_obstacle(Some("its claim failed".into()), None),
        }
        claimed.ok()
    }

    fn set_obstacle(&self, obstacle: Option<String>, loss: Option<Loss>) {
        if self.report.borrow().obstacle != obstacle {
            if let Some(why) = &obstacle {
                tracing::info!(why, "this member does not continue alone");
            }
            self.report.send_modify(|report| (report.obstacle, report.loss) = (obstacle, loss));
        }
    }

    fn note_result(&self, result: Result<(), &anyhow::Error>) {
        self.report.send_modify(|report| match result {
            Ok(()) => (report.error, report.tested_unix_ms) = (None, Some(clock::now_unix_ms())),
            Err(error) => {
                if report.error.replace(error.to_string()).is_none() {
                    tracing::warn!(%error, "could not use the tie-breaker");
                }
            }
        });
    }
}
