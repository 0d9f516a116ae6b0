//! What this crate says of MariaDB, asked of MariaDB itself.

mod administration;
mod closing;
mod copying;
mod galera;
mod group_replication;
mod logging;
mod making;
mod parameters;
mod replicating;
mod servers;
mod stopping;
