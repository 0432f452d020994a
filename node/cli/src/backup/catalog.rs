//! The manifests in one folder of a destination. A bad one affects only its own backup, and other people's files none.

use super::destination::Place;
use super::manifest::{self, Manifest, Named, Unusable};
use crate::failure::{Exit, Failure};

/// A larger file under a name that no backup generates is somebody else's, and is not read.
const RENAMED_MAX_BYTES: u64 = 32 << 20;

/// What a folder holds, oldest first.
#[derive(Debug, Default)]
pub struct Catalog {
    pub good: Vec<Named>,
    pub bad: Vec<(String, Unusable)>,
}

impl Catalog {
    /// Reads all manifests.
    ///
    /// # Errors
    /// The destination cannot be read.
    pub async fn load(place: &Place, folder: &str) -> Result<Self, Failure> {
        let mut catalog = Self::default();
        for name in names(place, folder).await? {
            match load(place, folder, &name).await? {
                Some(Ok(manifest)) => catalog.good.push(Named { name, manifest }),
                Some(Err(why)) => catalog.bad.push((name, why)),
                None => {}
            }
        }
        catalog.good.sort_by_key(|one| one.manifest.started_ms);
        Ok(catalog)
    }

    /// One sentence for each bad manifest.
    pub fn warnings(&self) -> impl Iterator<Item = String> {
        self.bad.iter().map(|(name, why)| format!("the manifest of backup {name} {why}"))
    }
}

/// The names of all files in a folder that may be manifests.
///
/// # Errors
/// The destination cannot be read.
pub async fn names(place: &Place, folder: &str) -> Result<Vec<String>, Failure> {
    let files = place.list(folder).await?.into_iter();
    let names = files.filter_map(|file| {
        let name = file.name.strip_prefix(folder)?.strip_prefix('/')?.strip_suffix(".json")?;
        (manifest::is_backup_name(name) || file.bytes <= RENAMED_MAX_BYTES).then(|| name.to_owned())
    });
    Ok(names.collect())
}

/// Reads one manifest; none if there is no such file, or neither its name nor its content is that of a backup.
///
/// # Errors
/// The destination cannot be reached.
pub async fn load(
    place: &Place,
    folder: &str,
    name: &str,
) -> Result<Option<Result<Manifest, Unusable>>, Failure> {
    if name.contains('/') {
        return Ok(None);
    }
    let read = match place.get(&manifest::path(folder, name)).await {
        Ok(text) => text.map(|text| manifest::unseal(&text)),
        Err(failure) if failure.exit == Exit::Unavailable => return Err(failure),
        Err(failure) => Some(Err(Unusable::Unreadable(failure.message))),
    };
    Ok(read.filter(|read| read.is_ok() || manifest::is_backup_name(name)))
}
