//! The archive in a real directory repository, fed by a model of a primary.

mod damage;
mod failover;
mod rig;
mod targets;
