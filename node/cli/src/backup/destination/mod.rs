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
mod transport;

use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use bytes::Bytes;

use crate::failure::Failure;

/// A temporary file's name is the final name, this suffix, and then random characters.
pub const PARTIAL_SUFFIX: &str = ".kvasir-partial-";

/// A destination as given on the command line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DestinationSpec {
    Folder(PathBuf),
    /// `s3://BUCKET/PREFIX`
    S3 {
        bucket: String,
        prefix: String,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct FileEntry {
    pub name: String,
    pub bytes: u64,
    /// When the file was stored, in Unix milliseconds by the storage's clock.
    pub stored_ms: i64,
}

pub enum Destination {
    Folder(folder::Folder),
    S3(s3::S3Storage),
}

impl FromStr for DestinationSpec {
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

impl DestinationSpec {
    /// Opens the destination. With `create`, a missing directory is created. Each S3 request is
    /// retried until `timeout`.
    pub async fn open(&self, create: bool, timeout: Duration) -> Result<Destination, Failure> {
        match self {
            Self::Folder(path) => folder::Folder::open(path, create).map(Destination::Folder),
            Self::S3 { bucket, prefix } => {
                s3::S3Storage::open(bucket, prefix, timeout).await.map(Destination::S3)
            }
        }
    }
}

impl Destination {
    /// Stores a file. After an error, the file may still have been stored.
    pub async fn put(&self, name: &str, bytes: Bytes) -> Result<(), Failure> {
        match self {
            Self::Folder(folder) => folder.put(name, bytes).await,
            Self::S3(storage) => storage.put(name, bytes).await,
        }
    }

    pub async fn get(&self, name: &str) -> Result<Option<Bytes>, Failure> {
        match self {
            Self::Folder(folder) => folder.get(name).await,
            Self::S3(storage) => storage.get(name).await,
        }
    }

    /// Lists the files directly in `dir`, sorted by name.
    pub async fn list(&self, dir: &str) -> Result<Vec<FileEntry>, Failure> {
        let mut files = match self {
            Self::Folder(folder) => folder.list(dir).await?,
            Self::S3(storage) => storage.list(dir).await?,
        };
        files.sort();
        Ok(files)
    }

    /// Renames a file. A missing file is not an error. After an error, the file may exist under
    /// either name or both.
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

    /// Deletes a file. A missing file is not an error. After an error, the file may still exist.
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
    fn destination_parses_as_directory_or_s3_url() {
        let parse = |text: &str| text.parse::<DestinationSpec>();
        let s3 = |bucket: &str, prefix: &str| {
            Ok(DestinationSpec::S3 { bucket: bucket.into(), prefix: prefix.into() })
        };
        assert_eq!(parse("/var/backups"), Ok(DestinationSpec::Folder("/var/backups".into())));
        assert_eq!(parse("s3"), Ok(DestinationSpec::Folder("s3".into())));
        assert_eq!(parse("s3://b"), s3("b", ""));
        assert_eq!(parse("s3://b/"), s3("b", ""));
        assert_eq!(parse("s3://b/a/c/"), s3("b", "a/c"));
        assert!(parse("s3:///a").unwrap_err().contains("bucket is missing"));
        assert!(parse("gs://b/a").unwrap_err().contains("unsupported scheme gs"));
        assert!(parse("").unwrap_err().contains("empty"));
    }
}
