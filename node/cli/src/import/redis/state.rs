//! The state file of an import from Redis: the cursor before which every key is dealt with. It holds no credentials.

use std::path::Path;

use serde::{Deserialize, Serialize};

use super::connection::{Connection, START_OVER};
use super::skipped::Totals;
use crate::failure::Failure;
use crate::state_file::{self, FORMAT, unusable};

/// The cursor at the start and at the end of a scan.
pub const START: &str = "0";

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct State {
    format: u32,
    pub source: String,
    run_id: Option<String>,
    pub cluster: Option<String>,
    pub bucket: String,
    pub cursor: String,
    pub totals: Totals,
    /// The length of the list of skipped keys at the cursor.
    pub skipped_file_bytes: u64,
}

impl State {
    pub fn at_start(source: &Connection, bucket: &str) -> Self {
        Self {
            format: FORMAT,
            source: source.address.to_string(),
            run_id: source.info.run_id().map(str::to_owned),
            cluster: None,
            bucket: bucket.to_owned(),
            cursor: START.to_owned(),
            totals: Totals::default(),
            skipped_file_bytes: 0,
        }
    }

    /// The state of an earlier run of the same import; none if there is no file.
    pub fn earlier(&self, path: &Path) -> Result<Option<Self>, Failure> {
        let Some(earlier) = state_file::load(path, "--state", |state: &Self| state.format)? else {
            return Ok(None);
        };
        let Self { source, bucket, run_id, .. } = &earlier;
        if (source, bucket) != (&self.source, &self.bucket) {
            let why = format!("it belongs to an import of {source} into bucket `{bucket}`");
            return Err(unusable(path, &why, "--state"));
        }
        if earlier.cluster != self.cluster {
            return Err(unusable(path, "it belongs to an import into another cluster", "--state"));
        }
        if run_id.is_none() || *run_id != self.run_id {
            let what = match run_id {
                Some(_) => "was restarted or replaced since the previous run",
                None => "has no run_id to show that it was not restarted",
            };
            let message = format!("the import cannot be resumed: {source} {what}");
            return Err(Failure::error(message, START_OVER));
        }
        Ok(Some(earlier))
    }
}
