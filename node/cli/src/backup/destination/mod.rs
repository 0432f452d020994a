//! Backup destinations: a directory or an S3-compatible bucket.
//!
//! A destination stores files under `/`-separated names. A `put` is atomic, and durable once it
//! returns. Files are never modified in place, only replaced.

#[cfg(test)]
pub mod fake;
mod folder;
mod profile;
mod proxy;
pub mod s3;
mod settings;
mod wire;

use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use bytes::Bytes;

use crate::failure::Failure;

/// Follows the name of a file in a folder while it is being written, before some random characters.
pub const PARTIAL: &str = ".kvasir-partial-";

/// A place, by what the user calls it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PlaceName {
    /// A folder of this machine.
    Folder(PathBuf),
    /// `s3://BUCKET/PREFIX`
    S3 { bucket: String, prefix: String },
}

/// A file of a place.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Entry {
    pub name: String,
    pub bytes: u64,
}

/// An opened place.
pub enum Place {
    Folder(folder::Folder),
    S3(s3::Storage),
}

impl FromStr for PlaceName {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if let Some(rest) = text.strip_prefix("s3://") {
            let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
            if bucket.is_empty() {
                return Err("the bucket is missing: use s3://BUCKET/PREFIX".into());
            }
            let prefix = prefix.trim_matches('/').to_owned();
            return Ok(Self::S3 { bucket: bucket.to_owned(), prefix });
        }
        match text.split_once("://") {
            Some((scheme, _)) => Err(format!(
                "unsupported scheme {scheme}: use a directory, or s3://BUCKET/PREFIX (with \
                 AWS_ENDPOINT_URL for S3-compatible storage)"
            )),
            None if text.is_empty() => {
                Err("the destination is empty: use a directory or s3://BUCKET/PREFIX".into())
            }
            None => Ok(Self::Folder(text.into())),
        }
    }
}

impl PlaceName {
    /// Opens the place, and makes the folder where `make` says so. One request to S3 is tried for `timeout`.
    ///
    /// # Errors
    /// There is none, or nothing says how to reach it.
    pub async fn open(&self, make: bool, timeout: Duration) -> Result<Place, Failure> {
        match self {
            Self::Folder(path) => folder::Folder::open(path, make).map(Place::Folder),
            Self::S3 { bucket, prefix } => {
                s3::Storage::open(bucket, prefix, timeout).await.map(Place::S3)
            }
        }
    }
}

impl Place {
    /// Stores a file.
    ///
    /// # Errors
    /// The place does not take it. It may be there all the same.
    pub async fn put(&self, name: &str, bytes: Bytes) -> Result<(), Failure> {
        match self {
            Self::Folder(folder) => folder.put(name, bytes).await,
            Self::S3(storage) => storage.put(name, bytes).await,
        }
    }

    /// A file; none where there is none of this name.
    ///
    /// # Errors
    /// It cannot be read now.
    pub async fn get(&self, name: &str) -> Result<Option<Bytes>, Failure> {
        match self {
            Self::Folder(folder) => folder.get(name).await,
            Self::S3(storage) => storage.get(name).await,
        }
    }

    /// The files directly in the folder `under`, in the order of their names.
    ///
    /// # Errors
    /// The place cannot be read now.
    pub async fn list(&self, under: &str) -> Result<Vec<Entry>, Failure> {
        let mut files = match self {
            Self::Folder(folder) => folder.list(under).await?,
            Self::S3(storage) => storage.list(under).await?,
        };
        files.sort();
        Ok(files)
    }

    /// Gives a file another name. One that is not there is no error.
    ///
    /// # Errors
    /// It has one of the names, or both.
    pub async fn rename(&self, from: &str, to: &str) -> Result<(), Failure> {
        match self {
            Self::Folder(folder) => folder.rename(from, to).await,
            Self::S3(storage) => {
                let Some(bytes) = storage.get(from).await? else { return Ok(()) };
                storage.put(to, bytes).await?;
                storage.delete(from).await
            }
        }
    }

    /// Removes a file. One that is not there is no error.
    ///
    /// # Errors
    /// It may still be there.
    pub async fn delete(&self, name: &str) -> Result<(), Failure> {
        match self {
            Self::Folder(folder) => folder.delete(name).await,
            Self::S3(storage) => storage.delete(name).await,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_place_is_a_folder_or_a_bucket() {
        let read = |text: &str| text.parse::<PlaceName>();
        let s3 = |bucket: &str, prefix: &str| {
            Ok(PlaceName::S3 { bucket: bucket.into(), prefix: prefix.into() })
        };
        assert_eq!(read("/var/backups"), Ok(PlaceName::Folder("/var/backups".into())));
        assert_eq!(read("s3"), Ok(PlaceName::Folder("s3".into())));
        assert_eq!(read("s3://b"), s3("b", ""));
        assert_eq!(read("s3://b/"), s3("b", ""));
        assert_eq!(read("s3://b/a/c/"), s3("b", "a/c"));
        assert!(read("s3:///a").unwrap_err().contains("bucket is missing"));
        assert!(read("gs://b/a").unwrap_err().contains("unsupported scheme gs"));
        assert!(read("").unwrap_err().contains("empty"));
    }
}
