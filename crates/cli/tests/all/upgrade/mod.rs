//! Compatibility with the releases 0.1.0, 0.2.0, 0.3.0 and 0.4.0.
//!
//! `smoke` opens files that the releases wrote, and `state_files` gives some to running members.
//! The other tests run the binaries of earlier releases, which `scripts/released.sh` builds.

mod mariadb;
mod mongodb;
pub mod released;
mod repository;
pub mod rolling;
mod sites;
mod smoke;
mod state_files;
