//! Acquiring and releasing restore locks, and `kvasir backup abandon`.
//!
//! A restore lock ([`kvasir_core::ring::document::restore`]) is an entry in the cluster document
//! that closes buckets to everything but one restore.

use std::time::Duration;

use hyper::Method;
use kvasir_admin_api::BucketList;
use kvasir_core::ring::document::restore::is_outdated;
use kvasir_core::ring::{RestoreLock, RestoreLocks, RestoreProgress};
use tokio::time::Instant;

use super::{Abandon, fetch_cluster_state};
use crate::client::{ApiRequest, Client, Reply};
use crate::failure::{Exit, Failure};
use crate::output::{self, Format};

/// Delay before retrying when a concurrent change to the cluster document defeats a lock request.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// What has become of the keys that a restore has written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[must_use]
pub enum Written {
    Kept,
    /// Replicas were given up. The guard holds a new lock, whose progress is back at the start.
    Lost,
}

/// A restore lock held by this command. Requests from its client may access the locked buckets.
pub struct RestoreLockGuard<'a> {
    client: &'a Client,
    timeout: Duration,
    /// 0 until the lock is taken.
    id: u64,
    pub lock: RestoreLock,
}

/// Returns `requested`, extended with the progress and buckets of the locks that it replaces. Fails
/// if a different restore holds an overlapping lock.
pub fn lock_to_request(
    requested: &RestoreLock,
    existing: &RestoreLocks,
) -> Result<RestoreLock, Failure> {
    let mut lock = requested.clone();
    for old in existing.0.values().filter(|old| requested.overlaps(old)) {
        if old.initial {
            (lock.initial, lock.buckets) = (true, old.buckets.clone());
        }
        lock.progress = old.progress;
        if !lock.may_replace(old) {
            return Err(Failure::error(
                format!("nothing was restored: {old} is unfinished"),
                "run the original restore command to resume it, or run `kvasir backup abandon`",
            ));
        }
    }
    Ok(lock)
}

impl<'a> RestoreLockGuard<'a> {
    /// Acquires the lock. Any previous holder's requests are rejected from then on.
    pub async fn acquire(
        client: &'a Client,
        requested: &RestoreLock,
        timeout: Duration,
    ) -> Result<Self, Failure> {
        let mut guard = Self { client, timeout, id: 0, lock: requested.clone() };
        guard.take(|_| true).await?;
        Ok(guard)
    }

    /// Takes a new lock, with the progress that the cluster reports. Returns false, and changes
    /// nothing, unless `is_wanted` holds for the cluster's state.
    async fn take(&mut self, is_wanted: impl Fn(&BucketList) -> bool) -> Result<bool, Failure> {
        let deadline = Instant::now() + self.timeout;
        loop {
            let cluster = fetch_cluster_state(self.client).await?;
            if !is_wanted(&cluster) {
                return Ok(false);
            }
            let (id, lock) = (cluster.epoch + 1, lock_to_request(&self.lock, &cluster.restores)?);
            let reply = put(self.client, id, &lock).await?;
            if reply.is_problem("restore_ended") && Instant::now() < deadline {
                tokio::time::sleep(RETRY_DELAY).await;
                continue;
            }
            check_accepted(&reply)?;
            self.client.hold_restore(Some(id));
            (self.id, self.lock) = (id, lock);
            return Ok(true);
        }
    }

    /// Saves `progress` in the lock, so that a later command can resume from there.
    pub async fn advance(&mut self, progress: RestoreProgress) -> Result<Written, Failure> {
        self.lock.progress = Some(progress);
        let (id, reply) = (self.id, put(self.client, self.id, &self.lock).await?);
        let is_void = |cluster: &BucketList| {
            cluster.restores.0.contains_key(&id) && is_outdated(id, cluster.loss_epoch)
        };
        if reply.is_problem("restore_ended") && self.take(is_void).await? {
            return Ok(Written::Lost);
        }
        check_accepted(&reply).map(|()| Written::Kept)
    }

    /// Releases the lock of a complete restore. The release may have had to wait for a recovery, so
    /// this fails if replicas were given up since the last [`Self::advance`].
    pub async fn finish(self) -> Result<(), Failure> {
        let (client, id) = (self.client, self.id);
        self.release().await?;
        if is_outdated(id, fetch_cluster_state(client).await?.loss_epoch) {
            return Err(Failure::error(
                "replicas were given up as the restore ended, so keys may be missing",
                "empty its buckets with `kvasir bucket clear`, and run the same command again",
            ));
        }
        Ok(())
    }

    pub async fn release(self) -> Result<(), Failure> {
        release(self.client, self.id).await
    }
}

impl Drop for RestoreLockGuard<'_> {
    fn drop(&mut self) {
        self.client.hold_restore(None);
    }
}

fn request(method: Method, id: u64) -> ApiRequest {
    ApiRequest { method, ..ApiRequest::get(format!("/v1/restores/{id}")) }
}

async fn put(client: &Client, id: u64, lock: &RestoreLock) -> Result<Reply, Failure> {
    let body = serde_json::to_vec(lock).expect("plain data always has a JSON form").into();
    client.send(&ApiRequest { body, ..request(Method::PUT, id) }).await
}

async fn release(client: &Client, id: u64) -> Result<(), Failure> {
    check_accepted(&client.send(&request(Method::DELETE, id)).await?)
}

fn check_accepted(reply: &Reply) -> Result<(), Failure> {
    if reply.status == 204 { Ok(()) } else { Err(Failure::from(reply)) }
}

/// Abandons unfinished restores. Deletes no keys.
pub async fn abandon(arguments: &Abandon) -> Result<Exit, Failure> {
    let client = arguments.target.client(arguments.timeout, true)?;
    let mut locks = fetch_cluster_state(&client).await?.restores.0;
    locks.retain(|_, lock| lock.locks(arguments.bucket.as_deref().unwrap_or_default().as_bytes()));
    let mut lines = Vec::new();
    for (id, lock) in &locks {
        release(&client, *id).await?;
        lines.push(match lock.progress {
            Some(_) => {
                format!("abandoned {lock}: the keys restored so far stay, the others are missing")
            }
            None => format!("abandoned {lock}: it had written nothing"),
        });
    }
    match arguments.target.output {
        Format::Json => output::print_json(&locks.values().collect::<Vec<_>>())?,
        Format::Table if lines.is_empty() => {
            output::print_line("no unfinished restore in the buckets that this user can read")?
        }
        Format::Table => output::print_line(&lines.join("\n"))?,
    }
    Ok(Exit::Ok)
}
