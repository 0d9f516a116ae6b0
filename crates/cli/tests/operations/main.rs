//! PostgreSQL clusters under ordinary administration.

#[path = "../common/mod.rs"]
mod common;

mod adoption;
mod configuration;
mod console;
mod control;
mod notifications;
mod doctor;
mod manual;
mod monitoring;
mod package;
mod import;
mod patroni;
mod rolling;
mod routing;
mod status;
mod stops;
mod virtual_ip;
