//! Restore locks, which close buckets to all other requests while a backup is restored into them.
//!
//! A lock is an entry of the cluster document, so it outlives the command that took it and every
//! node enforces it. It also records the backup and the progress, so the restore can resume on any
//! machine.
//!
//! A lock's ID is the epoch that added it, which makes it a fencing token: an ID is never reused, a
//! delayed request cannot retake a lock, and a node can distinguish a released lock from one that
//! has not reached it yet.
//!
//! Keys may be lost when replicas are given up ([`super::Document::loss_epoch`]). A lock from before
//! that still closes its buckets, but its progress is void: the restore takes a new one and starts
//! over.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::names::BucketName;

pub const MAX_RESTORES: usize = 16;

/// One unfinished restore.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct RestoreLock {
    /// The locked buckets; empty for all.
    pub buckets: BTreeSet<BucketName>,
    /// The cluster was formed locked, and stays so until a restore succeeds or is abandoned.
    pub initial: bool,
    /// `None` until a restore has picked its backup.
    pub source: Option<RestoreSource>,
    /// None while nothing has been written.
    pub progress: Option<RestoreProgress>,
    /// The backup's floor of fencing numbers. Only requests have it: the document keeps its own.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fence_floor_us: Option<u64>,
}

/// The backup being restored, and the selection from it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct RestoreSource {
    pub backup: String,
    /// The selected buckets; empty for all buckets in the backup.
    pub buckets: BTreeSet<String>,
    /// The new name of the one selected bucket.
    pub renamed: Option<String>,
}

/// A lower bound on the restored data. More may have been written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct RestoreProgress {
    /// The number of restored data files, which are restored in manifest order.
    pub files: usize,
    pub keys: u64,
    pub value_bytes: u64,
}

/// The locks of a cluster, by id.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct RestoreLocks(pub BTreeMap<u64, RestoreLock>);

/// Why a request or a change of the locks was refused. Nothing was changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RestoreRefused {
    #[error("the bucket is unavailable until a restore has finished")]
    Locked,
    #[error("this node has not learned of the restore yet")]
    Behind,
    #[error("the restore has finished, was abandoned, or was taken over by another command")]
    Ended,
    #[error("replicas were given up during the restore, so it must start over")]
    Outdated,
    #[error("another restore into the same buckets is unfinished")]
    Overlap,
    #[error("{MAX_RESTORES} restores are unfinished, which is the limit")]
    TooMany,
}

/// Whether replicas were given up since the lock `id` was taken.
pub fn is_outdated(id: u64, loss_epoch: Option<u64>) -> bool {
    loss_epoch.is_some_and(|epoch| id <= epoch)
}

impl RestoreLock {
    /// Whether this lock covers `bucket`. The empty name stands for a request over all buckets.
    pub fn locks(&self, bucket: &[u8]) -> bool {
        self.buckets.is_empty()
            || bucket.is_empty()
            || self.buckets.iter().any(|name| name.as_bytes() == bucket)
    }

    /// Returns the buckets on which a user needs permission to see or change the lock. The empty
    /// name stands for all.
    pub fn scope(&self) -> impl Iterator<Item = &[u8]> {
        let all = self.buckets.is_empty().then_some(&b""[..]);
        self.buckets.iter().map(BucketName::as_bytes).chain(all)
    }

    pub fn overlaps(&self, other: &Self) -> bool {
        other.scope().any(|name| self.locks(name))
    }

    /// Whether this lock may replace `old` without unlocking a bucket or mixing two backups.
    pub fn may_replace(&self, old: &Self) -> bool {
        let covers = self.buckets.is_empty()
            || !old.buckets.is_empty() && old.buckets.is_subset(&self.buckets);
        let resumes = self.source == old.source && self.progress.is_some();
        covers && (old.progress.is_none() || resumes)
    }
}

impl std::fmt::Display for RestoreLock {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Some(source) = &self.source else {
            return out.write_str("the initial restore (not started)");
        };
        let names: Vec<_> = self.buckets.iter().map(ToString::to_string).collect();
        let target = if names.is_empty() { "all buckets".to_owned() } else { names.join(", ") };
        write!(out, "the restore of {} into {target}", source.backup.escape_debug())
    }
}

