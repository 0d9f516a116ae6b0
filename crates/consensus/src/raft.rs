//! [`RaftConsensus`], the implementation of [`Consensus`] with embedded Raft.

use crate::{
    alone::Takeover,
    api::{CallKind, Consensus, RaftStatus, Transport},
    blocking::off_thread,
    check,
    config::ConsensusConfig,
    error::{FormError, MembershipError, OpenError, ProposeError, ServeError, StoreError},
    machine::Machine,
    membership::change,
    running::{Running, SupervisorHandle},
    store::Store,
    types::Proposal,
    wire::COMMAND_BYTES_MAX,
};
use async_trait::async_trait;
use openraft::{
    ChangeMembers, EmptyNode,
    error::{CheckIsLeaderError, ClientWriteError, InitializeError, RaftError},
};
use sempre_model::{
    ClusterState, Command, Generation, NodeId, Rejected, command::Refusal, tie_breaker::LogTail,
};
use std::{
    collections::BTreeSet,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};
use tokio::{
    sync::watch,
    time::{Instant, sleep_until, timeout_at},
};

/// A single member elects itself in milliseconds. This timeout allows for a very slow disk.
const FORM_WITHIN: Duration = Duration::from_secs(10);

/// The cluster state, replicated by embedded Raft and stored on disk.
pub struct RaftConsensus {
    pub(crate) node: NodeId,
    pub(crate) running: Arc<Running>,
    pub(crate) transport: Arc<dyn Transport>,
    pub(crate) record: watch::Receiver<Arc<ClusterState>>,
    pub(crate) applied: watch::Receiver<u64>,
    store: Arc<Store>,
    supervisor: SupervisorHandle,
}

/// The outcome of submitting a command to Raft.
pub(crate) enum Submitted {
    Applied(Arc<ClusterState>),
    Rejected(Rejected),
    /// The command was not accepted.
    NotLeader,
    Unknown(String),
    /// The command was not accepted, and Raft has stopped.
    Fault(String),
}

fn not_now(why: String) -> Submitted {
    Submitted::Rejected(Rejected::Refused { kind: Refusal::NotNow, why })
}

/// The outcome of a leadership check for a read.
pub(crate) enum ReadCheck {
    ReadAt(u64),
    Unconfirmed,
    Fault(String),
}

impl RaftConsensus {
    /// Opens or creates the store, and starts Raft.
    ///
    /// A new store has no leader until [`Consensus::form`] is called, or the leader of a cluster
    /// adds this node.
    pub async fn open(
        config: ConsensusConfig,
        transport: Arc<dyn Transport>,
    ) -> Result<Self, OpenError> {
        config.validate()?;
        let (dir, node) = (config.dir.clone(), config.node);
        let opened = off_thread(move || check::open(&dir, node)).await;
        let (store, content) = opened.map_err(|error| OpenError::Start(error.to_string()))??;
        let store = Arc::new(store);
        let machine = Machine::new(store.clone(), content.snapshot);
        let (record, applied) = (machine.record(), machine.applied());
        let started = Running::start(config, transport.clone(), store.clone(), machine).await;
        let (running, supervisor) = match started {
            Ok(started) => started,
            Err(why) => {
                let _ = off_thread(move || store.close()).await;
                return Err(OpenError::Start(why));
            }
        };
        Ok(Self { node, running, supervisor, transport, record, applied, store })
    }

    /// Submits a command to the local Raft instance.
    pub(crate) async fn submit(&self, proposal: Proposal, deadline: Instant) -> Submitted {
        let size = serde_json::to_vec(&proposal.command).map(|bytes| bytes.len());
        match size {
            Ok(size) if size <= COMMAND_BYTES_MAX => {}
            Ok(size) => {
                return not_now(format!(
                    "the command is {size} bytes long; at most {COMMAND_BYTES_MAX} are allowed"
                ));
            }
            Err(error) => return not_now(error.to_string()),
        }
        let mark = proposal.mark();
        let Some(current) = self.running.current_before(deadline).await else {
            return Submitted::NotLeader;
        };
        let written = timeout_at(deadline, current.raft.client_write(proposal)).await;
        let appended = mark.load(Ordering::SeqCst);
        match written {
            Ok(Ok(response)) => match response.data.rejected {
                None => Submitted::Applied(response.data.record),
                Some(why) => Submitted::Rejected(why),
            },
            Ok(Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_)))) if !appended => {
                Submitted::NotLeader
            }
            Ok(Err(RaftError::Fatal(error))) if !appended => {
                match self.running.replaced(&current) {
                    true => Submitted::NotLeader,
                    false => Submitted::Fault(error.to_string()),
                }
            }
            Ok(Err(error)) => {
                Submitted::Unknown(format!("the leader lost its leadership: {error}"))
            }
            Err(_) => Submitted::Unknown("no majority confirmed the change in time".into()),
        }
    }

    /// Confirms this node's leadership with a majority, and returns the index that a reader must
    /// have applied.
    pub(crate) async fn confirm_leadership(&self, deadline: Instant) -> ReadCheck {
        let Some(current) = self.running.current_before(deadline).await else {
            return ReadCheck::Unconfirmed;
        };
        match timeout_at(deadline, current.raft.get_read_log_id()).await {
            Ok(Ok((read, _))) => ReadCheck::ReadAt(current.read_index(read)),
            Ok(Err(RaftError::APIError(
                CheckIsLeaderError::ForwardToLeader(_) | CheckIsLeaderError::QuorumNotEnough(_),
            )))
            | Err(_) => ReadCheck::Unconfirmed,
            Ok(Err(RaftError::Fatal(_))) if self.running.replaced(&current) => {
                ReadCheck::Unconfirmed
            }
            Ok(Err(RaftError::Fatal(error))) => ReadCheck::Fault(error.to_string()),
        }
    }

    /// Writes to the store.
    async fn on_store(
        &self,
        work: impl FnOnce(&Store) -> Result<(), StoreError> + Send + 'static,
    ) -> Result<(), StoreError> {
        let store = self.store.clone();
        match off_thread(move || work(&store)).await {
            Ok(result) => result,
            Err(error) => Err(StoreError::Io {
                file: self.store.file().to_owned(),
                doing: "write",
                why: error.to_string(),
            }),
        }
    }
}

