//! Reserves TCP ports for the servers that tests start.
//!
//! A port that the kernel assigned once can become the source port of another connection before a
//! server binds it, or while the server restarts. These ports lie below the kernel's range, and no
//! other test process receives them until this one ends.

use std::{
    net::TcpListener,
    ops::Range,
    os::{
        linux::net::SocketAddrExt,
        unix::net::{SocketAddr, UnixDatagram},
    },
    sync::{Mutex, PoisonError},
};

const FIRST: u16 = 2_000;
const BLOCKS: u16 = 300;
const BLOCK_SIZE: u16 = 100;

/// The first of 100 consecutive ports that are free on every address.
///
/// # Panics
///
/// If no such block is left.
pub fn base_port() -> u16 {
    let start = (std::process::id() % u32::from(BLOCKS)) as u16;
    let mut bases = (0..BLOCKS).map(|n| FIRST + (start + n) % BLOCKS * BLOCK_SIZE);
    match bases.find(|base| reserve(*base)) {
        Some(base) => base,
        None => panic!("no block of {BLOCK_SIZE} free ports is left"),
    }
}

/// One port that is free on every address.
pub fn free_port() -> u16 {
    static UNUSED: Mutex<Range<u16>> = Mutex::new(0..0);
    let mut unused = UNUSED.lock().unwrap_or_else(PoisonError::into_inner);
    unused.next().unwrap_or_else(|| {
        let base = base_port();
        *unused = base + 1..base + BLOCK_SIZE;
        base
    })
}

/// The reservation is an abstract socket, which the kernel removes when the process ends.
fn reserve(base: u16) -> bool {
    let name = SocketAddr::from_abstract_name(format!("sempre-test-ports-{base}"));
    let Ok(reservation) = name.and_then(|name| UnixDatagram::bind_addr(&name)) else {
        return false;
    };
    let free = (base..base + BLOCK_SIZE).all(|port| TcpListener::bind(("0.0.0.0", port)).is_ok());
    if free {
        std::mem::forget(reservation);
    }
    free
}
