//! The driver for MySQL NDB Cluster.
//!
//! The agent's guard runs the SQL node, which is the member's database for the rest of sempre. A
//! second guard runs the data node, or on the witness the management node.
//!
//! | module | purpose |
//! |---|---|
//! | `driver`, `instance`, `job` | the engine interface |
//! | `member` | the directories of a member, and the state that its tasks share |
//! | `programs`, `config`, `sql_node` | the binaries, their arguments and their configuration |
//! | `sizing` | the threads and the redo log of a new cluster |
//! | `management` | the client of the management node, and the nodes' certificates |
//! | `supervisor` | runs the data node or the management node |
//! | `system_file` | reads the newest checkpoint of the data node's files |
//! | `probe` | tests whether the SQL node can write, and reads its view of the data nodes |
//! | `catalog` | copies the objects that NDB does not distribute |
//! | `audit`, `definitions` | reads and compares those objects |
//! | `local_tables` | the tables of other engines, which prevent a switchover |
//! | `locks` | reports the locks of clients that block writes |
//! | `growth` | creates the second node group |
//! | `backup` | backups, restores and drills |

mod audit;
mod backup;
mod catalog;
mod config;
mod definitions;
mod driver;
mod growth;
mod instance;
mod job;
mod local_tables;
mod locks;
mod management;
mod member;
mod probe;
mod programs;
mod sizing;
mod sql_node;
mod supervisor;
mod system_file;

pub use driver::NDB;
