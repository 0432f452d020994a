//! What a backup consists of, and where it lies in its place.
//!
//! ```text
//! backups/NAME.json             what a complete backup consists of; written last, so that without it there is none
//! unfinished/NAME.json          the same of one that is being made, or was interrupted: what is done of it
//! removed/NAME.json             the same of a removed backup, until its files have been deleted
//! data/NAME/PART-NUMBER.ndjson.gz   keys, one a line, as `kvasir export` writes them, each with its bucket
//! ```
//!
//! A manifest is one line of JSON, and behind it the SHA-256 of that line: a flipped bit might be a good manifest of
//! something else.
//!
//! A later backup names files of an earlier one where a part of the ring did not change. So a file goes when no backup
//! names it any more, not when the backup goes that it was written for ([`super::retention`]).

use std::collections::BTreeMap;

use kvasir_core::admin_api::ClusterIdentity;
use kvasir_core::date::rfc3339;
use kvasir_core::ring::{BucketName, BucketSettings};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::survivors::Survivors;

/// Version of the files that this version writes, and the newest that it reads.
pub const FORMAT: u32 = 1;
/// Folder of complete backups.
pub const BACKUPS: &str = "backups";
/// Folder of backups that are being made.
pub const UNFINISHED: &str = "unfinished";
/// Folder of removed backups whose files are still there.
pub const REMOVED: &str = "removed";
/// Folder of keys.
pub const DATA: &str = "data";

/// One backup.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    pub format: u32,
    /// Drawn at random.
    pub id: String,
    /// Version of the command that wrote it.
    pub kvasir: String,
    /// The cluster that it was read from. Versions before 0.7 did not record it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster: Option<ClusterIdentity>,
    /// What the run was called that wrote it, if it was.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run: Option<String>,
    /// Present if it was read without a quorum, so that acknowledged writes may be missing.
    #[serde(default, skip_serializing_if = "Survivors::is_empty")]
    pub survivors: Survivors,
    /// Everything that a quorum acknowledged before is in it. Unix milliseconds, like all times here.
    pub started_ms: u64,
    /// When this was written.
    pub saved_ms: u64,
    /// In `removed/`: its run may still be alive, so its files stay until then.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keep_until_ms: Option<u64>,
    /// The buckets that were asked for; none: all.
    pub only: Vec<String>,
    /// Into how many equal parts the ring was cut.
    pub parts: u32,
    /// What held for buckets without settings of their own.
    pub defaults: BucketSettings,
    /// Settings of the others.
    pub settings: BTreeMap<BucketName, BucketSettings>,
    pub pieces: Vec<Piece>,
}

/// One part of the ring, of one bucket or of all.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Piece {
    /// Of the buckets that were asked for; none: all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bucket: Option<String>,
    /// Its number, from 0.
    pub part: u32,
    /// By what a node knows whether anything in it has changed since.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub state: Option<String>,
    pub files: Vec<DataFile>,
}

/// A file with keys.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataFile {
    /// Its name in the place.
    pub name: String,
    pub keys: u64,
    /// Bytes of the values in it.
    pub value_bytes: u64,
    /// Its length.
    pub bytes: u64,
    /// SHA-256 of its bytes, in hexadecimal digits.
    pub sha256: String,
}

/// A backup that is there, with its name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Named {
    pub name: String,
    pub manifest: Manifest,
}

impl Piece {
    /// Which part of which bucket it is.
    pub fn place(&self) -> (Option<String>, u32) {
        (self.bucket.clone(), self.part)
    }
}

impl Manifest {
    /// All files, in the order in which they are read.
    pub fn files(&self) -> impl Iterator<Item = &DataFile> {
        self.pieces.iter().flat_map(|piece| &piece.files)
    }

    pub fn keys(&self) -> u64 {
        self.files().map(|file| file.keys).sum()
    }

    pub fn value_bytes(&self) -> u64 {
        self.files().map(|file| file.value_bytes).sum()
    }

    /// Bytes of its files, also of those that were written for earlier backups.
    pub fn bytes(&self) -> u64 {
        self.files().map(|file| file.bytes).sum()
    }

