//! End-to-end tests on real MariaDB, and on real MySQL if it is installed.

mod adopted_group;
mod adoption;
mod backlog;
mod backups;
mod bad_input;
mod cascade;
mod commits;
mod cut_off;
mod doctor;
mod failover;
pub mod group;
mod kept_settings;
mod long_apply;
mod mysql;
pub mod old;
pub mod operations;
mod recovery;
pub mod rig;
mod rolling;
mod rotation;
mod routing;
mod shutdown;
mod sites;
mod stalled_clone;
mod undo;
mod waiting_commits;
mod zones;
