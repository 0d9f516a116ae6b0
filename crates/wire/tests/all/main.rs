//! Tests of the wire protocols. They share one binary to save link time.

#[path = "../bodies/mod.rs"]
mod bodies;

mod my;
mod properties;
mod real;
mod track;
