//! PostgreSQL clusters under ordinary administration.

mod adoption;
mod configuration;
mod console;
mod control;
mod doctor;
mod import;
mod manual;
mod monitoring;
pub mod notifications;
mod outcomes;
mod overload;
pub mod package;
mod patroni;
mod remedies;
mod rolling;
mod routing;
mod status;
mod stops;
mod virtual_ip;
