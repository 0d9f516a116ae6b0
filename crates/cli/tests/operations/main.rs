//! PostgreSQL clusters under ordinary administration.

#[path = "../common/mod.rs"]
mod common;

mod adoption;
mod configuration;
mod control;
mod patroni;
mod routing;
mod status;
mod stops;
mod virtual_ip;
