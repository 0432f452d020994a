//! Restore locks: while a backup is restored into buckets, nobody else reads or writes them.
//!
//! A lock is an entry of the cluster document, so it outlives the command that took it and every node enforces it. It also
//! records which backup is restored and how far, so the restore can resume on any machine.
//!
//! The id of a lock is the epoch that added it. That makes it a fencing token: an id is never used twice, a delayed request
//! cannot take a lock again, and a node can tell a released lock from one that it has not heard of yet.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::names::BucketName;

/// Most restores that may be unfinished at once.
pub const MAX_RESTORES: usize = 16;

/// One unfinished restore.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct RestoreLock {
    /// The locked buckets; empty for all.
    pub buckets: BTreeSet<BucketName>,
    /// The cluster was formed locked, and stays so until a restore succeeds or is abandoned.
    pub initial: bool,
    /// What is restored; none until a restore has picked its backup.
    pub source: Option<RestoreSource>,
    /// None while nothing has been written.
    pub progress: Option<RestoreProgress>,
}

/// The backup of a restore, and what was selected of it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct RestoreSource {
    /// Name of the backup.
    pub backup: String,
    /// The buckets that were selected; empty for all that it has.
    pub buckets: BTreeSet<String>,
    /// The new name of the one selected bucket.
    pub renamed: Option<String>,
}

/// What has been restored for certain. More may have been written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct RestoreProgress {
    /// Data files, in the order of the manifest.
    pub files: usize,
    pub keys: u64,
    pub value_bytes: u64,
}

/// The locks of a cluster, by id.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Restores(pub BTreeMap<u64, RestoreLock>);

/// Why a request or a change of the locks was refused. Nothing was changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RestoreRefused {
    /// Retry later.
    #[error("the bucket is unavailable until a restore has finished")]
    Locked,
    /// Retry in a moment.
    #[error("this node has not learned of the restore yet")]
    Behind,
    #[error("the restore has finished, was abandoned, or was taken over by another command")]
    Ended,
    #[error("another restore into the same buckets is unfinished")]
    Overlap,
    #[error("{MAX_RESTORES} restores are unfinished, which is the limit")]
    TooMany,
}

impl RestoreLock {
    /// Whether it locks a bucket. The empty name stands for a request over all buckets.
    pub fn locks(&self, bucket: &[u8]) -> bool {
        self.buckets.is_empty()
            || bucket.is_empty()
            || self.buckets.iter().any(|name| name.as_bytes() == bucket)
    }

    /// The names on which a user needs a right to see or change it: the empty name stands for all buckets.
    pub fn scope(&self) -> impl Iterator<Item = &[u8]> {
        let all = self.buckets.is_empty().then_some(&b""[..]);
        self.buckets.iter().map(BucketName::as_bytes).chain(all)
    }

    /// Whether some bucket is locked by both.
    pub fn overlaps(&self, other: &Self) -> bool {
        other.scope().any(|name| self.locks(name))
    }

