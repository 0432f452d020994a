//! `kvasir recover`: repairs a store that fails to open, on a stopped node.
//!
//! The command contacts no server, and locks the data directory while it works. The recovery logic
//! is the storage engine's `salvage`.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::Args;
use kvasir_storage::{OpenError, RealDisk, SalvageError, Salvaged, salvage};

use super::failure::{Exit, Failure};
use super::output;

/// Arguments of `kvasir recover`.
#[derive(Debug, Clone, Args)]
#[command(after_help = "Examples:
  kvasir recover --quarantine /var/lib/kvasir
  kvasir recover --quarantine /var/lib/kvasir --accept-loss

Stop the node first. Corrupted files are quarantined in DIR/store/quarantine, and every intact
record is kept. Key ranges that may have lost data are marked: reads of them fail on this node,
so other replicas serve them until they are rebuilt. --accept-loss skips the marking; use it
only if no other replica has the data.")]
pub struct Recover {
    /// The data directory of the node (node.data_dir)
    #[arg(long, value_name = "DIR")]
    pub quarantine: PathBuf,
    /// Serve the remaining data without marking key ranges as lost
    #[arg(long)]
    pub accept_loss: bool,
}

pub fn run(arguments: &Recover) -> Result<Exit, Failure> {
    let dir = &arguments.quarantine;
    if !dir.join("store").join("MANIFEST").exists() {
        return Err(Failure::new(
            Exit::Error,
            format!("{} does not contain a node's store", dir.display()),
            "specify the node's data directory (node.data_dir)",
        ));
    }
    // The node's own data, then the fallback replicas that it holds for other nodes.
    for store in ["store", "standins"].map(|name| dir.join(name)) {
        if !store.join("MANIFEST").exists() {
            continue;
        }
        let salvaged = salvage(&store, Arc::new(RealDisk), arguments.accept_loss);
        output::print_line(&format_report(&store, &salvaged.map_err(|error| to_failure(&error))?))?;
    }
    Ok(Exit::Ok)
}

fn to_failure(error: &SalvageError) -> Failure {
    let hint = match error {
        SalvageError::Open(OpenError::Locked(_)) => "stop the node that uses the directory",
        SalvageError::Open(OpenError::NewerVersion { .. } | OpenError::TooManyLevels { .. }) => {
            "use the version that wrote it"
        }
        SalvageError::Open(OpenError::Damaged(_)) => {
            "the store cannot be recovered without this file: move the directory aside and \
             replace the node"
        }
        _ => "fix the disk error, then run the command again; it is safe to repeat",
    };
    Failure::new(Exit::Error, error.to_string(), hint)
}

fn format_report(store: &Path, salvaged: &Salvaged) -> String {
    if salvaged.damages.is_empty() && salvaged.missing == 0 {
        return format!("{}: no corruption found", store.display());
    }
    let mut lines: Vec<String> =
        salvaged.damages.iter().map(|damage| format!("{damage}")).collect();
    lines.extend(salvaged.set_aside.iter().map(|path| format!("quarantined: {}", path.display())));
    lines.push(format!(
        "commit log records kept: {}, missing: {}",
        salvaged.records, salvaged.missing
    ));
    lines.push(match salvaged.lost_ranges {
        0 => "nothing is marked as lost".to_string(),
        ranges => format!(
            "{ranges} key ranges are marked as lost: reads there fail on this node until it is repaired"
        ),
    });
    lines.join("\n")
}
