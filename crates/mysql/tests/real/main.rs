//! Tests against real MariaDB and MySQL servers.

mod acknowledging;
mod administration;
mod binary_log;
mod cloning;
mod galera;
mod group_replication;
mod initializing;
mod logging;
mod parameters;
mod read_only;
mod replicating;
mod servers;
mod stopping;
