//! The state file of an export: the length of the valid output, and the cursor to resume from.
//!
//! It is replaced only after the output has been synced, so the output always contains at least the
//! recorded bytes. The cursor encodes its cluster, bucket and prefix, and nodes reject a mismatch.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::failure::Failure;
use crate::state_file::{self, DIGEST_WINDOW, FORMAT, digest, unusable, with_suffix};

/// The option that errors suggest changing, to start a new export without losing the earlier one.
const OUTPUT_OPTION: &str = "--out";

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct State {
    pub(super) format: u32,
    pub(super) bucket: String,
    pub(super) prefix: String,
    /// The listing cursor, or `None` at the start.
    pub cursor: Option<String>,
    /// Length of the output that covers the keys before the cursor.
    pub bytes: u64,
    /// Number of keys before the cursor.
    pub keys: u64,
    /// Digest of the last of those bytes, so that a different file with this name is not truncated.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tail: Option<String>,
    /// Whether `--partial` has skipped partitions before the cursor.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_gaps: bool,
}

impl State {
    pub fn new(bucket: &str, prefix: Option<&str>) -> Self {
        let (bucket, prefix) = (bucket.to_owned(), prefix.unwrap_or_default().to_owned());
        Self {
            format: FORMAT,
            bucket,
            prefix,
            cursor: None,
            bytes: 0,
            keys: 0,
            tail: None,
            has_gaps: false,
        }
    }

    /// Loads a state file. Returns `None` if it does not exist.
    pub fn load(path: &Path) -> Result<Option<Self>, Failure> {
        state_file::load(path, OUTPUT_OPTION, |state: &Self| state.format)
    }

    /// Checks that this state belongs to an export of this bucket and prefix into this file.
    pub fn check(
        &self,
        path: &Path,
        bucket: &str,
        prefix: Option<&str>,
        out: &Path,
    ) -> Result<(), Failure> {
        if self.bucket != bucket || self.prefix != prefix.unwrap_or_default() {
            let (bucket, prefix) = (&self.bucket, &self.prefix);
            let reason =
                format!("it belongs to an export of bucket `{bucket}` with prefix `{prefix}`");
            return Err(unusable(path, &reason, OUTPUT_OPTION));
        }
        let length = std::fs::metadata(out).map_or(0, |file| file.len());
        if length < self.bytes {
            let reason = format!(
                "{} has {length} bytes, fewer than the {} recorded",
                out.display(),
                self.bytes
            );
            return Err(unusable(path, &reason, OUTPUT_OPTION));
        }
        let is_same = self.tail.is_none() || self.tail == tail(out, self.bytes);
        if !is_same || length > self.bytes && !line_begins_at(out, self.bytes) {
            return Err(unusable(
                path,
                &format!("{} has changed since the previous run", out.display()),
                OUTPUT_OPTION,
            ));
        }
        Ok(())
    }

    pub fn save(&self, path: &Path) -> Result<(), Failure> {
        state_file::save(path, self)
    }
}

/// Computes [`State::tail`]. Returns `None` if the output is empty or not a readable file.
pub fn tail(out: &Path, bytes: u64) -> Option<String> {
    if bytes == 0 {
        return None;
    }
    digest(
        &mut File::open(out).ok()?,
        bytes.saturating_sub(DIGEST_WINDOW),
        bytes.min(DIGEST_WINDOW),
    )
    .ok()
}

/// Returns whether the bytes at `offset` could be left by a killed export: the start of a line, or
/// zeros after a power loss.
fn line_begins_at(out: &Path, offset: u64) -> bool {
    let mut head = [0; 5];
    let read = File::open(out).and_then(|file| file.read_at(&mut head, offset));
    read.is_ok_and(|read| b"{\"key".starts_with(&head[..read]) || head == [0; 5])
}

/// Returns the default path of the state file, next to the output.
pub fn default_path(out: &Path) -> PathBuf {
    with_suffix(out, ".kvasir-export")
}
