//! The whole program on real MariaDB; and on real MySQL, where there is one.

#[path = "../common/mod.rs"]
mod common;

mod adopted_group;
mod adoption;
mod bad_input;
mod cascade;
mod commits;
mod cut_off;
mod failover;
mod group;
mod mysql;
mod old;
mod operations;
mod rig;
mod routing;