impl RestoreLocks {
    /// Returns the locks of a new cluster that waits for its initial restore.
    pub fn initial() -> Self {
        Self(BTreeMap::from([(1, RestoreLock { initial: true, ..RestoreLock::default() })]))
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the locks without the progress that they recorded before `loss_epoch`.
    #[must_use]
    pub fn after_loss(&self, loss_epoch: Option<u64>) -> Self {
        let mut locks = self.0.clone();
        for (_, lock) in locks.iter_mut().filter(|(id, _)| is_outdated(**id, loss_epoch)) {
            lock.progress = lock.progress.map(|_| RestoreProgress::default());
        }
        Self(locks)
    }

    /// Checks that a request may use `bucket`, given the cluster document's `epoch`. Fails if
    /// `claimed_lock` does not exist, or another lock covers the bucket.
    pub fn admit(
        &self,
        epoch: u64,
        bucket: &[u8],
        claimed_lock: Option<u64>,
    ) -> Result<(), RestoreRefused> {
        match claimed_lock {
            Some(id) if id > epoch => return Err(RestoreRefused::Behind),
            Some(id) if !self.0.contains_key(&id) => return Err(RestoreRefused::Ended),
            _ => {}
        }
        let locked =
            self.0.iter().any(|(id, lock)| Some(*id) != claimed_lock && lock.locks(bucket));
        if locked { Err(RestoreRefused::Locked) } else { Ok(()) }
    }

    /// Returns the locks for `epoch + 1`, with lock `id` taken, advanced or (for `None`) released.
    pub fn with_lock(
        &self,
        epoch: u64,
        id: u64,
        lock: Option<&RestoreLock>,
    ) -> Result<Self, RestoreRefused> {
        let mut next = self.0.clone();
        match (lock, next.get_mut(&id)) {
            (Some(lock), Some(existing))
                if lock.source == existing.source && lock.buckets == existing.buckets =>
            {
                // Requests may arrive out of order.
                existing.progress = existing.progress.max(lock.progress);
            }
            (Some(lock), None) if id == epoch + 1 => {
                if next.values().any(|old| lock.overlaps(old) && !lock.may_replace(old)) {
                    return Err(RestoreRefused::Overlap);
                }
                next.retain(|_, old| !lock.overlaps(old));
                if next.len() >= MAX_RESTORES {
                    return Err(RestoreRefused::TooMany);
                }
                next.insert(id, lock.clone());
            }
            _ if id > epoch => return Err(RestoreRefused::Behind),
            (Some(_), _) => return Err(RestoreRefused::Ended),
            (None, _) => drop(next.remove(&id)),
        }
        Ok(Self(next))
    }
}

#[cfg(test)]
mod tests {
    use super::RestoreRefused::{Behind, Ended, Locked, Overlap, TooMany};
    use super::*;

    fn lock(backup: &str, buckets: &[&str], files: Option<usize>) -> RestoreLock {
        RestoreLock {
            buckets: buckets.iter().map(|name| BucketName::new(name.as_bytes()).unwrap()).collect(),
            initial: false,
            fence_floor_us: None,
            source: Some(RestoreSource { backup: backup.into(), ..RestoreSource::default() }),
            progress: files.map(|files| RestoreProgress { files, ..RestoreProgress::default() }),
        }
    }

    #[test]
    fn lock_admits_only_its_holder() {
        let locks =
            RestoreLocks::default().with_lock(4, 5, Some(&lock("x", &["a"], None))).unwrap();
        assert_eq!(locks.admit(5, b"a", None), Err(Locked));
        assert_eq!(locks.admit(5, b"", None), Err(Locked));
        assert_eq!(locks.admit(5, b"b", None), Ok(()));
        assert_eq!(locks.admit(5, b"a", Some(5)), Ok(()));
        assert_eq!(locks.admit(5, b"a", Some(6)), Err(Behind));
        assert_eq!(locks.admit(5, b"b", Some(4)), Err(Ended));
        assert_eq!(RestoreLocks::initial().admit(1, b"b", None), Err(Locked));
    }

    #[test]
    fn delayed_requests_neither_undo_progress_nor_lock_again() {
        let first = lock("x", &[], None);
        let locks = RestoreLocks::initial().with_lock(1, 2, Some(&first)).unwrap();
        let locks = locks.with_lock(2, 2, Some(&lock("x", &[], Some(3)))).unwrap();
        assert_eq!(locks.with_lock(3, 2, Some(&first)), Ok(locks.clone()));
        let released = locks.with_lock(3, 2, None).unwrap();
        assert!(released.is_empty());
        assert_eq!(released.with_lock(4, 2, Some(&first)), Err(Ended));
        assert_eq!(released.with_lock(4, 5, None), Err(Behind));
    }

    #[test]
    fn lock_with_progress_is_replaced_only_by_a_resume() {
        let locks =
            RestoreLocks::default().with_lock(1, 2, Some(&lock("x", &["a"], Some(0)))).unwrap();
        for other in [lock("y", &["a"], Some(0)), lock("x", &["a"], None), lock("y", &[], None)] {
            assert_eq!(locks.with_lock(2, 3, Some(&other)), Err(Overlap), "{other:?}");
        }
        let resumed = locks.with_lock(2, 3, Some(&lock("x", &["a"], Some(0)))).unwrap();
        assert_eq!(resumed.admit(3, b"a", Some(2)), Err(Ended), "the first command is fenced");
        assert_eq!(
            RestoreLocks::initial().with_lock(1, 2, Some(&lock("x", &["a"], None))),
            Err(Overlap)
        );
    }

    #[test]
    fn loss_voids_only_earlier_progress() {
        let locks = |files| {
            let (old, unused) = (lock("x", &["a"], Some(files)), lock("x", &["b"], None));
            RestoreLocks(BTreeMap::from([(2, old), (3, unused), (9, lock("x", &["c"], Some(4)))]))
        };
        assert_eq!(locks(3).after_loss(None), locks(3));
        assert_eq!(locks(3).after_loss(Some(8)), locks(0));
    }

    #[test]
    fn lock_count_is_bounded() {
        let add = |locks: RestoreLocks, epoch: u64| {
            locks.with_lock(epoch, epoch + 1, Some(&lock("x", &[&epoch.to_string()], None)))
        };
        let full = (0..MAX_RESTORES as u64).try_fold(RestoreLocks::default(), add).unwrap();
        assert_eq!(add(full, 99), Err(TooMany));
    }

    #[test]
    fn document_without_locks_omits_the_field() {
        let text = crate::ring::fixtures::cluster(3, 3).canonical();
        assert!(!String::from_utf8(text).unwrap().contains("restores"));
    }
}
