//! The command line as its users run it: the built binary, real nodes, a shell.

#![allow(clippy::unwrap_used)]

mod backup;
mod dev;
mod hosts;
mod owners;
mod plugin;
mod ports;
mod readme;
mod recovery;
mod reference;
mod setup;

use ports::free_base;

/// The binary under test.
const KVASIR: &str = env!("CARGO_BIN_EXE_kvasir");
