//! Changes records of a partition on this node alone, in the background.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::try_join_all;
use kvasir_core::ring::Partition;
use kvasir_storage::{Change, Durability};

use super::error::LocalError;
use super::local::Replica;
use super::usage::keys;

/// Records and bytes that are read at a time. Clients are served in between.
const CHUNK: (usize, usize) = (256, 1 << 20);

impl Replica {
    /// Applies `change` to each record of a partition, or of one bucket in it, and returns how many it changed. Records that it
    /// keeps are read at `rate` bytes a second. The log is not waited for: the next sweep repeats what a crash undoes.
    ///
    /// # Errors
    /// [`LocalError::Read`], [`LocalError::Write`].
    pub async fn sweep(
        &self,
        (partition, bucket): (Partition, Option<Bytes>),
        rate: u64,
        change: impl Fn(&[u8]) -> Change + Copy + Send + 'static,
    ) -> Result<u64, LocalError> {
        let (store, (mut from, end), mut changed, mut paced) =
            (self.store(), keys(partition), 0, 0);
        loop {
            // A snapshot for the whole partition would keep compacted SSTables on disk.
            let snapshot = match &bucket {
                Some(bucket) => store.snapshot().of_bucket(bucket.clone()),
                None => store.snapshot(),
            };
            let chunk = store.scan(&snapshot, &from, end.as_ref(), CHUNK.0, CHUNK.1).await?;
            let mut updates = Vec::new();
            for (key, record) in &chunk.entries {
                match change(record) {
                    Change::Keep => paced += (key.as_bytes().len() + record.len()) as u64,
                    // The key may have been written since the snapshot.
                    _ => updates.push(store.update(key, Durability::Periodic, move |stored| {
                        let change = stored.map_or(Change::Keep, change);
                        let changed = change != Change::Keep;
                        (change, changed)
                    })),
                }
            }
            changed +=
                try_join_all(updates).await?.iter().filter(|applied| applied.out).count() as u64;
            let Some(next) = chunk.next else { return Ok(changed) };
            from = next;
            if paced >= CHUNK.1 as u64 {
                tokio::time::sleep(Duration::from_millis(
                    std::mem::take(&mut paced) * 1_000 / rate,
                ))
                .await;
            }
        }
    }
}
