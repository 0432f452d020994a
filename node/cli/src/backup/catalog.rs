//! Loads the manifests in one folder of a destination. A bad manifest affects only its own backup,
//! and unrelated files are ignored.

use super::destination::Destination;
use super::manifest::{self, Manifest, ManifestError, NamedManifest};
use crate::failure::{Exit, Failure};

/// A manifest may have been renamed, so files with other names are read too, up to this size.
const RENAMED_MAX_BYTES: u64 = 32 << 20;

/// The manifests in a folder, oldest first.
#[derive(Debug, Default)]
pub struct Catalog {
    pub valid: Vec<NamedManifest>,
    pub invalid: Vec<(String, ManifestError)>,
}

impl Catalog {
    pub async fn load(destination: &Destination, folder: &str) -> Result<Self, Failure> {
        let mut catalog = Self::default();
        for name in list_names(destination, folder).await? {
            match load(destination, folder, &name).await? {
                Some(Ok(manifest)) => catalog.valid.push(NamedManifest { name, manifest }),
                Some(Err(error)) => catalog.invalid.push((name, error)),
                None => {}
            }
        }
        catalog.valid.sort_by_key(|backup| backup.manifest.started_ms);
        Ok(catalog)
    }

    pub fn warnings(&self) -> impl Iterator<Item = String> {
        self.invalid.iter().map(|(name, error)| format!("the manifest of backup {name} {error}"))
    }
}

/// Lists the names of the files in `folder` that may be manifests.
pub async fn list_names(destination: &Destination, folder: &str) -> Result<Vec<String>, Failure> {
    let files = destination.list(folder).await?.into_iter();
    let names = files.filter_map(|file| {
        let name = file.name.strip_prefix(folder)?.strip_prefix('/')?.strip_suffix(".json")?;
        (manifest::is_backup_name(name) || file.bytes <= RENAMED_MAX_BYTES).then(|| name.to_owned())
    });
    Ok(names.collect())
}

/// Loads one manifest. Returns `None` if the file does not exist, or if neither its name nor its
/// content looks like a backup. The outer error means that the destination is unreachable.
pub async fn load(
    destination: &Destination,
    folder: &str,
    name: &str,
) -> Result<Option<Result<Manifest, ManifestError>>, Failure> {
    if name.contains('/') {
        return Ok(None);
    }
    let read = match destination.get(&manifest::path(folder, name)).await {
        Ok(text) => text.map(|text| manifest::unseal(&text)),
        Err(failure) if failure.exit == Exit::Unavailable => return Err(failure),
        Err(failure) => Some(Err(ManifestError::Unreadable(failure.message))),
    };
    Ok(read.filter(|read| read.is_ok() || manifest::is_backup_name(name)))
}
