//! Changes records of a partition on this node alone, in the background.

use std::time::Duration;

use bytes::Bytes;
use kvasir_core::ring::Partition;
use kvasir_storage::{Change, Interrupted, SweepEntry, Sweeper};

use super::error::LocalError;
use super::local::Replica;
use super::usage::keys;

/// Records and bytes that are read at a time. Reads of clients wait for the same threads.
pub(super) const PIECE: (usize, usize) = (4_096, 4 << 20);
/// After a piece that the store interrupted before its first record.
pub const SWEEP_RETRY: Duration = Duration::from_millis(20);

struct Changer<F> {
    change: F,
    changed: u64,
    kept_bytes: u64,
}

impl<F: Fn(&[u8]) -> Change + Send + 'static> Sweeper for Changer<F> {
    fn visit(&mut self, entry: &SweepEntry<'_>) -> Result<(), Interrupted> {
        match (self.change)(entry.value) {
            Change::Keep => self.kept_bytes += entry.bytes(),
            change => self.changed += u64::from(entry.replace(change)?),
        }
        Ok(())
    }
}

impl Replica {
    /// Applies `change` to each record of a partition, or of one bucket in it, and returns how many it changed. Records that it
    /// keeps are read at `rate` bytes a second. The next sweep repeats what a crash undoes, and takes the records that were
    /// being written.
    ///
    /// # Errors
    /// [`LocalError::Write`].
    pub async fn sweep(
        &self,
        (partition, bucket): (Partition, Option<Bytes>),
        rate: u64,
        change: impl Fn(&[u8]) -> Change + Send + 'static,
    ) -> Result<u64, LocalError> {
        let (store, (mut from, end)) = (self.store(), keys(partition));
        let mut changer = Changer { change, changed: 0, kept_bytes: 0 };
        loop {
            // A snapshot for the whole partition would keep compacted SSTables on disk.
            let snapshot = match &bucket {
                Some(bucket) => store.snapshot().of_bucket(bucket.clone()),
                None => store.snapshot(),
            };
            let swept = store.sweep(snapshot, (from.clone(), end.clone()), PIECE, changer).await?;
            changer = swept.sweeper;
            let Some(next) = swept.next else { return Ok(changer.changed) };
            let pause = match next.hash() == from.hash() {
                true => SWEEP_RETRY,
                false => {
                    Duration::from_millis(std::mem::take(&mut changer.kept_bytes) * 1_000 / rate)
                }
            };
            tokio::time::sleep(pause).await;
            from = next;
        }
    }
}
