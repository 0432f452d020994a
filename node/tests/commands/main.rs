//! The command line as its users run it: the built binary, real nodes, a shell.

#![allow(clippy::unwrap_used)]

mod backup;
mod dev;
mod readme;
mod setup;

use std::net::TcpListener;
use std::sync::atomic::{AtomicU16, Ordering};

/// The binary under test.
const KVASIR: &str = env!("CARGO_BIN_EXE_kvasir");

/// An HTTP port from which on six nodes find all of theirs free; another one at each call. Each of the tests that
/// cargo-nextest runs side by side has 400 ports of its own.
fn free_base() -> u16 {
    static NEXT: AtomicU16 = AtomicU16::new(0);
    let slot = std::env::var("NEXTEST_TEST_GLOBAL_SLOT").ok().and_then(|slot| slot.parse().ok());
    let start = 20_000 + (slot.unwrap_or_else(std::process::id) % 30) as u16 * 400;
    let free = |port: u16| TcpListener::bind(("127.0.0.1", port)).is_ok();
    let roles: Vec<u16> =
        [0, 100, 200].iter().flat_map(|role| (0..6).map(move |n| role + n)).collect();
    (0..10)
        .map(|_| start + NEXT.fetch_add(1, Ordering::Relaxed) % 10 * 10)
        .find(|base| roles.iter().all(|role| free(base + role)))
        .expect("ten ranges of ports are not all taken")
}
