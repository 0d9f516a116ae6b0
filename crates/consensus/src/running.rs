//! The supervisor of the running Raft instance.
//!
//! The timeouts of an instance are fixed at creation. When the policy changes them, the supervisor
//! replaces the instance on the same store. This takes milliseconds, and a leader remains leader of
//! the same term.

use crate::{
    alone::{self, Takeover},
    api::{RaftStatus, Transport},
    blocking::off_thread,
    config::ConsensusConfig,
    error::StoreError,
    log_store::LogStore,
    machine::Machine,
    network::Network,
    status::status_of,
    store::Store,
    types::{Raft, Types},
};
use openraft::{AsyncRuntime, LogId, RaftTypeConfig};
use sempre_model::{NodeId, tie_breaker::LogTail};
use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio::{
    sync::{mpsc, oneshot, watch},
    time::{Instant, timeout_at},
};

/// The number of elections started in place of a candidate that cannot win: one to learn its term,
/// one to win, and one for a lost call.
const CAMPAIGN_ATTEMPTS: u32 = 3;

/// A takeover for the supervisor, and the channel on which it says whether it was written.
type TakeoverRequest = (Takeover, oneshot::Sender<bool>);

/// The current Raft instance, and the parts from which the next one is created.
pub(crate) struct Running {
    config: ConsensusConfig,
    transport: Arc<dyn Transport>,
    store: Arc<Store>,
    machine: Machine,
    now: watch::Sender<Now>,
    standing: watch::Sender<RaftStatus>,
    /// This node is running elections in place of a candidate that cannot win.
    campaigning: AtomicBool,
    /// A candidate with a longer log has asked for a vote since those elections began.
    has_better_candidate: AtomicBool,
    /// A follower has lost entries that it had acknowledged.
    reverted: Arc<tokio::sync::Notify>,
    /// The vote by which an earlier process led. The store may have gone back to a snapshot since,
    /// and a leader of the same term would write other entries under the IDs that it has forgotten.
    resigned: Option<crate::format::StoredVote>,
    takeovers: mpsc::Sender<TakeoverRequest>,
}

/// The published Raft instance.
#[derive(Clone, Default)]
struct Now {
    /// The number of the instance. It increases with each replacement.
    made: u64,
    /// `None` during a replacement.
    raft: Option<Raft>,
    resumed: Option<Resumed>,
}

/// An instance that was created on a leader's store and continues as leader of the same term.
///
/// Its whole log may already be committed and applied by others, because the old instance told them
/// before it recorded that itself. A reader must apply up to `last`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Resumed {
    term: u64,
    last: u64,
}

/// A Raft instance with its number.
#[derive(Clone)]
pub(crate) struct Current {
    pub raft: Raft,
    made: u64,
    resumed: Option<Resumed>,
}

impl Current {
    /// The index that a reader must have applied, given openraft's confirmed read position.
    pub fn read_index(&self, read: Option<LogId<NodeId>>) -> u64 {
        read_index(self.resumed, read)
    }
}

fn read_index(resumed: Option<Resumed>, read: Option<LogId<NodeId>>) -> u64 {
    let Some(read) = read else { return 0 };
    match resumed {
        // In a later term the node was elected, and its first entry follows all earlier ones.
        Some(resumed) if resumed.term == read.leader_id.term => read.index.max(resumed.last),
        _ => read.index,
    }
}

impl Running {
    /// Creates the first instance, and the task that keeps the status and the timeouts current.
    pub async fn start(
        config: ConsensusConfig,
        transport: Arc<dyn Transport>,
        store: Arc<Store>,
        machine: Machine,
    ) -> Result<(Arc<Self>, SupervisorHandle), String> {
        let stored = store.clone();
        let vote = off_thread(move || stored.vote()).await.map_err(|error| error.to_string())?;
        let resigned =
            vote.map_err(|error| error.to_string())?.filter(|vote| vote.node == config.node);
        let (takeovers, requests) = mpsc::channel(1);
        let running = Arc::new(Self {
            takeovers,
            resigned,
            config,
            transport,
            store,
            machine,
            now: watch::Sender::default(),
            standing: watch::Sender::default(),
            campaigning: AtomicBool::new(false),
            has_better_candidate: AtomicBool::new(false),
            reverted: Arc::default(),
        });
        let config = running.desired();
        let (raft, resumed) = running.make(&config).await?;
        running.standing.send_replace(status_of(&raft.metrics().borrow()));
        running.now.send_replace(Now { made: 1, raft: Some(raft), resumed });
        let supervisor = running.clone();
        let task = <Types as RaftTypeConfig>::AsyncRuntime::spawn(async move {
            supervisor.supervise(config, requests).await;
        });
        Ok((running, task))
    }

    /// The Raft status of this node.
    pub fn standing(&self) -> watch::Receiver<RaftStatus> {
        self.standing.subscribe()
    }

