//! Entry point of the `kvasir` binary: dispatches to the subcommands.
//!
//! The allocator is mimalloc, although the system allocator uses a third less memory. jemalloc and
//! tcmalloc were within 4% over HTTP and used more CPU time for Redis pipelines.

use std::ffi::c_long;
use std::process::ExitCode;
use std::sync::LazyLock;

use clap::{Parser, Subcommand};
use kvasir::{faults, serve};
use kvasir_cli::{self as cli, dev, plugin};

/// Each request allocates a short-lived future of a few KiB, which is too large for the C library's
/// per-thread cache. That allocator takes a quarter to a third of the CPU time of a put.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// A Dynamo-style key-value store: storage node, command line and local cluster in one binary.
#[derive(Debug, Parser)]
#[command(
    name = "kvasir",
    version,
    propagate_version = true,
    after_help = "\
First steps:
  kvasir dev                                    three nodes on this machine
  kvasir put default cart/42 milk               (in another terminal)
  kvasir get default cart/42
  kvasir status

Exit codes: 0 ok, 1 error, 2 usage, 3 not found, 4 quorum not reached or unavailable, 5 siblings,
6 condition failed, 7 import skipped keys."
)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run a storage node
    Serve(cli::configuration::Serve),
    /// Run a local development cluster, one process per node
    Dev(dev::Dev),
    #[command(flatten)]
    Client(Box<cli::ClientCommand>),
    /// Validate a node configuration, or print an example or the schema
    #[command(subcommand)]
    Config(cli::configuration::ConfigCommand),
    /// Recover a stopped node's corrupted store
    Recover(cli::recover::Recover),
    /// Print the version
    Version,
}

/// While memory is scarce, large blocks go back to the system as they are freed. Between two
/// collections, copies of large values could otherwise leave hundreds of MiB behind.
fn set_memory_scarce(is_scarce: bool) {
    use mimalloc::sys::mi_option_arena_purge_immediate_size as PURGE_AT_ONCE;
    const SCARCE_KIB: c_long = 2 << 10;
    static USUAL_KIB: LazyLock<c_long> = LazyLock::new(|| mimalloc::option_get(PURGE_AT_ONCE));
    let usual_kib = *USUAL_KIB;
    mimalloc::option_set(PURGE_AT_ONCE, if is_scarce { SCARCE_KIB } else { usual_kib });
    if is_scarce {
        mimalloc::collect(true);
    }
}

fn main() -> ExitCode {
    if plugin::is_invoked_as_plugin(std::env::args_os().next().as_deref()) {
        return plugin::run();
    }
    match Arguments::parse().command {
        Command::Serve(arguments) => match arguments.load() {
            Ok(config) => {
                let faults = faults::Faults::default();
                serve::parent_watch::attach(arguments.exit_with_stdin, faults.clone());
                let origin = serve::copies::VolumeOrigin {
                    clone_name: arguments.clone_name,
                    moved_from: arguments.moved_from,
                    has_own_seeds: arguments.own_seeds,
                };
                let options = serve::Options {
                    single_node: arguments.single_node,
                    origin,
                    set_memory_scarce,
                };
                serve::run(config, faults, options)
            }
            Err(failure) => cli::finish(Err(failure)),
        },
        Command::Config(command) => cli::finish(cli::configuration::run(&command, serve::check)),
        Command::Recover(arguments) => cli::finish(cli::recover::run(&arguments)),
        Command::Dev(arguments) => dev::run(&arguments),
        Command::Client(command) => cli::run(&command),
        Command::Version => {
            println!("kvasir {}", env!("CARGO_PKG_VERSION"));
            ExitCode::SUCCESS
        }
    }
}
