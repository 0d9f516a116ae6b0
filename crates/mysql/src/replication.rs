//! Replication from a primary to its standbys, and the binary logs and relay logs that carry it.

pub(crate) mod acknowledge;
pub(crate) mod binlog;
pub(crate) mod blockers;
pub(crate) mod commit_markers;
pub(crate) mod events;
pub(crate) mod gtid_set;
pub(crate) mod markers;
pub(crate) mod net_timeout;
pub(crate) mod outsiders;
pub(crate) mod primary;
pub(crate) mod reconnect;
pub(crate) mod relay;
pub(crate) mod relay_sync;
pub(crate) mod site;
pub(crate) mod spool;
pub(crate) mod standby;
pub(crate) mod stop;
pub(crate) mod unapplied;
pub(crate) mod unmanaged;
