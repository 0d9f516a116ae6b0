//! MySQL NDB Cluster, with real nodes.

mod backups;
mod failures;
mod operations;
mod refusals;
mod rig;
