//! Tests against real PostgreSQL servers. Under root, they run as the system user `postgres`.

mod adopting;
mod cloning;
mod configuring;
mod controlling;
mod encrypting;
mod external_dirs;
mod fencing;
mod initializing;
mod inspecting;
mod logical;
mod open_transactions;
mod rejoining;
mod sequences;
mod timelines;
mod wal_ends;

use sempre_test_support::postgres::managed as servers;
