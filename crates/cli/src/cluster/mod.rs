//! The commands that show and operate a running cluster through its REST API.

pub mod access;
pub mod act;
mod archive;
pub mod change;
pub mod compare;
pub mod config;
pub mod failover_drill;
pub mod operations;
mod protection;
pub mod removal;
pub mod rolling;
pub mod rotate;
pub mod scrub;
pub mod show;
pub mod site;
pub mod support_bundle;
pub mod upgrade;
pub mod wait;