    /// Bytes of the files that were written for earlier backups. All runs of one backup have its time in their names.
    pub fn reused_bytes(&self) -> u64 {
        let own = format!("{DATA}/{}", time_of(self.started_ms));
        self.files().filter(|file| !file.name.starts_with(&own)).map(|file| file.bytes).sum()
    }

    /// The name that it was written under. Names sort by time, and no two runs have the same.
    pub fn name(&self) -> String {
        format!("{}-{:.4}", time_of(self.started_ms), self.id)
    }

    /// Whether both are known to be of one cluster and one selection of buckets. Resume, reuse and retention never
    /// reach beyond a series, so a backup of survivors never displaces one that was read at a quorum.
    pub fn same_series(&self, other: &Self) -> bool {
        self.cluster.is_some()
            && (&self.cluster, &self.only, &self.survivors)
                == (&other.cluster, &other.only, &other.survivors)
    }
}

/// A selection of buckets, for people.
pub fn selection(only: &[String]) -> String {
    match only {
        [] => "all buckets".to_owned(),
        only => format!("only {}", only.join(", ")),
    }
}

/// SHA-256 in hexadecimal digits.
pub fn sum(bytes: &[u8]) -> String {
    Sha256::digest(bytes).iter().map(|byte| format!("{byte:02x}")).collect()
}

/// A moment as it stands in names of backups, which sort by it.
pub fn time_of(started_ms: u64) -> String {
    rfc3339(started_ms).replace(':', "-")
}

/// Where the manifest of a backup lies.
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

/// The name of a data file.
pub fn data_path(backup: &str, part: usize, number: usize) -> String {
    format!("{DATA}/{backup}/{part:05}-{number}.ndjson.gz")
}

/// The backup that wrote a data file; none for every name that [`data_path`] does not make.
pub fn writer_of(file: &str) -> Option<&str> {
    let (backup, rest) = file.strip_prefix(DATA)?.strip_prefix('/')?.split_once('/')?;
    let (part, number) = rest.strip_suffix(".ndjson.gz")?.split_once('-')?;
    let made = data_path(backup, part.parse().ok()?, number.parse().ok()?);
    (is_backup_name(backup) && made == file).then_some(backup)
}

/// Why a manifest cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Unusable {
    #[error("is corrupted: its checksum does not match")]
    Damaged,
    /// It may be a good backup for a later version or another user.
    #[error("is unreadable: {0}")]
    Unreadable(String),
}

/// One line of JSON, and its checksum.
pub fn seal(value: &impl Serialize) -> bytes::Bytes {
    let mut text = serde_json::to_vec(value).expect("plain data always has a JSON form");
    let sum = sum(&text);
    text.extend_from_slice(format!("\n{sum}\n").as_bytes());
    text.into()
}

/// Reads what [`seal`] wrote.
pub fn unseal<T: DeserializeOwned>(text: &[u8]) -> Result<T, Unusable> {
    #[derive(Deserialize)]
    struct Version {
        format: u32,
    }
    let mut lines = text.split(|byte| *byte == b'\n');
    let (line, sealed) = (lines.next().unwrap_or_default(), lines.next().unwrap_or_default());
    if sum(line).as_bytes() != sealed {
        return Err(Unusable::Damaged);
    }
    let unknown = |error: serde_json::Error| Unusable::Unreadable(error.to_string());
    let Version { format } = serde_json::from_slice(line).map_err(unknown)?;
    match format {
        FORMAT => serde_json::from_slice(line).map_err(unknown),
        _ => Err(Unusable::Unreadable(format!(
            "it has format {format}, and this version of kvasir supports format {FORMAT}"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flipped_bit_anywhere_is_seen() {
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
            only: vec!["b".into()],
            parts: 1,
            defaults: BucketSettings::default(),
            settings: BTreeMap::new(),
            pieces: vec![Piece {
                bucket: None,
                part: 0,
                state: Some("s".into()),
                files: Vec::new(),
            }],
        };
        let text = seal(&manifest).to_vec();
        let read = |text: &[u8]| unseal::<Manifest>(text).map_err(|why| why.to_string());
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
        assert_eq!(time_of(1_766_464_200_000), "2025-12-23T04-30-00.000Z");
        assert!(time_of(1_766_464_200_000) < time_of(1_766_464_200_001));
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
