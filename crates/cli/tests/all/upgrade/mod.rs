//! Compatibility with the releases 0.1.0, 0.2.0, 0.3.0 and 0.4.0.
//!
//! `smoke` opens files that the releases wrote, and `state_files` and `old_members` give some to
//! running agents. `skipped` and `late_member` run the binary of 0.3.0, and the other tests that of 0.4.0.

mod late_member;
mod mongodb;
mod old_members;
pub mod released;
mod repository;
pub mod rolling;
mod sites;
mod skipped;
mod smoke;
mod state_files;
