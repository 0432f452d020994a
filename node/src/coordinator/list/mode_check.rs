//! Checks whether changing a bucket's mode would change the values that its keys return.
//!
//! The mode decides how stored siblings are read, so last-write-wins would permanently hide all but
//! one of them. Keys with one value read the same in every mode.

use std::time::Duration;

use bytes::Bytes;
use kvasir_core::quorum::ConsistencyLevel;
use kvasir_core::ring::BucketName;
use kvasir_core::usage::UsageQuery;
use kvasir_core::version::{Group, Shape};
use tokio::time::Instant;

use crate::coordinator::request::ListRequest;
use crate::coordinator::request::error::RequestError;
use crate::coordinator::worker::Worker;
use crate::coordinator::{list, survey};

const COUNT_TIMEOUT: Duration = Duration::from_millis(500);
/// How long to list keys. With the mode change itself, this must fit a request's default timeout.
const LIST_TIMEOUT: Duration = Duration::from_secs(3);
const PAGE_KEYS: usize = 1_000;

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
    /// Compares how the keys of a bucket read as siblings and under last-write-wins. Fails if some
    /// keys have no quorum.
    pub async fn mode_effect(&self, bucket: &BucketName) -> Result<ModeEffect, RequestError> {
        let selection = UsageQuery::Buckets(vec![bucket.clone()]);
        let usage = survey::usage(self, selection, Instant::now() + COUNT_TIMEOUT).await?;
        if usage.complete && !usage.buckets.contains_key(bucket) {
            return Ok(ModeEffect::None);
        }
        let (name, until) =
            (Bytes::copy_from_slice(bucket.as_bytes()), Instant::now() + LIST_TIMEOUT);
        let mut request = ListRequest {
            r: Some(ConsistencyLevel::Quorum),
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
            // Yield explicitly, because a page that is served from local memory never does.
            tokio::task::yield_now().await;
        }
    }
}

fn depends_on_mode(shape: &Shape, now_ms: u64) -> bool {
    let visible = |group: Group<'_>| (group.sibling.payload.clone(), group.expires_ms);
    let siblings = shape.view(now_ms).groups.into_iter().map(visible);
    !siblings.eq(shape.latest_view(now_ms).groups.into_iter().map(visible))
}
