//! The state file of a Redis import. It holds the `SCAN` cursor to resume at, but no credentials.

use std::path::Path;

use serde::{Deserialize, Serialize};

use super::connection::{Connection, RESTART_ADVICE};
use super::skipped::Totals;
use crate::failure::Failure;
use crate::import::start::ImportStart;
use crate::state_file::{self, FORMAT, unusable};

/// The cursor at the start and at the end of a scan.
pub const START: &str = "0";

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RedisImportState {
    format: u32,
    pub source: String,
    run_id: Option<String>,
    pub cluster: Option<String>,
    /// With `cluster`, the [`ImportStart`].
    #[serde(default)]
    pub epoch: u64,
    pub bucket: String,
    pub cursor: String,
    pub totals: Totals,
    /// The length of the skipped-keys file when `cursor` was saved.
    pub skipped_file_bytes: u64,
}

impl RedisImportState {
    pub fn at_start(source: &Connection, bucket: &str) -> Self {
        Self {
            format: FORMAT,
            source: source.address.to_string(),
            run_id: source.info.run_id().map(str::to_owned),
            cluster: None,
            epoch: 0,
            bucket: bucket.to_owned(),
            cursor: START.to_owned(),
            totals: Totals::default(),
            skipped_file_bytes: 0,
        }
    }

    pub fn start(&self) -> ImportStart {
        ImportStart { cluster: self.cluster.clone(), epoch: self.epoch }
    }

    /// Loads the state of an earlier run of the same import. Returns `None` if there is no file.
    pub fn load_previous(&self, path: &Path) -> Result<Option<Self>, Failure> {
        let Some(previous) = state_file::load(path, "--state", |state: &Self| state.format)? else {
            return Ok(None);
        };
        let Self { source, bucket, run_id, .. } = &previous;
        if (source, bucket) != (&self.source, &self.bucket) {
            let reason = format!("it belongs to an import of {source} into bucket `{bucket}`");
            return Err(unusable(path, &reason, "--state"));
        }
        if previous.cluster != self.cluster {
            return Err(unusable(path, "it belongs to an import into another cluster", "--state"));
        }
        if run_id.is_none() || *run_id != self.run_id {
            let reason = match run_id {
                Some(_) => "was restarted or replaced since the previous run",
                None => "has no run_id to show that it was not restarted",
            };
            let message = format!("the import cannot be resumed: {source} {reason}");
            return Err(Failure::error(message, RESTART_ADVICE));
        }
        Ok(Some(previous))
    }
}
