//! One server: its installation, data directory, configuration, roles and monitoring.

pub(crate) mod access;
pub(crate) mod audit;
pub(crate) mod config;
pub(crate) mod control;
pub(crate) mod encryption;
pub(crate) mod external_dirs;
pub(crate) mod hba;
pub(crate) mod in_use;
pub(crate) mod init;
pub(crate) mod inspect;
pub(crate) mod installation;
pub(crate) mod instance;
pub(crate) mod lock_table;
pub(crate) mod log;
pub(crate) mod observe;
pub(crate) mod open_transactions;
pub(crate) mod private;
pub(crate) mod recovery_sync;
pub(crate) mod roles;
pub(crate) mod sequences;
pub(crate) mod session;
pub(crate) mod settings;
pub(crate) mod unlogged;
