//! End-to-end tests of the command line, with the built binary, real nodes and a shell.

#![allow(clippy::unwrap_used)]

mod advice;
mod backup;
mod closed;
mod datacenters;
mod dev;
mod examples;
mod hosts;
mod owners;
mod plugin;
mod ports;
mod readme;
mod recovery;
mod reference;
mod setup;
mod stored;

use ports::free_base;

const KVASIR: &str = env!("CARGO_BIN_EXE_kvasir");