    /// The current instance. Waits during a replacement.
    pub async fn current(&self) -> Current {
        let mut now = self.now.subscribe();
        loop {
            let Now { made, raft, resumed } = now.borrow_and_update().clone();
            if let Some(raft) = raft {
                return Current { raft, made, resumed };
            }
            // This struct owns the sender, so the channel cannot close.
            let _ = now.changed().await;
        }
    }

    /// The current instance, or `None` if a replacement lasts beyond the deadline. It can do so on
    /// a slow disk.
    pub async fn current_before(&self, deadline: Instant) -> Option<Current> {
        timeout_at(deadline, self.current()).await.ok()
    }

    /// Starts elections immediately after a candidate with a shorter log was refused.
    ///
    /// If that candidate is needed for a majority, it refuses this node too, because its term is
    /// higher. If it also has a shorter election timeout, because it has not applied a policy
    /// change, it raises the term before each attempt of this node, indefinitely. So the first
    /// attempt learns its term, and the next one wins.
    pub fn campaign_instead(self: &Arc<Self>, current: Current) {
        let led = |raft: &Raft| raft.metrics().borrow().current_leader.is_some();
        if led(&current.raft) || self.campaigning.swap(true, Ordering::SeqCst) {
            return;
        }
        self.has_better_candidate.store(false, Ordering::SeqCst);
        let (running, pause) = (self.clone(), Duration::from_millis(self.config.heartbeat_ms));
        <Types as RaftTypeConfig>::AsyncRuntime::spawn(async move {
            for _ in 0..CAMPAIGN_ATTEMPTS {
                let yields = running.has_better_candidate.load(Ordering::SeqCst);
                if yields || led(&current.raft) || current.raft.trigger().elect().await.is_err() {
                    break;
                }
                tokio::time::sleep(pause).await;
            }
            running.campaigning.store(false, Ordering::SeqCst);
        });
    }

    /// Ends the elections of [`Self::campaign_instead`] in favor of a candidate with a longer log.
    ///
    /// All nodes that refuse a candidate begin them at the same time. Two nodes that need each
    /// other's vote would otherwise compete in every term.
    pub fn yield_to_better_candidate(&self) {
        self.has_better_candidate.store(true, Ordering::SeqCst);
    }

    /// Whether `old` stopped because it was replaced.
    pub fn replaced(&self, old: &Current) -> bool {
        self.now.borrow().made != old.made
    }

    /// The configuration with the timeouts of the policy. The policy of an empty state is ignored,
    /// because no operator chose it.
    fn desired(&self) -> ConsensusConfig {
        let record = self.machine.record();
        let record = record.borrow();
        let desired = self.config.with_policy(&record.policy);
        match record.cluster.is_some() && desired.validate().is_ok() {
            true => desired,
            false => self.config.clone(),
        }
    }

    async fn make(&self, config: &ConsensusConfig) -> Result<(Raft, Option<Resumed>), String> {
        let node = self.config.node;
        let network = Network {
            acknowledged: crate::reverted::Acknowledged::new(self.reverted.clone()),
            node,
            transport: self.transport.clone(),
            pause: Duration::from_millis(config.heartbeat_ms),
        };
        let config = config.to_raft().validate().map_err(|error| error.to_string())?;
        let log = LogStore::new(self.store.clone()).resigned_from(self.resigned);
        let resumed = self.resumed().await?;
        let raft = Raft::new(node, Arc::new(config), network, log, self.machine.clone())
            .await
            .map_err(|error| error.to_string())?;
        // openraft publishes its metrics before it serves its first request. Without this wait, the
        // initial status would show no known nodes.
        raft.with_raft_state(|_| ()).await.map_err(|error| error.to_string())?;
        Ok((raft, resumed))
    }

    async fn resumed(&self) -> Result<Option<Resumed>, String> {
        let store = self.store.clone();
        let read = off_thread(move || Ok((store.vote()?, store.last()?.1)));
        let read: Result<_, StoreError> = read.await.map_err(|error| error.to_string())?;
        let (vote, last) = read.map_err(|error| error.to_string())?;
        let leads = vote.filter(|vote| vote.committed && vote.node == self.config.node);
        Ok(leads.zip(last).map(|(vote, last)| Resumed { term: vote.term, last: last.index }))
    }

