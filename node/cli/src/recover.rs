//! `kvasir recover`: repairs the data directory of a node that fails to start.
//!
//! The command contacts no server, and locks the data directory while it works. The recovery logic
//! is the storage engine's `salvage`.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::Args;
use kvasir_admin_api::small_files;
use kvasir_core::ring::FeatureLevel;
use kvasir_storage::{Disk, IoFailure, OpenError, RealDisk, SalvageError, Salvaged, meta, salvage};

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
only if no other replica has the data. The node's other files are checked too.")]
pub struct Recover {
    /// The data directory of the node (node.data_dir)
    pub dir: PathBuf,
    /// Move corrupted files aside
    #[arg(long, required = true)]
    pub quarantine: bool,
    /// Serve the remaining data without marking key ranges as lost
    #[arg(long)]
    pub accept_loss: bool,
}

pub fn run(arguments: &Recover) -> Result<Exit, Failure> {
    let dir = &arguments.dir;
    if !dir.join("store").join("MANIFEST").exists() {
        return Err(Failure::new(
            Exit::Error,
            format!("{} does not contain a node's store", dir.display()),
            "specify the node's data directory (node.data_dir)",
        ));
    }
    check_small_files(dir)?;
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

/// Quarantines corrupted rollback marks. Fails, and changes nothing, if another file is corrupted.
fn check_small_files(dir: &Path) -> Result<(), Failure> {
    let store = dir.join("store");
    let failed = |error| to_failure(&SalvageError::Open(error));
    let _lock = RealDisk.lock(&store.join("LOCK")).map_err(|error| match error.kind() {
        io::ErrorKind::WouldBlock => failed(OpenError::Locked(store.clone())),
        _ => failed(IoFailure::new(&store, "lock", &error).into()),
    })?;
    let mut marks = None;
    for name in small_files::ESSENTIAL {
        match meta::load_versioned(&RealDisk, &dir.join(name), FeatureLevel::LATEST.0.into()) {
            Ok(_) => {}
            Err(OpenError::Damaged(damage)) if name == small_files::MARKS => marks = Some(damage),
            Err(OpenError::Damaged(damage)) => {
                let message = format!("{damage}, and this file cannot be repaired");
                return Err(Failure::error(message, small_files::REPLACE_NODE));
            }
            Err(error) => return Err(failed(error)),
        }
    }
    let Some(damage) = marks else { return Ok(()) };
    let quarantine = store.join("quarantine");
    let target = quarantine.join(small_files::MARKS);
    let moved =
        RealDisk.create_dir(&quarantine).and_then(|()| std::fs::rename(&damage.path, &target));
    let moved = moved.and_then(|()| RealDisk.sync_dir(dir));
    moved.map_err(|error| failed(IoFailure::new(&damage.path, "quarantine", &error).into()))?;
    output::print_line(&format!(
        "{damage}\nquarantined: {}\nthe node may rebuild its replicas from the others when it starts",
        target.display()
    ))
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
    let ranges = salvaged.lost_ranges + salvaged.accepted_ranges;
    if salvaged.damages.is_empty() && salvaged.missing == 0 && ranges == 0 {
        return format!("{}: no corruption found", store.display());
    }
    let mut lines: Vec<String> =
        salvaged.damages.iter().map(|damage| format!("{damage}")).collect();
    lines.extend(salvaged.set_aside.iter().map(|path| format!("quarantined: {}", path.display())));
    lines.push(format!(
        "commit log records kept: {}, missing: {}",
        salvaged.records, salvaged.missing
    ));
    if salvaged.accepted_ranges > 0 {
        lines.push(format!(
            "{}: gave up {} lost key ranges: keys there may be missing or have older values",
            store.display(),
            salvaged.accepted_ranges
        ));
    }
    lines.push(match salvaged.lost_ranges {
        0 => "nothing is marked as lost".to_string(),
        ranges => format!(
            "{ranges} key ranges are marked as lost: reads there fail on this node until it is repaired"
        ),
    });
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn report_names_the_ranges_that_were_given_up() {
        let salvaged = Salvaged { accepted_ranges: 2, ..Salvaged::default() };
        let report = format_report(Path::new("store"), &salvaged);
        assert!(report.contains("store: gave up 2 lost key ranges"), "{report}");
    }
}
