//! The guard: a small process that supervises the database server and outlives the agent.
//!
//! The guard starts the server as its child, tracks the deadline of the primary's lease, and kills
//! all database processes when the deadline passes. If the agent is killed, upgraded or hung, the
//! database keeps running until the lease expires, and no longer.
//!
//! ```text
//! agent --- guard.sock, JSON lines ---> guard --- child, dies with its parent ---> server
//!                                         | parent                                   |
//!                                     supervisor <--- orphans become children of ----+-- backends
//!                                                     the guard or the supervisor
//! ```
//!
//! Guarantees and their mechanisms:
//! - *The deadline is enforced.* A timer on the clock of [`boot_now`] wakes the loop, and every
//!   wake-up checks the deadline first. The loop never waits for a disk: a separate thread writes
//!   the log and the state.
//! - *An exit is reported only when all processes are gone.* The guard is a child subreaper, so
//!   every process that the database started remains its descendant. It kills until it has no child
//!   left.
//! - *Killing the guard kills the database.* The kernel kills the server (`PR_SET_PDEATHSIG`), and
//!   the supervisor kills the backends. If the supervisor was killed too, the next guard finds the
//!   orphans ([`orphaned_processes`]) and kills them before it starts a server or confirms a fence.
//! - *A stopped or late guard does not extend the lease.* The supervisor watches the same deadline.
//! - *A fence survives restarts.* It is written to disk before it is confirmed.
//!
//! Known limits:
//! - While both the guard and the supervisor are stopped with SIGSTOP, the deadline is not
//!   enforced. (A frozen cgroup is safe, because it freezes the database too.)
//! - If both are killed, a CPU-bound backend that does not check for its parent runs until the
//!   agent starts the next guard.
//! - A process in uninterruptible disk sleep runs no code after it is killed, but it is reported as
//!   gone only when the sleep ends.
//! - All of these processes must run in the same PID namespace.

mod boot;
mod client;
mod connection;
mod data_stamp;
mod database;
mod disk;
mod error;
mod guard;
mod orphans;
mod processes;
mod protocol;
mod run;
mod server;
mod sockets;
mod spawn;
mod state;
mod supervisor;

pub use boot::{BootTime, boot_now};
pub use client::{GuardClient, SOCKET_NAME};
pub use error::{GuardError, SOCKET_PATH_MAX, ServeError};
pub use orphans::{kill_orphans, kill_unmanaged, orphaned_processes};
pub use protocol::{
    GuardStatus, Hold, LEASE_MAX, LastExit, Lease, PROTOCOL, REQUEST_MAX, Refusal, RefusalCode,
    Request, Role, ServerProcess, StartRequest, StopMode,
};
pub use run::{EXIT_LOCKED, main};
pub use spawn::{SpawnBinary, die_with_parent};
