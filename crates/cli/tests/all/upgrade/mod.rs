//! Compatibility with the previous release, commit 55e73b8.
//!
//! `formats` opens files that the release wrote, and runs in `make test`. The other tests run the
//! release's binary, which `SEMPRE_RELEASED` names and `make test-full` builds.

mod formats;
mod mariadb;
mod released;
mod repository;
mod rolling;
