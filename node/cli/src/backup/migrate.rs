//! Backups of version 0.6, which stay readable.
//!
//! Their manifests have today's format, but record no cluster. Such a backup therefore belongs to
//! no series: it can be restored, but is never resumed, reused or expired. On S3, their prefix was
//! percent-encoded.

use object_store::path::Path;

use super::catalog::Catalog;
use super::destination::s3::S3Storage;
use super::manifest::BACKUPS;
use crate::failure::{Exit, Failure};

/// Returns the warning that `--keep` leaves such backups alone, if there are any.
pub fn keep_warning(catalog: &Catalog) -> Option<String> {
    let count = catalog.valid.iter().filter(|backup| backup.manifest.cluster.is_none()).count();
    (count > 0).then(|| {
        format!(
            "--keep skips backups that record no cluster ({count} here, from versions before \
             0.7): remove them with `kvasir backup delete`"
        )
    })
}

/// Returns `storage`, or its bucket with `prefix` percent-encoded if only that form has backups.
pub async fn where_backups_are(storage: S3Storage, prefix: &str) -> Result<S3Storage, Failure> {
    let Some(escaped) = storage.with_other_prefix(Path::from(prefix)) else { return Ok(storage) };
    for candidate in [&storage, &escaped] {
        match candidate.list(BACKUPS).await {
            Ok(files) if !files.is_empty() => return Ok(candidate.clone()),
            Err(failure) if failure.exit == Exit::Unavailable => return Err(failure),
            // Ignore other errors, because the bucket's policy may deny one of the prefixes.
            _ => {}
        }
    }
    Ok(storage)
}