    /// Whether it may take the place of `old`: it unlocks nothing, and mixes no keys of two backups.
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

impl Restores {
    /// The locks of a cluster that is formed to be restored into.
    pub fn initial() -> Self {
        Self(BTreeMap::from([(1, RestoreLock { initial: true, ..RestoreLock::default() })]))
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether a request may use a bucket. `epoch` is that of the document with these locks, and `holder` the id of the lock
    /// that the request claims to hold.
    ///
    /// # Errors
    /// The bucket is locked by somebody else, or there is no such lock.
    pub fn admit(
        &self,
        epoch: u64,
        bucket: &[u8],
        holder: Option<u64>,
    ) -> Result<(), RestoreRefused> {
        match holder {
            Some(id) if id > epoch => return Err(RestoreRefused::Behind),
            Some(id) if !self.0.contains_key(&id) => return Err(RestoreRefused::Ended),
            _ => {}
        }
        let locked = self.0.iter().any(|(id, lock)| Some(*id) != holder && lock.locks(bucket));
        if locked { Err(RestoreRefused::Locked) } else { Ok(()) }
    }

    /// The locks of the epoch after `epoch`, with lock `id` taken, advanced or (`None`) released.
    ///
    /// # Errors
    /// See [`RestoreRefused`].
    pub fn with(
        &self,
        epoch: u64,
        id: u64,
        lock: Option<&RestoreLock>,
    ) -> Result<Self, RestoreRefused> {
        let mut next = self.0.clone();
        match (lock, next.get_mut(&id)) {
            (Some(lock), Some(held))
                if lock.source == held.source && lock.buckets == held.buckets =>
            {
                // Requests may overtake each other.
                held.progress = held.progress.max(lock.progress);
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

/// Whether a node of this version can read a document with restore locks.
pub fn is_supported_by(version: &str) -> bool {
    is_at_least(version, (0, 7))
}

/// Whether a version of Kvasir has at least these major and minor numbers.
pub fn is_at_least(version: &str, (major, minor): (u32, u32)) -> bool {
    let mut numbers = version.split('.').map(|part| part.parse::<u32>().unwrap_or(0));
    (numbers.next(), numbers.next()) >= (Some(major), Some(minor))
}

#[cfg(test)]
mod tests {
    use super::RestoreRefused::{Behind, Ended, Locked, Overlap, TooMany};
    use super::*;

    fn lock(backup: &str, buckets: &[&str], files: Option<usize>) -> RestoreLock {
        RestoreLock {
            buckets: buckets.iter().map(|name| BucketName::new(name.as_bytes()).unwrap()).collect(),
            initial: false,
            source: Some(RestoreSource { backup: backup.into(), ..RestoreSource::default() }),
            progress: files.map(|files| RestoreProgress { files, ..RestoreProgress::default() }),
        }
    }

    #[test]
    fn only_the_holder_uses_locked_buckets() {
        let locks = Restores::default().with(4, 5, Some(&lock("x", &["a"], None))).unwrap();
        assert_eq!(locks.admit(5, b"a", None), Err(Locked));
        assert_eq!(locks.admit(5, b"", None), Err(Locked));
        assert_eq!(locks.admit(5, b"b", None), Ok(()));
        assert_eq!(locks.admit(5, b"a", Some(5)), Ok(()));
        assert_eq!(locks.admit(5, b"a", Some(6)), Err(Behind));
        assert_eq!(locks.admit(5, b"b", Some(4)), Err(Ended));
        assert_eq!(Restores::initial().admit(1, b"b", None), Err(Locked));
    }

    #[test]
    fn delayed_requests_neither_undo_progress_nor_lock_again() {
        let first = lock("x", &[], None);
        let locks = Restores::initial().with(1, 2, Some(&first)).unwrap();
        let locks = locks.with(2, 2, Some(&lock("x", &[], Some(3)))).unwrap();
        assert_eq!(locks.with(3, 2, Some(&first)), Ok(locks.clone()));
        let released = locks.with(3, 2, None).unwrap();
        assert!(released.is_empty());
        assert_eq!(released.with(4, 2, Some(&first)), Err(Ended));
        assert_eq!(released.with(4, 5, None), Err(Behind));
    }

    #[test]
    fn a_restore_that_has_written_is_replaced_only_by_itself() {
        let locks = Restores::default().with(1, 2, Some(&lock("x", &["a"], Some(0)))).unwrap();
        for other in [lock("y", &["a"], Some(0)), lock("x", &["a"], None), lock("y", &[], None)] {
            assert_eq!(locks.with(2, 3, Some(&other)), Err(Overlap), "{other:?}");
        }
        let resumed = locks.with(2, 3, Some(&lock("x", &["a"], Some(0)))).unwrap();
        assert_eq!(resumed.admit(3, b"a", Some(2)), Err(Ended), "the first command is fenced");
        assert_eq!(Restores::initial().with(1, 2, Some(&lock("x", &["a"], None))), Err(Overlap));
    }

    #[test]
    fn the_number_of_locks_is_bounded() {
        let add = |locks: Restores, epoch: u64| {
            locks.with(epoch, epoch + 1, Some(&lock("x", &[&epoch.to_string()], None)))
        };
        let full = (0..MAX_RESTORES as u64).try_fold(Restores::default(), add).unwrap();
        assert_eq!(add(full, 99), Err(TooMany));
    }

    #[test]
    fn older_nodes_never_see_the_field() {
        let text = crate::ring::fixtures::cluster(3, 3).canonical();
        assert!(!String::from_utf8(text).unwrap().contains("restores"));
        assert!(!is_supported_by("0.6.0") && is_supported_by(env!("CARGO_PKG_VERSION")));
    }
}
