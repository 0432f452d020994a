//! Emptying a bucket: `POST /v1/buckets/{bucket}/clear`, and `FLUSHDB`.
//!
//! A large bucket is cleared in the cluster document ([`kvasir_core::ring::clear`]). A small one is deleted key by key, which is
//! as quick and concerns no other bucket. So is any bucket while a clear could lose later writes, or cannot be recorded.

use std::time::Duration;

use bytes::Bytes;
use futures_util::TryStreamExt;
use hyper::http::request::Parts;
use kvasir_core::admin_api::Cleared;
use kvasir_core::id::NodeId;
use kvasir_core::ring::BucketName;
use kvasir_core::usage::Selection;
use tokio::time::{Instant, sleep, timeout_at};

use super::buckets::{self, Buckets, SettingsError};
use super::content::{Answer, json};
use super::limits::HttpLimits;
use super::problem::{Code, Problem};
use super::write;
use crate::coordinator::batch::side_by_side;
use crate::coordinator::{
    Caller, Conditions, Coordinator, DeleteRequest, ListRequest, RequestError,
};

/// Keys that are listed at a time. A bucket of at most so many records is small.
pub const PAGE_KEYS: usize = 1_000;
/// Before members are asked for their confirmation again.
const AGAIN: Duration = Duration::from_millis(100);

/// Why a bucket may not be empty.
#[derive(Debug, thiserror::Error)]
pub enum ClearError {
    /// Some keys may be deleted.
    #[error(transparent)]
    Keys(#[from] RequestError),
    #[error(transparent)]
    Document(#[from] SettingsError),
    #[error(
        "the bucket was cleared, but too few members confirmed it: writes that only the others acknowledge will be cleared too"
    )]
    Unconfirmed,
}

/// How far one step got.
pub struct Progress {
    keys: u64,
    /// The hash at which to go on.
    pub next: Option<u64>,
    unconfirmed: Vec<NodeId>,
}

/// Clears a bucket, or deletes one page of it. `from` is the [`Progress::next`] of the step before.
///
/// # Errors
/// See [`ClearError`].
pub async fn step(
    (coordinator, buckets): (&impl Coordinator, &dyn Buckets),
    bucket: &BucketName,
    from: Option<u64>,
    timeout: Duration,
) -> Result<Progress, ClearError> {
    let (name, soon) = (bucket.as_bytes(), || Instant::now() + timeout / 4);
    let deadline = Instant::now() + timeout;
    if from.is_none() {
        let counts = coordinator.usage(Selection::Buckets(vec![bucket.clone()]), soon()).await?;
        let usage = counts.buckets.get(bucket).copied().unwrap_or_default();
        let is_small = counts.complete && usage.records <= PAGE_KEYS as u64;
        if !is_small && coordinator.fence(name, 0, soon()).await.is_some() {
            let recorded = timeout_at(deadline, buckets.clear(bucket.clone())).await;
            let epoch =
                recorded.unwrap_or(Err(SettingsError::NoMajority { may_be_chosen: true }))?;
            loop {
                match coordinator.fence(name, epoch, deadline).await {
                    Some(unconfirmed) => {
                        return Ok(Progress { keys: usage.keys, next: None, unconfirmed });
                    }
                    None if Instant::now() + AGAIN < deadline => sleep(AGAIN).await,
                    None => return Err(ClearError::Unconfirmed),
                }
            }
        }
    }
    let bucket = Bytes::copy_from_slice(name);
    let page = coordinator
        .list(ListRequest::keys(bucket.clone(), from.unwrap_or(0), PAGE_KEYS, deadline))
        .await?;
    if page.lacks_owners() {
        // The keys of those partitions would stay, in a bucket that is reported to be empty.
        let short = Vec::new();
        let error =
            RequestError::QuorumNotReached { acks: 0, required: 1, short, may_be_stored: false };
        return Err(error.into());
    }
    let deleted = side_by_side(page.keys, |listed| {
        coordinator.delete(DeleteRequest {
            conditions: Conditions::default(),
            caller: Caller::Nobody,
            bucket: bucket.clone(),
            key: listed.key,
            token: None,
            w: None,
            sloppy: None,
            durability: None,
            deadline: Instant::now() + timeout,
        })
    });
    let keys = deleted.try_fold(0, async |keys, _| Ok(keys + 1)).await?;
    Ok(Progress { keys, next: page.next_hash, unconfirmed: Vec::new() })
}

/// Answers the route, which the caller was allowed.
pub(super) async fn post(
    head: &Parts,
    bucket: &BucketName,
    node: (&impl Coordinator, &dyn Buckets),
    limits: &HttpLimits,
) -> Result<Answer, Problem> {
    let pairs = head.uri.query().unwrap_or_default().split('&');
    let timeout =
        buckets::timeout_in(pairs.clone().filter(|pair| !pair.starts_with("cursor=")), limits)
            .map_err(|problem| {
                problem.next("Send at most one `timeout`, such as 5s, and one `cursor`.")
            })?;
    let from = match Vec::from_iter(pairs.filter_map(|pair| pair.strip_prefix("cursor=")))[..] {
        [] => None,
        [text] => {
            let hash = u64::from_str_radix(text, 16).ok().filter(|hash| cursor(*hash) == text);
            Some(hash.ok_or_else(|| {
                Problem::new(Code::BadCursor, "`cursor` is not the `next` of an earlier response")
            })?)
        }
        _ => return Err(Problem::new(Code::RepeatedQuery, "`cursor` is given more than once")),
    };
    match step(node, bucket, from, timeout).await {
        Ok(Progress { keys, next, unconfirmed }) => {
            Ok(json(&Cleared { keys, next: next.map(cursor), unconfirmed }))
        }
        Err(ClearError::Keys(error)) => {
            let problem = write::problem(&error, true).with("may_be_stored", true);
            // The usual hint names parameters that this route does not take.
            let next = "Some keys remain. Repeat the clear when their owners are back.";
            Err(if error.is_short() { problem.next(next) } else { problem })
        }
        Err(ClearError::Document(error)) => Err(buckets::problem(&error)),
        Err(error @ ClearError::Unconfirmed) => {
            Err(Problem::new(Code::NoMajority, error.to_string())
                .with("may_be_chosen", true)
                .retry_after_ms(1_000))
        }
    }
}

fn cursor(hash: u64) -> String {
    format!("{hash:016x}")
}
