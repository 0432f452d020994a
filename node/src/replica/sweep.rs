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

/// Live bytes that a scan reads without a limit for each dead one. Cleaning up so speeds up with the
/// write rate, and garbage stays near a quarter of the data.
const LIVE_PER_DEAD: u64 = 3;

/// How long a scan rests after so many live and dead bytes, if it may read `rate` a second.
pub fn rest_after((live, dead): (u64, u64), rate: u64) -> Duration {
    let paced = live.saturating_sub(LIVE_PER_DEAD * dead);
    Duration::from_micros(paced.saturating_mul(1_000_000) / rate)
}

struct Changer<F> {
    change: F,
    changed: u64,
    /// Kept and changed, since the last rest.
    bytes: (u64, u64),
}

impl<F: Fn(&[u8]) -> Change + Send + 'static> Sweeper for Changer<F> {
    fn visit(&mut self, entry: &SweepEntry<'_>) -> Result<(), Interrupted> {
        match (self.change)(entry.value) {
            Change::Keep => self.bytes.0 += entry.bytes(),
            change => {
                self.changed += u64::from(entry.replace(change)?);
                self.bytes.1 += entry.bytes();
            }
        }
        Ok(())
    }
}

impl Replica {
    /// Applies `change` to each record of a partition, or of one bucket in it, and returns how many it changed. Records that it
    /// keeps are read at `rate` bytes a second, unless it changes many. The next sweep repeats what a crash undoes, and takes the records that were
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
        let mut changer = Changer { change, changed: 0, bytes: (0, 0) };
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
                false => rest_after(std::mem::take(&mut changer.bytes), rate),
            };
            tokio::time::sleep(pause).await;
            from = next;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scan_rests_only_while_less_than_a_quarter_is_dead() {
        let rests = [0, 500, 1_000].map(|dead| rest_after((3_000, dead), 1_000).as_millis());
        assert_eq!(rests, [3_000, 1_500, 0]);
    }
}
