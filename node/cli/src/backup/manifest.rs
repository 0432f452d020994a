//! The backup manifest, and the layout of files at a destination.
//!
//! ```text
//! backups/NAME.json      manifest of a complete backup; written last, as the commit point
//! unfinished/NAME.json   manifest of a running or interrupted backup, with its finished parts
//! removed/NAME.json      manifest of a removed backup, until its files have been deleted
//! data/NAME/PART-NUMBER.ndjson.gz   one key per line, as in `kvasir export`, with its bucket
//! ```
//!
//! A manifest is one line of JSON followed by that line's SHA-256. Without the checksum, a flipped
//! bit could produce a valid but wrong manifest.
//!
//! A backup splits the ring into equal parts, and references an earlier backup's files for the
//! parts that did not change. A file is therefore deleted only when no backup references it
//! ([`super::retention`]). A run is one execution of `kvasir backup create`; a backup that is
//! interrupted and resumed has several.

use std::collections::BTreeMap;

use kvasir_admin_api::ClusterIdentity;
use kvasir_core::date::rfc3339;
use kvasir_core::ring::{BucketName, BucketSettings};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::survivors::Survivors;

/// The format version that this release writes, and the newest that it reads.
pub const FORMAT: u32 = 1;
pub const BACKUPS: &str = "backups";
pub const UNFINISHED: &str = "unfinished";
pub const REMOVED: &str = "removed";
pub const DATA: &str = "data";

/// Describes one backup and lists its files.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    pub format: u32,
    pub id: String,
    /// Version of the `kvasir` binary that wrote the backup.
    pub kvasir: String,
    /// The source cluster. Only the backups that `migrate.rs` describes have none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster: Option<ClusterIdentity>,
    /// The `--run` name, if one was given.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run: Option<String>,
    /// Non-empty if the backup was read without a quorum, so acknowledged writes may be missing.
    #[serde(default, skip_serializing_if = "Survivors::is_empty")]
    pub survivors: Survivors,
    /// The backup contains every write that a quorum acknowledged before this cluster time, unless
    /// the time was moved ahead so that the backup sorts after an earlier one.
    pub started_ms: u64,
    /// The cluster time of the last progress.
    pub saved_ms: u64,
    /// Set on a removed manifest whose process may still be running, to keep its files until then.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keep_until_ms: Option<u64>,
    /// A number above the source cluster's fencing numbers. Since feature level 10.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fence_floor_us: Option<u64>,
    /// The selected buckets. Empty means all.
    pub only: Vec<String>,
    /// The number of equal parts that the ring was split into.
    pub parts: u32,
    /// Settings of undeclared buckets.
    pub defaults: BucketSettings,
    pub settings: BTreeMap<BucketName, BucketSettings>,
    #[serde(rename = "pieces")]
    pub chunks: Vec<Chunk>,
}

/// The data of one part of the ring, for one bucket or for all.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Chunk {
    /// One of the selected buckets, or `None` for all buckets.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bucket: Option<String>,
    /// Zero-based index of the part.
    pub part: u32,
    /// The part's ETag, with which a node can check whether the part has changed since it was read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub state: Option<String>,
    pub files: Vec<DataFile>,
}

/// The manifest entry for a data file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataFile {
    /// Path within the destination.
    pub name: String,
    pub keys: u64,
    pub value_bytes: u64,
    /// Size of the compressed file.
    pub bytes: u64,
    /// SHA-256 of the compressed file, in hex.
    pub sha256: String,
}

/// A manifest and the name that it is stored under.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NamedManifest {
    pub name: String,
    pub manifest: Manifest,
}

impl Chunk {
    pub fn key(&self) -> (Option<String>, u32) {
        (self.bucket.clone(), self.part)
    }
}

impl Manifest {
    /// Returns all data files, in the order in which they are read.
    pub fn files(&self) -> impl Iterator<Item = &DataFile> {
        self.chunks.iter().flat_map(|chunk| &chunk.files)
    }

    pub fn keys(&self) -> u64 {
        self.files().map(|file| file.keys).sum()
    }

    pub fn value_bytes(&self) -> u64 {
        self.files().map(|file| file.value_bytes).sum()
    }

    /// Returns the total size of the files, including those reused from earlier backups.
    pub fn bytes(&self) -> u64 {
        self.files().map(|file| file.bytes).sum()
    }

    /// Whether this backup wrote the file. Its own files have its start time in their paths, even
    /// if it was resumed.
    pub fn wrote(&self, file: &DataFile) -> bool {
        file.name.starts_with(&format!("{DATA}/{}", name_timestamp(self.started_ms)))
    }

    /// Returns the size of the files reused from earlier backups.
    pub fn reused_bytes(&self) -> u64 {
        self.files().filter(|file| !self.wrote(file)).map(|file| file.bytes).sum()
    }

    /// Returns the backup's generated name. Names sort by start time and are unique per run.
    pub fn name(&self) -> String {
        format!("{}-{:.4}", name_timestamp(self.started_ms), self.id)
    }

    /// Returns whether both backups belong to one series: they have the same known cluster, bucket
    /// selection and `survivors`. Only backups of one series resume, reuse or expire each other, so
    /// a backup made without a quorum never displaces one made with a quorum.
    pub fn same_series(&self, other: &Self) -> bool {
        self.cluster.is_some()
            && (&self.cluster, &self.only, &self.survivors)
                == (&other.cluster, &other.only, &other.survivors)
    }
}

