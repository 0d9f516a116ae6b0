//! `sempre compare`.
