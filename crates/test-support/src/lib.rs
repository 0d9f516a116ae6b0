//! Ports, polling and servers for the tests of the other crates.
//!
//! Unit tests cannot use a fixture that names a type of their own crate, because this crate links
//! a second copy of that crate.

#![allow(missing_docs, reason = "test code")]

pub mod file_system;
pub mod identity;
pub mod machine;
pub mod mysql;
pub mod poll;
mod ports;
pub mod postgres;
pub mod process;
pub mod released;
#[cfg(feature = "route")]
pub mod route;
#[cfg(feature = "backup")]
pub mod s3;
pub mod settings_page;
#[cfg(feature = "backup")]
pub mod store_contract;
pub mod template;
pub mod tls;
pub mod user;
#[cfg(feature = "backup")]
pub mod wrapped;

pub use poll::until;
pub use ports::{base_port, free_port};

/// Runs a command that must succeed.
#[track_caller]
fn run(command: &mut std::process::Command) {
    let output = command.output();
    assert!(output.as_ref().is_ok_and(|out| out.status.success()), "{command:?}: {output:?}");
}
