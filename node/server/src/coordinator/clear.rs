//! Empties a bucket.
//!
//! A large bucket is cleared through the cluster document ([`kvasir_core::ring::document::clear`]).
//! A small one is deleted key by key, which is just as fast and affects no other bucket. That is
//! also the fallback if the document cannot record a clear, or if the unreachable members could
//! acknowledge writes by themselves, which the clear would then erase.
//!
//! Deletes miss the items that a blocking pop has taken, which go back if its client leaves. So they
//! are followed by a wait for those pops, and repeated if any items went back. An item can escape
//! every pass, so if items keep going back, the cluster document takes the clear over. It also
//! does if a delete finds the disks full.

use std::cell::OnceCell;
use std::time::Duration;

use bytes::Bytes;
use futures_util::TryStreamExt;
use kvasir_core::id::NodeId;
use kvasir_core::ring::BucketName;
use kvasir_core::usage::UsageQuery;
use tokio::time::{Instant, sleep};

use super::request::batch::run_concurrently;
use super::request::conditions::Conditions;
use super::request::error::RequestError;
use super::request::{Coordinator, DeleteRequest, ListRequest};
use crate::suspension::Overdue;

/// Keys per listed page. A bucket with at most this many records counts as small.
pub const PAGE_KEYS: usize = 1_000;
/// Passes of deletes before the cluster document takes over, which fails the atomic writes under way.
const PASSES_MAX: u32 = 3;
const CONFIRM_RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// An error after which the bucket may not be empty.
#[derive(Debug, thiserror::Error)]
pub enum ClearError<E> {
    /// Some keys may already be deleted.
    #[error(transparent)]
    Keys(#[from] RequestError),
    #[error(transparent)]
    Document(E),
    #[error(
        "the bucket was cleared, but too few members confirmed it: writes that only the others acknowledge will be cleared too"
    )]
    Unconfirmed,
    #[error("keys were deleted, but blocking pops may still put their items back")]
    PopsMayReturn,
}

/// The result of one [`step`].
pub struct ClearProgress {
    pub keys: u64,
    /// The hash at which to resume.
    pub next: Option<u64>,
    pub unconfirmed: Vec<NodeId>,
}

/// Clears a bucket, or deletes one page of its keys. `from` is the previous step's
/// [`ClearProgress::next`]. `record_clear` adds the clear to the cluster document by a deadline,
/// and returns the epoch. `check_timely` precedes each write.
pub async fn step<E>(
    coordinator: &dyn Coordinator,
    record_clear: impl AsyncFnOnce(Instant) -> Result<u64, E>,
    bucket: &BucketName,
    from: Option<u64>,
    (timeout, check_timely): (Duration, impl Fn() -> Result<(), Overdue>),
) -> Result<ClearProgress, ClearError<E>> {
    let (name, short_deadline) = (bucket.as_bytes(), || Instant::now() + timeout / 4);
    let deadline = Instant::now() + timeout;
    let can_record =
        async || from.is_none() && coordinator.fence(name, 0, short_deadline()).await.is_some();
    let record = async |keys, deadline| {
        check_timely().map_err(RequestError::from)?;
        by_document(coordinator, record_clear, bucket, keys, deadline).await
    };
    let mut counted = 0;
    if from.is_none() {
        let counts =
            coordinator.usage(UsageQuery::Buckets(vec![bucket.clone()]), short_deadline()).await?;
        let usage = counts.buckets.get(bucket).copied().unwrap_or_default();
        let is_small = counts.complete && usage.is_quick_to_list(PAGE_KEYS);
        if !is_small && can_record().await {
            return record(usage.keys, deadline).await;
        }
        counted = usage.keys;
    }
    let (bucket, mut keys, mut passes) = (&Bytes::copy_from_slice(name), 0, 0);
    let mut list_deadline = deadline;
    loop {
        let (began, start) = (Instant::now(), (from.unwrap_or(0), list_deadline));
        let page = match delete_page(coordinator, bucket, start, (timeout, &check_timely)).await {
            Err(error @ RequestError::DiskFull { .. }) if can_record().await => {
                let recorded = record(counted.max(keys), Instant::now() + timeout).await;
                return recorded.map_err(|failure| match failure {
                    ClearError::Document(_) => error.into_atomic_error(true).into(),
                    other => other,
                });
            }
            page => page?,
        };
        (keys, passes) = (keys + page.keys, passes + 1);
        if coordinator.await_pops(bucket, began, timeout).await {
            return Ok(ClearProgress { keys, ..page });
        }
        let is_late = Instant::now() >= deadline;
        if (is_late || passes >= PASSES_MAX) && can_record().await {
            return record(keys, Instant::now() + timeout).await.map_err(|error| match error {
                // The document's refusal would tell the client that nothing has changed.
                ClearError::Document(_) => ClearError::PopsMayReturn,
                other => other,
            });
        } else if is_late {
            return Err(ClearError::PopsMayReturn);
        }
        list_deadline = Instant::now() + timeout;
    }
}