#[async_trait]
impl Consensus for RaftConsensus {
    fn node(&self) -> NodeId {
        self.node
    }

    fn record(&self) -> watch::Receiver<Arc<ClusterState>> {
        self.record.clone()
    }

    fn standing(&self) -> watch::Receiver<RaftStatus> {
        self.running.standing()
    }

    async fn propose(&self, command: Command) -> Result<Arc<ClusterState>, ProposeError> {
        self.propose_anywhere(command).await
    }

    async fn read_barrier(&self) -> Result<Arc<ClusterState>, ProposeError> {
        self.read_anywhere().await
    }

    async fn form(&self) -> Result<(), FormError> {
        match self.running.current().await.raft.initialize(BTreeSet::from([self.node])).await {
            Ok(()) => {}
            Err(RaftError::APIError(
                InitializeError::NotAllowed(_) | InitializeError::NotInMembers(_),
            )) => {
                let voters = self.standing().borrow().voters.iter().copied().collect();
                return Err(FormError::AlreadyFormed { voters });
            }
            Err(RaftError::Fatal(error)) => {
                return Err(FormError::Fault { what: error.to_string() });
            }
        }
        let deadline = Instant::now() + FORM_WITHIN;
        let mut standing = self.standing();
        let led = timeout_at(
            deadline,
            standing.wait_for(|now| now.leader == Some(self.node) || now.fault.is_some()),
        )
        .await;
        match led {
            Ok(Ok(now)) => match &now.fault {
                Some(what) => Err(FormError::Fault { what: what.clone() }),
                None => Ok(()),
            },
            Ok(Err(_)) => Err(FormError::Fault { what: "Raft was shut down".into() }),
            Err(_) => Err(FormError::TimedOut { waited_ms: FORM_WITHIN.as_millis() as u64 }),
        }
    }

    async fn add_learner(&self, node: NodeId) -> Result<(), MembershipError> {
        let status = self.standing().borrow().clone();
        let known = status.voters.contains(&node) || status.learners.contains(&node);
        if known && status.leader == Some(self.node) {
            return Ok(());
        }
        let changing = async {
            self.running.current().await.raft.add_learner(node, EmptyNode::new(), false).await
        };
        change("a majority to add the learner", changing).await
    }

    async fn wait_caught_up(&self, node: NodeId, within: Duration) -> Result<(), MembershipError> {
        self.wait_replicated(node, within).await
    }

    async fn set_voters(&self, voters: BTreeSet<NodeId>) -> Result<(), MembershipError> {
        if voters.is_empty() {
            return Err(MembershipError::NoVoters);
        }
        let changing =
            async { self.running.current().await.raft.change_membership(voters, false).await };
        change("a majority to change the voters", changing).await
    }

    async fn remove_learner(&self, node: NodeId) -> Result<(), MembershipError> {
        let remove = ChangeMembers::RemoveNodes(BTreeSet::from([node]));
        let changing =
            async { self.running.current().await.raft.change_membership(remove, false).await };
        change("a majority to remove the learner", changing).await
    }

    async fn resign(&self, within: Duration) {
        let (raft, mut status) = (self.running.current().await.raft, self.standing());
        raft.runtime_config().heartbeat(false);
        let is_replaced = status.wait_for(|it| it.leader.is_some_and(|node| node != self.node));
        let _ = timeout_at(Instant::now() + within, is_replaced).await;
        raft.runtime_config().heartbeat(true);
    }

    async fn log_tail(&self) -> Option<LogTail> {
        self.running.log_tail().await
    }

    async fn continue_alone(&self, tail: &LogTail, command: Command) -> bool {
        self.running.take_over(Takeover { last: tail.last, command }).await
    }

    async fn serve(&self, kind: CallKind, body: &[u8]) -> Result<Vec<u8>, ServeError> {
        self.answer(kind, body).await
    }

    fn promised(&self) -> Generation {
        self.store.promised()
    }

    async fn promise(&self, generation: Generation) -> Result<(), StoreError> {
        self.on_store(move |store| store.promise(generation)).await
    }

    fn longest_grant_ms(&self) -> u64 {
        self.store.longest_grant_ms()
    }

    async fn set_longest_grant_ms(&self, longest_ms: u64) -> Result<(), StoreError> {
        self.on_store(move |store| store.set_longest_grant_ms(longest_ms)).await
    }

    async fn shutdown(&self) {
        if let Err(error) = self.running.current().await.raft.shutdown().await {
            tracing::warn!(%error, "consensus did not stop cleanly");
        }
        // The supervisor must not start another Raft instance.
        self.supervisor.abort();
        self.running.show_fault("Raft was shut down");
        let store = self.store.clone();
        if let Err(error) = off_thread(move || store.close()).await {
            tracing::warn!(%error, "the store did not close cleanly");
        }
    }
}

/// Sleeps, but not past `deadline`.
pub(crate) async fn pause(duration: Duration, deadline: Instant) {
    sleep_until((Instant::now() + duration).min(deadline)).await;
}
