//! PostgreSQL clusters under ordinary administration.

#[path = "../common/mod.rs"]
mod common;

mod adoption;
mod configuration;
mod control;
mod import;
mod patroni;
mod rolling;
mod routing;
mod status;
mod stops;
