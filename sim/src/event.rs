//! The events and messages of the simulation.

use crate::{database::Rec, raft::RaftMsg, tie_breaker::TieEvent};
use sempre_decide::agent::{
    heartbeat::{Answer, Heartbeat},
    site::SiteMessage,
};
use sempre_model::{Generation, NodeId, command::Change};
use std::{cmp::Ordering, rc::Rc};

/// A process that can be paused, crash and restart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Process {
    /// The agent, with its Raft node.
    Agent,
    /// The guard.
    Guard,
    /// The database.
    Database,
}

/// Messages between members.
#[derive(Clone, Debug)]
pub enum Msg {
    /// A heartbeat. The primary's includes a lease renewal.
    Hello {
        /// The message. Its path is set on arrival.
        heartbeat: Rc<Heartbeat>,
        /// The incarnation of the sender's agent.
        life: u64,
    },
    /// The answer to a heartbeat.
    Answer {
        /// The message.
        answer: Answer,
        /// The incarnation of the agent that sent the heartbeat.
        life: u64,
    },
    /// Between Raft nodes.
    Raft {
        /** Sender. */
        from: NodeId,
        /** Receiver. */
        to: NodeId,
        /** What. */
        msg: RaftMsg,
    },
    /// A change that is forwarded to the Raft leader.
    Propose(Change),
    /// A report of the other site.
    Site(Rc<SiteMessage>),
    /// A standby wants to stream from position (timeline, lsn).
    Connect {
        /** Of the receiver. */
        session: u64,
        /** Timeline. */
        timeline: u32,
        /** Position. */
        lsn: u64,
        /** Records it has. */
        len: usize,
        /** Hash of the last. */
        hash: u64,
    },
    /// The requested position cannot be streamed.
    Refuse {
        /** Of the receiver. */
        session: u64,
    },
    /// Log records from index `start`. Without records, it is a keepalive.
    Wal {
        /** Of the receiver. */
        session: u64,
        /** Index. */
        start: usize,
        /** Records. */
        records: Vec<Rec>,
        /** Sender's newest timeline. */
        timeline: u32,
    },
    /// An archiver wants to stream.
    ConnectArchive {
        /** Of the archiver. */
        session: u64,
    },
    /// As `Wal`, for an archiver.
    ArchiveWal {
        /** Of the archiver. */
        session: u64,
        /** Index. */
        start: usize,
        /** Records. */
        records: Vec<Rec>,
        /** Sender's newest timeline. */
        timeline: u32,
    },
    /// The repository is durable up to this position.
    ArchiveFlushed {
        /** Of the archiver. */
        session: u64,
        /** Position. */
        lsn: u64,
    },
    /// Flushed up to here.
    Flushed {
        /** Of the receiver. */
        session: u64,
        /** Position. */
        lsn: u64,
    },
}

impl Msg {
    /// Which process it is for, if it can be paused.
    pub fn process(&self) -> Option<Process> {
        match self {
            Msg::Hello { .. }
            | Msg::Answer { .. }
            | Msg::Raft { .. }
            | Msg::Propose(_)
            | Msg::Site(_) => Some(Process::Agent),
            Msg::ArchiveWal { .. } => None,
            _ => Some(Process::Database),
        }
    }
}

