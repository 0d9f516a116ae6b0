//! Integration tests of PostgreSQL routing. They share one binary, because each binary is linked
//! separately.

mod cluster;
#[path = "../common/mod.rs"]
mod common;
mod raw;
mod script;

mod admin;
mod autocommit;
mod cancels;
mod commits;
mod encryption;
mod exact_replay;
mod identity;
mod large_values;
mod listeners;
mod memory;
mod migration;
mod misbehaving_pass_through;
mod misbehaving_proxied;
mod pass_through;
mod passwords;
mod pools;
mod repeated;
mod replay;
mod sessions;
mod shared_settings;
mod slow_reader;
mod snapshots;
mod split;
mod standalone;
mod start_up;
mod state_checks;
mod termination;
mod transaction_replay;
mod transactions;
mod unix_socket;
mod warm_up;
