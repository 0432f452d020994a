//! The forms in which earlier versions stored a node's state. Each is read here and never written.
//!
//! Record layouts are not among them, since a writer still picks the lowest that fits. The
//! directories in `tests/stored` hold what each earlier version wrote.

use std::path::Path;

use kvasir_core::ring::FeatureLevel;
use kvasir_core::usage::Counters;
use kvasir_storage::{Disk, OpenError, meta};

use crate::small_files::lock_store;

/// Before 0.7, an observer's checkpoint was only the Merkle tree. Returns no counters, which has
/// the keys counted again, and the tree.
pub fn checkpoint_without_counters(checkpoint: &[u8]) -> (Vec<Counters>, Option<&[u8]>) {
    (Vec::new(), Some(checkpoint))
}

/// The first stale markers were only the reason, as plain text.
pub fn stale_reason(marker: &[u8]) -> String {
    String::from_utf8_lossy(marker).into_owned()
}

/// The first fallback replicas were only the record. Returns a generation older than any other,
/// and the record.
pub fn fallback_without_generation(stored: &[u8]) -> (u64, &[u8]) {
    (0, stored)
}

/// Rewrites a `member` file of version 1 at the oldest level that this build serves. A version
/// before 0.9 then refuses the volume, before it opens a store that has newer formats.
///
/// The store's lock is held meanwhile, because a node that still runs on this volume could store a
/// vote between the read and the write.
pub fn shut_out_older_versions(
    disk: &dyn Disk,
    member: &Path,
    store: &Path,
) -> Result<(), OpenError> {
    // Any other failure is reported when the file is read for its content.
    let load = || meta::load_versioned(disk, member, 1).ok().flatten();
    if load().is_none() {
        return Ok(());
    }
    let _held = lock_store(disk, store)?;
    if let Some(content) = load() {
        meta::replace_versioned(disk, member, FeatureLevel::OLDEST.0.into(), &content)?;
    }
    Ok(())
}
