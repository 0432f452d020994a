//! Acquiring and releasing restore locks, and `kvasir backup abandon`.
//!
//! A restore lock ([`kvasir_core::ring::document::restore`]) is an entry in the cluster document
//! that closes buckets to everything but one restore.

use std::time::Duration;

use hyper::Method;
use kvasir_core::ring::{RestoreLock, RestoreLocks, RestoreProgress};
use tokio::time::Instant;

use super::{Abandon, fetch_cluster_state};
use crate::client::{ApiRequest, Client, Reply};
use crate::failure::{Exit, Failure};
use crate::output::{self, Format};

/// Delay before retrying when a concurrent change to the cluster document defeats a lock request.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// A restore lock held by this command. Requests from its client may access the locked buckets.
pub struct RestoreLockGuard<'a> {
    client: &'a Client,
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
        let deadline = Instant::now() + timeout;
        loop {
            let cluster = fetch_cluster_state(client).await?;
            let (id, lock) = (cluster.epoch + 1, lock_to_request(requested, &cluster.restores)?);
            let reply = put(client, id, &lock).await?;
            if reply.is_problem("restore_ended") && Instant::now() < deadline {
                tokio::time::sleep(RETRY_DELAY).await;
                continue;
            }
            check_accepted(&reply)?;
            client.hold_restore(Some(id));
            return Ok(Self { client, id, lock });
        }
    }

    /// Saves `progress` in the lock, so that a later command can resume from there.
    pub async fn advance(&mut self, progress: RestoreProgress) -> Result<(), Failure> {
        self.lock.progress = Some(progress);
        check_accepted(&put(self.client, self.id, &self.lock).await?)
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