    /// Publishes the status and applies changes of the timeouts, until Raft stops.
    async fn supervise(
        &self,
        made_with: ConsensusConfig,
        mut takeovers: mpsc::Receiver<TakeoverRequest>,
    ) {
        let mut record = self.machine.record();
        let mut in_force = made_with;
        let mut metrics = self.current().await.raft.metrics();
        // Include the entries that were applied while Raft started.
        record.mark_changed();
        metrics.mark_changed();
        loop {
            tokio::select! {
                biased;
                changed = metrics.changed() => {
                    if changed.is_err() {
                        self.show_fault("Raft was shut down");
                        return;
                    }
                    self.standing.send_if_modified(|shown| {
                        // Read under the lock, so that older metrics cannot hide a shutdown.
                        let now = status_of(&metrics.borrow_and_update());
                        let changed = *shown != now;
                        *shown = now;
                        changed
                    });
                }
                Some((takeover, reply)) = takeovers.recv() => {
                    // No change of the voters may begin from the status of the old instance.
                    self.standing.send_modify(|status| status.leader = None);
                    match self.replace(&in_force, Some(takeover)).await {
                        Ok(is_written) => drop(reply.send(is_written)),
                        Err(why) => return self.show_fault(&why),
                    }
                    metrics = self.current().await.raft.metrics();
                    metrics.mark_changed();
                }
                () = self.reverted.notified() => {
                    tracing::warn!("the Raft log of a member went backwards; restarting Raft");
                    if let Err(why) = self.replace(&in_force, None).await {
                        self.show_fault(&why);
                        return;
                    }
                    metrics = self.current().await.raft.metrics();
                    metrics.mark_changed();
                }
                Ok(()) = record.changed() => {
                    record.mark_unchanged();
                    let desired = self.desired();
                    if desired == in_force {
                        continue;
                    }
                    tracing::info!(
                        election_min_ms = desired.election_min_ms,
                        election_max_ms = desired.election_max_ms,
                        "the election timeouts changed; restarting Raft"
                    );
                    let replaced = self.replace(&desired, None).await;
                    in_force = desired;
                    if let Err(why) = replaced {
                        tracing::error!(why, "Raft did not start with the new election timeouts");
                        self.show_fault(&why);
                        return;
                    }
                    metrics = self.current().await.raft.metrics();
                    metrics.mark_changed();
                }
            }
        }
    }

    /// The entries after the applied one.
    pub async fn log_tail(&self) -> Option<LogTail> {
        let (store, applied) = (self.store.clone(), self.machine.to_snapshot());
        let read = off_thread(move || alone::tail(&store, applied)).await;
        read.ok()?.ok()?.map(|(tail, _)| tail)
    }

    /// Returns whether the takeover was written. A failure appears in the status.
    pub async fn take_over(&self, takeover: Takeover) -> bool {
        let (reply, is_written) = oneshot::channel();
        self.takeovers.send((takeover, reply)).await.is_ok() && is_written.await == Ok(true)
    }

    /// Replaces the Raft instance. Returns whether a takeover was written in between.
    async fn replace(
        &self,
        config: &ConsensusConfig,
        takeover: Option<Takeover>,
    ) -> Result<bool, String> {
        let Current { raft: old, made, .. } = self.current().await;
        self.now.send_replace(Now { made: made + 1, raft: None, resumed: None });
        let recreated = async {
            old.shutdown().await.map_err(|error| error.to_string())?;
            let mut is_written = false;
            if let Some(takeover) = takeover {
                let (store, applied, node) =
                    (self.store.clone(), self.machine.to_snapshot(), config.node);
                let written = off_thread(move || takeover.write(&store, applied, node)).await;
                is_written = written
                    .map_err(|error| error.to_string())?
                    .map_err(|error| error.to_string())?;
            }
            Ok((self.make(config).await?, is_written))
        }
        .await;
        let ((raft, resumed), outcome) = match recreated {
            Ok((made, is_written)) => (made, Ok(is_written)),
            // Callers get the old instance, which reports that it has stopped.
            Err(why) => ((old, None), Err(why)),
        };
        self.now.send_replace(Now { made: made + 1, raft: Some(raft), resumed });
        outcome
    }

    pub fn show_fault(&self, what: &str) {
        self.standing.send_if_modified(|shown| {
            let first = shown.fault.is_none();
            shown.fault.get_or_insert_with(|| what.to_owned());
            first
        });
    }
}

/// The handle of the supervisor task.
pub(crate) type SupervisorHandle =
    <<Types as RaftTypeConfig>::AsyncRuntime as AsyncRuntime>::JoinHandle<()>;

#[cfg(test)]
mod tests {
    use super::*;
    use openraft::CommittedLeaderId;

    #[test]
    fn resumed_leader_requires_readers_to_apply_its_whole_log() {
        let read = |term, index| LogId::new(CommittedLeaderId::new(term, 1), index);
        let resumed = Some(Resumed { term: 4, last: 90 });
        assert_eq!(read_index(resumed, Some(read(4, 80))), 90);
        assert_eq!(read_index(resumed, Some(read(4, 95))), 95);
        // After a new election, the minimum is the leader's first entry, which follows its old log.
        assert_eq!(read_index(resumed, Some(read(5, 85))), 85);
        assert_eq!(read_index(None, Some(read(4, 80))), 80);
        assert_eq!(read_index(None, None), 0);
    }
}
