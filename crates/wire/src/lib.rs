//! Wire protocols of PostgreSQL and MySQL: parsers, encoders and state machines without I/O.
//!
//! This crate uses no socket, clock or random number generator. Every parser is bounded, and no
//! input causes a panic.

mod cursor;
pub mod my;
pub mod pg;
