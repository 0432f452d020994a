//! The client side of restore locks ([`kvasir_core::ring::restore`]), and `kvasir backup abandon`.

use std::time::Duration;

use hyper::Method;
use kvasir_core::ring::{RestoreLock, RestoreProgress, Restores};
use tokio::time::Instant;

use super::{Abandon, cluster_state};
use crate::client::{Ask, Client, Reply};
use crate::failure::{Exit, Failure};
use crate::output::{self, Format};

/// Pause before a lock is tried again after the cluster document has changed.
const PAUSE: Duration = Duration::from_millis(100);

/// A lock that this command holds. Requests of its client pass it.
pub struct Held<'a> {
    client: &'a Client,
    id: u64,
    pub lock: RestoreLock,
}

/// The lock to ask for: `wanted`, with what it inherits from the locks that it replaces.
///
/// # Errors
/// Another restore is in the way.
pub fn successor(wanted: &RestoreLock, existing: &Restores) -> Result<RestoreLock, Failure> {
    let mut lock = wanted.clone();
    for old in existing.0.values().filter(|old| wanted.overlaps(old)) {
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

impl<'a> Held<'a> {
    /// Takes the lock. A command that held it before is refused from now on.
    pub async fn take(
        client: &'a Client,
        wanted: &RestoreLock,
        timeout: Duration,
    ) -> Result<Self, Failure> {
        let until = Instant::now() + timeout;
        loop {
            let cluster = cluster_state(client).await?;
            let (id, lock) = (cluster.epoch + 1, successor(wanted, &cluster.restores)?);
            let reply = put(client, id, &lock).await?;
            if reply.is_problem("restore_ended") && Instant::now() < until {
                tokio::time::sleep(PAUSE).await;
                continue;
            }
            accepted(&reply)?;
            client.hold_restore(Some(id));
            return Ok(Self { client, id, lock });
        }
    }

    /// Records where a later command would resume.
    pub async fn advance(&mut self, progress: RestoreProgress) -> Result<(), Failure> {
        self.lock.progress = Some(progress);
        accepted(&put(self.client, self.id, &self.lock).await?)
    }

    /// Opens the buckets to everybody.
    pub async fn release(self) -> Result<(), Failure> {
        release(self.client, self.id).await
    }
}

impl Drop for Held<'_> {
    fn drop(&mut self) {
        self.client.hold_restore(None);
    }
}

fn request(method: Method, id: u64) -> Ask {
    Ask { method, ..Ask::get(format!("/v1/restores/{id}")) }
}

async fn put(client: &Client, id: u64, lock: &RestoreLock) -> Result<Reply, Failure> {
    let body = serde_json::to_vec(lock).expect("plain data always has a JSON form").into();
    client.ask(&Ask { body, ..request(Method::PUT, id) }).await
}

async fn release(client: &Client, id: u64) -> Result<(), Failure> {
    accepted(&client.ask(&request(Method::DELETE, id)).await?)
}

fn accepted(reply: &Reply) -> Result<(), Failure> {
    if reply.status == 204 { Ok(()) } else { Err(reply.failure()) }
}

/// Gives unfinished restores up. It deletes no key.
pub async fn abandon(arguments: &Abandon) -> Result<Exit, Failure> {
    let client = arguments.target.client(arguments.timeout, true)?;
    let mut locks = cluster_state(&client).await?.restores.0;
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
        Format::Json => output::say_json(&locks.values().collect::<Vec<_>>())?,
        Format::Table if lines.is_empty() => {
            output::say("no unfinished restore in the buckets that this user can read")?
        }
        Format::Table => output::say(&lines.join("\n"))?,
    }
    Ok(Exit::Ok)
}
