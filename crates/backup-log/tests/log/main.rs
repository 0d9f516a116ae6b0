//! The archive in a real directory repository, fed by a model of a primary.

mod damage;
mod failover;
mod retention;
mod rig;
mod targets;
