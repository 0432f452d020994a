//! Finds the keys that have expired unread, and the trees that their keys no longer name.
//!
//! The first live owner of a partition scans its own replica. What it finds is only a hint, since
//! the leader checks each key and root in a request. It does not depend on reclaim.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use kvasir_commands::{Entry, RequestBuilder, find, root_owner};
use kvasir_core::ring::{DATABASES, Partition};
use kvasir_core::usage::{RecordSummary, Visibility};
use kvasir_core::version::Versioned;
use kvasir_storage::{Interrupted, SweepEntry};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, sleep_until};

use super::handle::ShardHandle;
use super::loading::LOAD_TIMEOUT;
use crate::coordinator::Worker;
use crate::replica::{LocalError, SWEEP_RETRY, SWEEP_STEP, key_range, sweep_pause};

/// One request names at most this many expired keys.
const REQUEST_KEYS: usize = 512;
const PAUSE_MIN: Duration = Duration::from_secs(1);

#[derive(Clone, Copy)]
pub struct SweepPace {
    /// The time between the starts of two passes.
    pub pause: Duration,
    /// Bytes per second while little is dead. With 0, nothing is swept.
    pub rate: u64,
}

pub(super) struct Sweeper {
    pub worker: Worker,
    pub handle: ShardHandle,
    pub dead_roots: mpsc::Sender<Bytes>,
    pub pace: SweepPace,
}

/// What one step of a scan has found.
#[derive(Default)]
struct Findings {
    now_ms: u64,
    expired: Vec<Bytes>,
    /// Each with the database and the key that it names.
    roots: Vec<(Bytes, (u8, Bytes))>,
    live_bytes: u64,
    dead_bytes: u64,
}

impl kvasir_storage::Sweeper for Findings {
    fn visit(&mut self, entry: &SweepEntry<'_>) -> Result<(), Interrupted> {
        let (name, is_page) = (entry.key.key(), entry.key.bucket().is_empty());
        let visibility = || RecordSummary::from_record(entry.value).latest;
        if !is_page
            && matches!(visibility(), Visibility::Until { expires_ms, .. } if expires_ms < self.now_ms)
        {
            self.expired.push(Bytes::copy_from_slice(name));
            self.dead_bytes += entry.bytes();
            return Ok(());
        }
        self.live_bytes += entry.bytes();
        let page = is_page.then(|| Versioned::value_of(entry.value)).flatten();
        let owner = page.and_then(|page| root_owner(name, page));
        self.roots.extend(owner.map(|owner| (Bytes::copy_from_slice(name), owner)));
        Ok(())
    }
}

impl Sweeper {
    pub async fn run(self) {
        if self.pace.rate == 0 {
            return;
        }
        let mut began = Instant::now();
        loop {
            sleep_until(began + self.pace.pause.max(PAUSE_MIN)).await;
            began = Instant::now();
            for partition in self.worker.replica.usage().partitions() {
                if let Err(error) = self.sweep_partition(partition).await {
                    tracing::debug!(%error, "cannot sweep a partition");
                }
            }
        }
    }

    async fn sweep_partition(&self, partition: Partition) -> Result<(), LocalError> {
        let (view, replica) = (self.worker.views.load(), &self.worker.replica);
        let owners = view.formed.as_ref().map_or(&[][..], |formed| formed.ring.owners(partition));
        if owners
            .iter()
            .find(|owner| view.rank(owner.node) == 0)
            .is_none_or(|first| first.node != view.me)
        {
            return Ok(());
        }
        let now_ms = replica.now_ms();
        let has_expired =
            replica.usage().with_counters(partition, |counters| counters.may_hold_expired(now_ms));
        let is_due = |database: &u8| {
            view.serial_databases() >> database & 1 == 1 && has_expired == Some(true)
        };
        for database in (0..DATABASES.len() as u8).filter(is_due).map(Some).chain([None]) {
            self.sweep(partition, database).await?;
        }
        Ok(())
    }

    /// Scans the keys of a database, or else the pages.
    async fn sweep(&self, partition: Partition, database: Option<u8>) -> Result<(), LocalError> {
        let (replica, (mut from, end)) = (&self.worker.replica, key_range(partition));
        let bucket = database.map_or("", |database| DATABASES[usize::from(database)]);
        loop {
            let snapshot = replica.store().snapshot().of_bucket(bucket.into());
            let findings = Findings { now_ms: replica.now_ms(), ..Findings::default() };
            let swept =
                replica.store().sweep(snapshot, (from.clone(), end.clone()), SWEEP_STEP, findings);
            let swept = swept.await?;
            let Findings { expired, roots, live_bytes, dead_bytes, .. } = swept.sweeper;
            for keys in expired.chunks(REQUEST_KEYS) {
                self.expire(database.unwrap_or_default(), keys).await;
            }
            for (root, owner) in roots {
                self.check_root(root, owner).await;
            }
            let is_stuck = swept.next.as_ref().is_some_and(|next| next.hash() == from.hash());
            sleep(if is_stuck {
                SWEEP_RETRY
            } else {
                sweep_pause((live_bytes, dead_bytes), self.pace.rate)
            })
            .await;
            let Some(next) = swept.next else { return Ok(()) };
            from = next;
        }
    }

    /// Any request that finds a key expired deletes it.
    async fn expire(&self, database: u8, keys: &[Bytes]) {
        let (mut request, exists) =
            (RequestBuilder::new(false), find(b"exists").expect("a command"));
        request.command(database, exists, &[&[Bytes::new()], keys].concat());
        if self.handle.run(request.finish(), false).await.result.is_ok() {
            self.handle.cleanup().swept_keys.fetch_add(keys.len() as u64, Relaxed);
        }
    }

    /// Reads the key itself, so that live trees do not pass through the leader's cache.
    async fn check_root(&self, root: Bytes, (database, key): (u8, Bytes)) {
        let (bucket, deadline) = (DATABASES[usize::from(database)], Instant::now() + LOAD_TIMEOUT);
        let Ok(set) = self.worker.read_majority(bucket.as_bytes(), &key, deadline).await else {
            return;
        };
        let named = set.versioned().and_then(Entry::of_record).and_then(|entry| entry.root());
        if named.as_ref() != Some(&root) && self.dead_roots.send(root).await.is_ok() {
            self.handle.cleanup().swept_roots.fetch_add(1, Relaxed);
        }
    }
}
