//! The agent's side of client routing.

pub(crate) mod commit_status;
pub(crate) mod drain_acks;
pub(crate) mod options;
pub(crate) mod replay_gate;
mod replica_set;
mod site;
pub(crate) mod standalone;
pub(crate) mod table;
pub(crate) mod verifier;
pub mod view;
pub(crate) mod warm_up;
