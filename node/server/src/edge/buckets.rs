//! The interface through which the HTTP and Redis ports read and change buckets. The `settings`
//! module implements it.

use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use kvasir_admin_api::{BucketList, BucketResponse};
use kvasir_core::ring::{
    AtomicMode, BucketError, BucketName, Mode, RestoreLock, RestoreRefused, SettingsChange,
};
use kvasir_core::usage::UsageQuery;
use tokio::time::{Instant, timeout_at};

use crate::coordinator::clear::{self, ClearError, ClearProgress};
use crate::coordinator::{Coordinator, RequestError};
use crate::suspension::Overdue;

/// Access to the node's bucket settings. One per worker.
pub trait Buckets {
    /// Returns which writes to the bucket are atomic.
    fn atomic(&self, bucket: &[u8]) -> AtomicMode {
        let response = BucketName::new(bucket).and_then(|name| self.settings(name).ok());
        response.map_or(AtomicMode::Off, |response| response.settings.atomic)
    }

    /// Returns whether the bucket is a Redis database.
    fn is_redis(&self, bucket: &[u8]) -> bool {
        let response = BucketName::new(bucket).and_then(|name| self.settings(name).ok());
        response
            .is_some_and(|response| matches!(response.settings.mode, Mode::Redis | Mode::Serial))
    }

    /// Returns a bit for each Redis database that is declared, and one for each in mode `serial`.
    fn databases(&self) -> (u16, u16) {
        (0, 0)
    }

    /// Returns this node's view of a bucket's settings, or [`SettingsError::NotFormed`].
    fn settings(&self, bucket: BucketName) -> Result<BucketResponse, SettingsError>;

    /// Returns this node's view of all declared buckets, or [`SettingsError::NotFormed`].
    fn list(&self) -> Result<BucketList, SettingsError>;

    /// Returns advice for the operator if a cluster exists but this node is not a member.
    fn admission_advice(&self) -> Option<String> {
        None
    }

    /// Changes a bucket's settings, declaring the bucket if needed. Resolves once a majority of
    /// members has accepted the change. Dropping the future does not cancel it.
    fn change(
        &self,
        bucket: BucketName,
        change: SettingsChange,
    ) -> LocalBoxFuture<'_, Result<BucketResponse, SettingsError>>;

    /// Like [`Self::change`], but does not check whether a new conflict resolution mode would hide
    /// existing siblings.
    fn force_change(
        &self,
        bucket: BucketName,
        change: SettingsChange,
    ) -> LocalBoxFuture<'_, Result<BucketResponse, SettingsError>> {
        self.change(bucket, change)
    }

    /// Records a clear of the bucket in the cluster document, and returns that document's epoch.
    fn clear(&self, bucket: BucketName) -> LocalBoxFuture<'_, Result<u64, SettingsError>>;

    /// Returns whether the leader of the databases in mode `serial` has answered a request.
    fn confirm_leader(&self) -> LocalBoxFuture<'_, bool> {
        Box::pin(async { false })
    }

    /// Waits until a listing of this bucket, or of all if the name is empty, would show every
    /// acknowledged write. Only the mode `serial` stores them later. Returns false on failure.
    fn settle(&self, _bucket: &[u8]) -> LocalBoxFuture<'_, bool> {
        Box::pin(async { true })
    }

    /// Checks that no restore lock closes the bucket to a request that claims to hold `lock_id`.
    ///
    /// # Errors
    /// [`SettingsError::Restore`] if the locks forbid the request. [`SettingsError::NotFormed`] if
    /// this node has no cluster yet, because a new cluster may start with its buckets locked.
    fn check_restore_locks(&self, bucket: &[u8], lock_id: Option<u64>)
    -> Result<(), SettingsError>;

    /// Waits until the reachable members have the changes that this node has, or for the deadline.
    fn spread_changes(&self, _deadline: Instant) -> LocalBoxFuture<'_, ()> {
        Box::pin(async {})
    }

    /// Takes or updates a restore lock; `None` releases it. Resolves like [`Self::change`].
    fn lock(
        &self,
        id: u64,
        lock: Option<RestoreLock>,
    ) -> LocalBoxFuture<'_, Result<(), SettingsError>>;
}

/// Why settings were not read or changed. Nothing was changed unless the variant says otherwise.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SettingsError {
    /// A retry helps once the node has joined a cluster.
    #[error("this node is not part of a cluster yet")]
    NotFormed,
    /// The settings are invalid. A retry does not help.
    #[error(transparent)]
    Refused(#[from] BucketError),
    /// The new mode might hide existing values. A retry does not help.
    #[error(
        "the mode of bucket {bucket} was not changed: {}; to accept the loss, run \
         `kvasir bucket set BUCKET --mode MODE --force`",
        if *.certain {
            "it has keys with concurrent values, which the new mode would hide unless they are \
             resolved first"
        } else {
            "it has too many keys to check that the new mode hides no values"
        }
    )]
    HasKeys {
        /// The escaped bucket name.
        bucket: String,
        /// Whether an affected key was actually found.
        certain: bool,
    },
    /// The keys could not be listed. A retry helps once each node responds or is known to be down.
    #[error("cannot check whether the bucket's new mode would hide values: {0}")]
    KeysUnchecked(RequestError),
    #[error(transparent)]
    Restore(#[from] RestoreRefused),
    /// The members rejected the change. A retry does not help.
    #[error("{detail}")]
    Illegal {
        /// The stable identifier of the violated rule.
        rule: String,
        detail: String,
    },
    /// Too few members responded. A retry is safe, and helps once a majority is up.
    #[error("the change was not accepted by a majority of members in time")]
    NoMajority {
        /// Whether the change may have taken effect, or still could.
        may_be_chosen: bool,
    },
    /// The change repeatedly lost to concurrent changes. A retry helps.
    #[error("the change conflicted with concurrent cluster changes {0} times in a row")]
    Races(u32),
    /// A retry helps after a moment.
    #[error("too many settings changes are queued")]
    Busy,
    /// Retry on another node.
    #[error("the node is stopping")]
    Stopping,
    /// A retry does not help.
    #[error("{0}")]
    Internal(String),
}

/// Runs one [step of a clear](clear::step).
pub async fn clear_step(
    (coordinator, buckets): (&dyn Coordinator, &dyn Buckets),
    bucket: &BucketName,
    from: Option<u64>,
    limits: (Duration, impl Fn() -> Result<(), Overdue>),
) -> Result<ClearProgress, ClearError<SettingsError>> {
    let record = async |deadline| {
        let recorded = timeout_at(deadline, buckets.clear(bucket.clone())).await;
        recorded.unwrap_or(Err(SettingsError::NoMajority { may_be_chosen: true }))
    };
    if !buckets.settings(bucket.clone()).is_ok_and(|found| found.settings.mode == Mode::Serial) {
        return clear::step(coordinator, record, bucket, from, limits).await;
    }
    let ((timeout, check_timely), query) = (limits, UsageQuery::Buckets(vec![bucket.clone()]));
    let counts = coordinator.usage(query, Instant::now() + timeout / 4).await?;
    let keys = counts.buckets.get(bucket).map_or(0, |usage| usage.keys);
    check_timely().map_err(RequestError::from)?;
    let cleared = clear::by_document(coordinator, record, bucket, keys, Instant::now() + timeout);
    // Until a leader with the new document has committed, it could still inherit later writes from
    // one without it. They would be acknowledged, and cleared.
    let progress = cleared.await?;
    buckets.confirm_leader().await.then_some(progress).ok_or(ClearError::Unconfirmed)
}
