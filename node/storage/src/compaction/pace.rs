//! Throttling of flushes and compactions, as a pure function of the store's load.
//!
//! Background work competes with requests for CPU and disk. After each chunk of
//! [`crate::disk::PIECE_BYTES`], the work pauses briefly if requests are waiting, and syncs the
//! chunk so that the device never has more than one queued. It does neither if client writes are
//! stalled or about to be, because finishing quickly then helps them most. Each chunk is delayed by
//! at most [`PAUSE_MS`] plus one sync, which bounds the slowdown.

/// The longest pause after a chunk: about the time it takes to write one.
pub const PAUSE_MS: u64 = 4;

/// The store's current load.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StoreLoad {
    /// Lookups waiting for the disk.
    pub waiting_reads: u64,
    /// A write or sync of the log is under way.
    pub log_busy: bool,
    /// Updates blocked by a write stall.
    pub stalled: u64,
    /// Number of tables in level 0.
    pub level0: usize,
    /// Number of level 0 tables at which updates stall.
    pub level0_stop: usize,
    /// Number of memtables waiting to be flushed.
    pub frozen: usize,
    /// Number of frozen memtables at which updates stall.
    pub frozen_max: usize,
}

impl StoreLoad {
    /// Whether updates are stalled on background work, or soon will be.
    pub fn is_urgent(&self) -> bool {
        self.stalled > 0
            || self.level0 * 2 > self.level0_stop
            || (self.frozen_max > 1 && self.frozen >= self.frozen_max)
    }
}

/// Returns how long to pause before the next chunk.
pub fn pause_ms(load: &StoreLoad) -> u64 {
    let contended = load.waiting_reads > 0 || load.log_busy;
    match (load.is_urgent(), contended) {
        (false, true) if load.waiting_reads > 1 => PAUSE_MS,
        (false, true) => PAUSE_MS / 2,
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const IDLE: StoreLoad = StoreLoad {
        waiting_reads: 0,
        log_busy: false,
        stalled: 0,
        level0: 2,
        level0_stop: 16,
        frozen: 0,
        frozen_max: 2,
    };

    #[test]
    fn compaction_does_not_pause_when_idle() {
        assert_eq!(pause_ms(&IDLE), 0);
    }

    #[test]
    fn compaction_pauses_longer_when_more_reads_wait() {
        let one = pause_ms(&StoreLoad { waiting_reads: 1, ..IDLE });
        let many = pause_ms(&StoreLoad { waiting_reads: 9, ..IDLE });
        assert!(0 < one && one < many && many <= PAUSE_MS);
        assert_eq!(pause_ms(&StoreLoad { log_busy: true, ..IDLE }), one);
    }

    #[test]
    fn compaction_does_not_pause_near_a_write_stall() {
        let busy = StoreLoad { waiting_reads: 9, log_busy: true, ..IDLE };
        assert_eq!(pause_ms(&StoreLoad { stalled: 1, ..busy }), 0);
        assert_eq!(pause_ms(&StoreLoad { level0: 9, ..busy }), 0);
        assert_eq!(pause_ms(&StoreLoad { frozen: 2, ..busy }), 0);
        assert!(pause_ms(&StoreLoad { level0: 8, frozen: 1, ..busy }) > 0);
    }
}