/// Clears a bucket that has this many `keys` through the cluster document.
pub async fn by_document<E>(
    coordinator: &dyn Coordinator,
    record_clear: impl AsyncFnOnce(Instant) -> Result<u64, E>,
    bucket: &BucketName,
    keys: u64,
    deadline: Instant,
) -> Result<ClearProgress, ClearError<E>> {
    let epoch = record_clear(deadline).await.map_err(ClearError::Document)?;
    let unconfirmed = confirm(coordinator, bucket.as_bytes(), epoch, deadline).await;
    Ok(ClearProgress { keys, next: None, unconfirmed: unconfirmed.ok_or(ClearError::Unconfirmed)? })
}

/// Waits until enough members have the clear of `epoch`, and returns the others.
async fn confirm(
    coordinator: &dyn Coordinator,
    bucket: &[u8],
    epoch: u64,
    deadline: Instant,
) -> Option<Vec<NodeId>> {
    loop {
        match coordinator.fence(bucket, epoch, deadline).await {
            None if Instant::now() + CONFIRM_RETRY_INTERVAL < deadline => {
                sleep(CONFIRM_RETRY_INTERVAL).await
            }
            unconfirmed => return unconfirmed,
        }
    }
}

/// Lists one page of keys by the deadline, and deletes each of them.
async fn delete_page(
    coordinator: &dyn Coordinator,
    bucket: &Bytes,
    (from, deadline): (u64, Instant),
    (timeout, check_timely): (Duration, impl Fn() -> Result<(), Overdue>),
) -> Result<ClearProgress, RequestError> {
    let page =
        coordinator.list(ListRequest::keys(bucket.clone(), from, PAGE_KEYS, deadline)).await?;
    // After a full disk, the deletes under way must end, or they could remove later writes.
    let disk_full = OnceCell::new();
    let deleted = run_concurrently(page.keys, async |listed| {
        if disk_full.get().is_some() {
            return Ok(());
        }
        let deadline = Instant::now() + timeout;
        check_timely()?;
        let request = DeleteRequest {
            conditions: Conditions::default(),
            bucket: bucket.clone(),
            key: listed.key,
            token: None,
            w: None,
            // A delete removes only what its read finds.
            sloppy: Some(false),
            durability: None,
            deadline,
        };
        match coordinator.delete(request).await {
            Err(error @ RequestError::DiskFull { .. }) => _ = disk_full.set(error),
            deleted => _ = deleted?,
        }
        Ok::<_, RequestError>(())
    });
    let keys = deleted.try_fold(0, async |keys, _| Ok::<_, RequestError>(keys + 1)).await?;
    match disk_full.get() {
        Some(error) => Err(error.clone()),
        None => Ok(ClearProgress { keys, next: page.next_hash, unconfirmed: Vec::new() }),
    }
}
