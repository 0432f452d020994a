//! Keys that cannot be imported: the reasons, the totals, and the file that lists them all.

use std::fs::{File, OpenOptions};
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use kvasir_admin_api::text::text_or_base64;
use serde::{Deserialize, Serialize};

use super::features::GeohashKeys;
use crate::failure::Failure;
use crate::overwrite;
use crate::state_file::PRIVATE_MODE;

/// The maximum number of skipped keys listed in the report.
const LISTED_KEYS_MAX: usize = 20;
/// How each line of the file begins.
const LINE_START: &[u8] = br#"{"reason":"#;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SkipReason {
    UnsupportedType,
    TooLarge,
    FieldTtl,
    InvalidKey,
    Unreadable,
    Refused,
}

impl SkipReason {
    pub fn text(self) -> &'static str {
        match self {
            Self::UnsupportedType => "unsupported type",
            Self::TooLarge => "too large",
            Self::FieldTtl => "fields have TTLs",
            Self::InvalidKey => "key is empty or too long",
            Self::Unreadable => "not readable in the source",
            Self::Refused => "refused by Kvasir",
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SkippedKey {
    pub reason: SkipReason,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key_b64: Option<String>,
    /// The type name, as returned by `TYPE`.
    #[serde(rename = "type")]
    pub kind: String,
    /// The size, if the source reports it.
    pub bytes: Option<u64>,
    pub detail: String,
}

impl SkippedKey {
    pub fn new(
        key: &[u8],
        kind: &str,
        bytes: Option<u64>,
        reason: SkipReason,
        detail: &str,
    ) -> Self {
        let (text, key_b64) = text_or_base64(key);
        let (key, kind) = (text.map(str::to_owned), kind.to_owned());
        Self { reason, key, key_b64, kind, bytes, detail: detail.chars().take(300).collect() }
    }
}

/// Keys of one type that are copied, or skipped for one reason.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyGroup {
    #[serde(rename = "type")]
    pub kind: String,
    /// `None` for copied keys.
    pub reason: Option<SkipReason>,
    pub keys: u64,
    pub bytes: u64,
    pub largest_bytes: u64,
}

/// Running totals of copied and skipped keys, in bounded memory.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Totals {
    /// Groups of copied keys come first.
    pub groups: Vec<KeyGroup>,
    /// The first keys that were skipped.
    pub skipped_keys: Vec<SkippedKey>,
    #[serde(default, skip_serializing_if = "GeohashKeys::is_empty")]
    pub geohashes: GeohashKeys,
}

impl Totals {
    pub fn count(&mut self, kind: &str, reason: Option<SkipReason>, bytes: u64) {
        let found = self.groups.binary_search_by(|g| (g.reason, &*g.kind).cmp(&(reason, kind)));
        let index = found.unwrap_or_else(|index| {
            let group = KeyGroup { kind: kind.into(), reason, keys: 0, bytes: 0, largest_bytes: 0 };
            self.groups.insert(index, group);
            index
        });
        let group = &mut self.groups[index];
        group.keys += 1;
        group.bytes = group.bytes.saturating_add(bytes);
        group.largest_bytes = group.largest_bytes.max(bytes);
    }

    pub fn skip(&mut self, skipped: &SkippedKey) {
        self.count(&skipped.kind, Some(skipped.reason), skipped.bytes.unwrap_or(0));
        if self.skipped_keys.len() < LISTED_KEYS_MAX {
            self.skipped_keys.push(skipped.clone());
        }
    }

    pub fn copied(&self) -> u64 {
        self.groups.iter().filter(|group| group.reason.is_none()).map(|group| group.keys).sum()
    }

    pub fn skipped(&self) -> u64 {
        self.groups.iter().filter(|group| group.reason.is_some()).map(|group| group.keys).sum()
    }
}

/// The list of all skipped keys, as NDJSON. The file is created when the first key is skipped.
pub struct SkippedFile {
    pub path: PathBuf,
    file: Option<File>,
    /// Bytes written by this import.
    pub length: u64,
}

impl SkippedFile {
    /// Truncates an existing file to `length`, its size at the checkpoint that the import resumes.
    pub fn open(path: PathBuf, length: u64) -> Result<Self, Failure> {
        overwrite::check("--skipped", &path, |head| head.starts_with(LINE_START))?;
        let mut list = Self { path, file: None, length };
        let is_stream = list.path.starts_with("/dev");
        if let Some(found) = list.path.metadata().ok().filter(|m| m.is_file() && !is_stream) {
            list.length = length.min(found.len());
            let length = list.length;
            list.with_file(|file| file.set_len(length))?;
        }
        Ok(list)
    }

    pub fn add(&mut self, keys: &[SkippedKey]) -> Result<(), Failure> {
        if keys.is_empty() {
            return Ok(());
        }
        let line = |key| serde_json::to_string(key).unwrap_or_default() + "\n";
        let lines: String = keys.iter().map(line).collect();
        self.with_file(|file| file.write_all(lines.as_bytes()))?;
        self.length += lines.len() as u64;
        Ok(())
    }

    fn with_file(
        &mut self,
        work: impl FnOnce(&mut File) -> std::io::Result<()>,
    ) -> Result<(), Failure> {
        let open =
            || OpenOptions::new().create(true).append(true).mode(PRIVATE_MODE).open(&self.path);
        let file = self.file.take().map_or_else(open, Ok);
        let done = file.and_then(|file| work(self.file.insert(file)));
        done.map_err(|error| unwritable(&self.path, &error))
    }
}

fn unwritable(path: &Path, error: &std::io::Error) -> Failure {
    Failure::error(
        format!("{} cannot be written: {error}", path.display()),
        "choose a file in a writable directory with --skipped FILE",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resume_truncates_skipped_file_to_saved_length() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("skipped");
        let key =
            |key: &[u8]| [SkippedKey::new(key, "list", None, SkipReason::UnsupportedType, "d")];
        let mut list = SkippedFile::open(path.clone(), 0).unwrap();
        assert!(!path.exists());
        list.add(&key(b"a")).unwrap();
        let saved = list.length;
        list.add(&key(b"b")).unwrap();
        SkippedFile::open(path.clone(), saved).unwrap().add(&key(b"\xff")).unwrap();
        let line = |key| {
            format!(
                r#"{{"reason":"unsupported_type",{key},"type":"list","bytes":null,"detail":"d"}}"#
            )
        };
        let expected = format!("{}\n{}\n", line(r#""key":"a""#), line(r#""key_b64":"/w==""#));
        assert_eq!(std::fs::read_to_string(&path).unwrap(), expected);
    }

    #[test]
    fn skipped_file_does_not_overwrite_unrelated_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("notes");
        std::fs::write(&path, "precious").unwrap();
        assert!(SkippedFile::open(path.clone(), 0).is_err());
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "precious");
    }
}