/// The kind of an event.
#[derive(Clone, Debug)]
pub enum What {
    /// A message arrives.
    Deliver {
        /** From. */
        from: usize,
        /** Path. */
        path: usize,
        /** What. */
        msg: Msg,
    },
    /// The agent's heartbeat.
    Beat {
        /** Life. */
        life: u64,
    },
    /// The agent announces a state change.
    Wake {
        /// The agent's incarnation.
        life: u64,
    },
    /// The Raft node's timer.
    RaftTick {
        /** Life. */
        life: u64,
    },
    /// Committed entries are applied.
    Apply {
        /** Life. */
        life: u64,
    },
    /// A voter's write is durable.
    Written {
        /// The agent's incarnation.
        life: u64,
        /// The written value.
        write: Write,
    },
    /// The step in progress continues.
    Step {
        /** Life. */
        life: u64,
        /** Which step. */
        id: u64,
    },
    /// The fence in progress continues.
    Fence {
        /** Life. */
        life: u64,
        /** Below. */
        below: Generation,
    },
    /// The agent starts again.
    AgentStarts,
    /// A renewed deadline reaches the guard.
    Extend {
        /** Of. */
        generation: Generation,
        /** Guard's clock. */
        until: u64,
    },
    /// The guard checks its deadline.
    Deadline,
    /// The guard's kill has taken effect.
    Killed {
        /** The database's life. */
        life: u64,
    },
    /// WAL is on disk.
    Flush {
        /** The database's life. */
        life: u64,
        /** Records. */
        upto: usize,
    },
    /// The database's own timer: keep-alives, reconnects.
    DatabaseTick {
        /** The database's life. */
        life: u64,
    },
    /// A reload reaches one process of the database (none: the checkpointer).
    Reloaded {
        /** The database's life. */
        life: u64,
        /** The walsender's standby. */
        sender: Option<usize>,
    },
    /// A group orders a client's commit.
    Order {
        /** The database's life. */
        life: u64,
        /** Whose. */
        client: usize,
        /** Which. */
        commit: u64,
    },
    /// The databases check the membership of their groups.
    GroupTick,
    /// The archiver's own timer.
    ArchiverTick {
        /** Of the archiver. */
        session: u64,
    },
    /// WAL is durable in the repository, or the fence check allows its acknowledgement.
    Archived {
        /** Of the archiver. */
        session: u64,
        /** Records. */
        upto: usize,
        /** It is there. */
        durable: bool,
    },
    /// A member fences the repository (`put`), or reads its position.
    FenceArchive {
        /** Life. */
        life: u64,
        /** For which. */
        generation: Generation,
        /** The fence; else reading. */
        put: bool,
    },
    /// A client's next action.
    Client {
        /** Which. */
        client: usize,
    },
    /// An event of the tie-breaker, for this incarnation of the agent.
    Tie(u64, TieEvent),
    /// A fault begins.
    Fault,
    /// A fault ends.
    Mend(Mend),
    /// All faults end.
    Heal,
    /// A suspended process resumes.
    Resume(Process),
}

/// What a voter keeps on disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Write {
    /// Its promise.
    Promise(Generation),
    /// The limit on the length of its grants, ms.
    Longest(u64),
}

/// The end of a fault.
#[derive(Clone, Debug)]
pub enum Mend {
    /// Power is back.
    Power,
    /// The network's directions (from, to, path) are back.
    Cuts(Vec<(usize, usize, usize)>),
    /// The second half of a fault: the member's messages stop arriving.
    Silence,
    /// The agent of a planned stop exits (the second half of a fault).
    AgentExits,
    /// The agent crashes in a step of a claim.
    CrashAgent,
    /// The member is cut off during a proposal.
    CutOff,
    /// An operator sets the length of the lease, ms.
    SetLease(u64),
    /// Maintenance mode ends.
    EndMaintenance,
    /// Packet loss, delay and duplication end.
    Weather,
    /// The primary is isolated and its successor serves. A standby is replaced, and reaches only
    /// the old primary.
    Strand {
        /// The isolated primary.
        old: usize,
        /// The generation it had.
        generation: Generation,
        /// The remaining checks.
        tries: u32,
    },
    /// The next promoted member is isolated before any other member learns of its promotion.
    Unheard {
        /// The remaining checks.
        tries: u32,
    },
    /// The second half of a fault: all members lose power while the last writes are on few disks.
    Dark,
    /// A removed member joins as a new one.
    Rejoin,
    /// The disk works.
    Disk,
    /// The pause ends.
    Unpause,
    /// A fault interrupts a change of the sites.
    Interrupt,
    /// An operator runs a site failover.
    SiteFailover {
        /// How often a refused request is repeated.
        tries: u32,
    },
}

/// An event in the queue.
#[derive(Clone, Debug)]
pub struct Event {
    /// The real time, µs.
    pub at: u64,
    /// Order among simultaneous ones.
    pub seq: u64,
    /// The affected member.
    pub member: usize,
    /// The kind of event.
    pub what: What,
}

impl Event {
    /// The process that handles it, if it can be paused.
    pub fn process(&self) -> Option<Process> {
        match &self.what {
            What::Deliver { msg, .. } => msg.process(),
            What::Beat { .. }
            | What::Wake { .. }
            | What::RaftTick { .. }
            | What::Apply { .. }
            | What::Tie(_, TieEvent::Answer(..) | TieEvent::Write(_))
            | What::Written { .. }
            | What::Step { .. }
            | What::FenceArchive { .. }
            | What::Fence { .. } => Some(Process::Agent),
            What::Extend { .. } | What::Deadline => Some(Process::Guard),
            What::Flush { .. }
            | What::DatabaseTick { .. }
            | What::Reloaded { .. }
            | What::Order { .. } => Some(Process::Database),
            _ => None,
        }
    }
}

impl PartialEq for Event {
    fn eq(&self, other: &Self) -> bool {
        self.seq == other.seq
    }
}
impl Eq for Event {}
impl PartialOrd for Event {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}
impl Ord for Event {
    /// The earliest event is the greatest, because `BinaryHeap` is a max-heap.
    fn cmp(&self, other: &Self) -> Ordering {
        (other.at, other.seq).cmp(&(self.at, self.seq))
    }
}
