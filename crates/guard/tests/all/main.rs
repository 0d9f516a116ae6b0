//! Integration tests of the guard with real processes and PostgreSQL. They share one binary to save
//! link time.

#[path = "../common/mod.rs"]
mod common;

mod delayed;
mod postgres;
mod trees;
