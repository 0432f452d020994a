//! The state file of an export: how much of the output is whole, and where the list goes on.
//!
//! It is replaced only after the output was synced, so that the output holds at least what
//! it says. The cursor says itself to which cluster, bucket and prefix it belongs; a node refuses another.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::failure::Failure;
use crate::state_file::{self, FORMAT, WINDOW, beside, digest, unusable};

/// With another one of these both are kept.
const KEEP: &str = "--out";

/// What a state file holds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct State {
    pub(super) format: u32,
    pub(super) bucket: String,
    pub(super) prefix: String,
    /// Where the list goes on; none at its beginning.
    pub cursor: Option<String>,
    /// Bytes of the output that belong to what lies before the cursor.
    pub bytes: u64,
    /// Keys in them.
    pub keys: u64,
    /// Digest of the last of these bytes: another file of the same name is not truncated.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tail: Option<String>,
    /// Whether `--partial` has skipped partitions before the cursor.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_gaps: bool,
}

impl State {
    /// The beginning of an export.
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

    /// Reads a state file; none when there is none.
    pub fn load(path: &Path) -> Result<Option<Self>, Failure> {
        state_file::load(path, KEEP, |state: &Self| state.format)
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
            let why =
                format!("it belongs to an export of bucket `{bucket}` with prefix `{prefix}`");
            return Err(unusable(path, &why, KEEP));
        }
        let length = std::fs::metadata(out).map_or(0, |file| file.len());
        if length < self.bytes {
            let why = format!(
                "{} has {length} bytes, fewer than the {} recorded",
                out.display(),
                self.bytes
            );
            return Err(unusable(path, &why, KEEP));
        }
        let is_same = self.tail.is_none() || self.tail == tail(out, self.bytes);
        if !is_same || length > self.bytes && !line_begins_at(out, self.bytes) {
            return Err(unusable(
                path,
                &format!("{} has changed since the previous run", out.display()),
                KEEP,
            ));
        }
        Ok(())
    }

    /// Replaces the state file.
    pub fn save(&self, path: &Path) -> Result<(), Failure> {
        state_file::save(path, self)
    }
}

/// See [`State::tail`]; none where nothing was written, or not to a file.
pub fn tail(out: &Path, bytes: u64) -> Option<String> {
    if bytes == 0 {
        return None;
    }
    digest(&mut File::open(out).ok()?, bytes.saturating_sub(WINDOW), bytes.min(WINDOW)).ok()
}

/// Whether what follows `offset` is what a killed export leaves: a line, or zeros after a power loss.
fn line_begins_at(out: &Path, offset: u64) -> bool {
    let mut head = [0; 5];
    let read = File::open(out).and_then(|file| file.read_at(&mut head, offset));
    read.is_ok_and(|read| b"{\"key".starts_with(&head[..read]) || head == [0; 5])
}

/// Where the state file of an output is unless another is named: beside it.
pub fn default_path(out: &Path) -> PathBuf {
    beside(out, ".kvasir-export")
}