pub fn describe_selection(only: &[String]) -> String {
    match only {
        [] => "all buckets".to_owned(),
        only => format!("only {}", only.join(", ")),
    }
}

pub fn sha256_hex(bytes: &[u8]) -> String {
    hex::encode(Sha256::digest(bytes))
}

/// Formats a start time as the sortable prefix of a backup name.
pub fn name_timestamp(started_ms: u64) -> String {
    rfc3339(started_ms).replace(':', "-")
}

pub fn path(folder: &str, name: &str) -> String {
    format!("{folder}/{name}.json")
}

/// Whether a name has the form of [`Manifest::name`].
pub fn is_backup_name(name: &str) -> bool {
    const FORM: &str = "9999-99-99T99-99-99.999Z-ffff";
    name.len() == FORM.len()
        && name.bytes().zip(FORM.bytes()).all(|(byte, form)| match form {
            b'9' => byte.is_ascii_digit(),
            b'f' => byte.is_ascii_hexdigit(),
            _ => byte == form,
        })
}

pub fn data_path(backup: &str, part: usize, number: usize) -> String {
    format!("{DATA}/{backup}/{part:05}-{number}.ndjson.gz")
}

/// Returns the name of the backup that wrote a data file, or `None` for any other path.
pub fn writer_of(file: &str) -> Option<&str> {
    let (backup, rest) = file.strip_prefix(DATA)?.strip_prefix('/')?.split_once('/')?;
    let (part, number) = rest.strip_suffix(".ndjson.gz")?.split_once('-')?;
    let generated = data_path(backup, part.parse().ok()?, number.parse().ok()?);
    (is_backup_name(backup) && generated == file).then_some(backup)
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ManifestError {
    #[error("is corrupted: its checksum does not match")]
    Corrupted,
    /// The manifest may be intact, but have a newer format or lack read permission.
    #[error("is unreadable: {0}")]
    Unreadable(String),
}

/// Serializes `value` as one line of JSON followed by its checksum.
pub fn seal(value: &impl Serialize) -> bytes::Bytes {
    let mut text = serde_json::to_vec(value).expect("plain data always has a JSON form");
    let checksum = sha256_hex(&text);
    text.extend_from_slice(format!("\n{checksum}\n").as_bytes());
    text.into()
}

/// Verifies and parses the output of [`seal`].
pub fn unseal<T: DeserializeOwned>(text: &[u8]) -> Result<T, ManifestError> {
    #[derive(Deserialize)]
    struct Version {
        format: u32,
    }
    let mut lines = text.split(|byte| *byte == b'\n');
    let (line, checksum) = (lines.next().unwrap_or_default(), lines.next().unwrap_or_default());
    if sha256_hex(line).as_bytes() != checksum {
        return Err(ManifestError::Corrupted);
    }
    let unreadable = |error: serde_json::Error| ManifestError::Unreadable(error.to_string());
    let Version { format } = serde_json::from_slice(line).map_err(unreadable)?;
    match format {
        FORMAT => serde_json::from_slice(line).map_err(unreadable),
        _ => Err(ManifestError::Unreadable(format!(
            "it has format {format}, and this version of kvasir supports format {FORMAT}"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn manifest_checksum_detects_any_flipped_bit() {
        let manifest = Manifest {
            format: FORMAT,
            id: "a".into(),
            kvasir: "0.4.0".into(),
            run: None,
            cluster: None,
            survivors: Survivors::default(),
            started_ms: 5,
            saved_ms: 6,
            keep_until_ms: None,
            fence_floor_us: Some(7),
            only: vec!["b".into()],
            parts: 1,
            defaults: BucketSettings::default(),
            settings: BTreeMap::new(),
            chunks: vec![Chunk {
                bucket: None,
                part: 0,
                state: Some("s".into()),
                files: Vec::new(),
            }],
        };
        let text = seal(&manifest).to_vec();
        let read = |text: &[u8]| unseal::<Manifest>(text).map_err(|error| error.to_string());
        assert_eq!(read(&text), Ok(manifest.clone()));
        for at in 0..text.len() - 1 {
            let mut flipped = text.clone();
            flipped[at] ^= 1;
            assert!(read(&flipped).unwrap_err().contains("corrupted"), "{at}");
        }
        let later = Manifest { format: FORMAT + 1, ..manifest };
        assert!(read(&seal(&later)).unwrap_err().contains("has format 2"));
    }

    #[test]
    fn names_sort_by_time() {
        assert_eq!(name_timestamp(1_766_464_200_000), "2025-12-23T04-30-00.000Z");
        assert!(name_timestamp(1_766_464_200_000) < name_timestamp(1_766_464_200_001));
    }

    #[test]
    fn only_generated_names_count_as_data_files() {
        let name = "2025-12-23T04-30-00.000Z-0a1f";
        assert_eq!(writer_of(&data_path(name, 7, 12)), Some(name));
        for other in ["7-1.ndjson.gz", "00007-1.ndjson.gz.bak", "../00007-1.ndjson.gz", "notes.txt"]
        {
            assert_eq!(writer_of(&format!("data/{name}/{other}")), None, "{other}");
        }
        assert_eq!(writer_of(&data_path("..", 7, 1)), None);
    }
}
