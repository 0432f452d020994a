//! Whether a bucket can be given another mode without changing what its keys show.
//!
//! The mode decides how stored siblings are read, so last-write-wins would hide all but one of
//! them, for good. Keys with one value read the same in every mode.

use std::time::Duration;

use bytes::Bytes;
use kvasir_core::quorum::Level;
use kvasir_core::ring::BucketName;
use kvasir_core::usage::Selection;
use kvasir_core::version::{Group, Shape};
use tokio::time::Instant;

use super::error::RequestError;
use super::request::ListRequest;
use super::worker::Worker;
use super::{list, survey};

/// How long the members' counts are waited for.
const COUNT_TIME: Duration = Duration::from_millis(500);
/// How long keys are listed. With the change itself, it must fit the default timeout of a request.
const LIST_TIME: Duration = Duration::from_secs(3);
/// Keys of one page.
const PAGE_KEYS: usize = 1_000;

/// What another mode would do to the keys of a bucket.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ModeEffect {
    /// Every key would read as before.
    None,
    /// At least one key has concurrent versions, and would read differently.
    ChangesValues,
    /// The bucket has more keys than can be checked in time.
    TooManyKeys,
}

impl Worker {
    /// Compares how the keys of a bucket read as siblings and under last-write-wins.
    ///
    /// # Errors
    /// A quorum of the owners of some keys did not respond.
    pub async fn mode_effect(&self, bucket: &BucketName) -> Result<ModeEffect, RequestError> {
        let selection = Selection::Buckets(vec![bucket.clone()]);
        let usage = survey::usage(self, selection, Instant::now() + COUNT_TIME).await?;
        if usage.complete && !usage.buckets.contains_key(bucket) {
            return Ok(ModeEffect::None);
        }
        let (name, until) = (Bytes::copy_from_slice(bucket.as_bytes()), Instant::now() + LIST_TIME);
        let mut request = ListRequest {
            r: Some(Level::Quorum),
            sloppy: Some(false),
            ..ListRequest::keys(name, 0, PAGE_KEYS, until)
        };
        loop {
            let page = match list::list(self, &request).await {
                Err(RequestError::Deadline { .. }) if request.cursor.is_some() => {
                    return Ok(ModeEffect::TooManyKeys);
                }
                page => page?,
            };
            if page.keys.iter().any(|key| depends_on_mode(&key.shape, page.now_ms)) {
                return Ok(ModeEffect::ChangesValues);
            }
            request.cursor = match page.next {
                None => return Ok(ModeEffect::None),
                Some(_) if Instant::now() >= until => return Ok(ModeEffect::TooManyKeys),
                next => next,
            };
            // Pages that are found in memory never wait.
            tokio::task::yield_now().await;
        }
    }
}

fn depends_on_mode(shape: &Shape, now_ms: u64) -> bool {
    let shown = |group: Group<'_>| (group.sibling.payload.clone(), group.expires_ms);
    let siblings = shape.view(now_ms).groups.into_iter().map(shown);
    !siblings.eq(shape.latest_view(now_ms).groups.into_iter().map(shown))
}
