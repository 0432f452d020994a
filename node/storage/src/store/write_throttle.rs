//! Write throttling while flushes or compactions fall behind, as a pure function.
//!
//! Without it, writers run at full speed until memory or level 0 is full, then stall for a whole
//! flush or compaction. Instead, each chunk that background work writes (see `compaction::pace`)
//! admits a number of bytes, fewer as the limit nears. Writers thus wait for progress, not for a
//! clock, which also works in simulation. Without background work there is no delay.

use crate::disk::PIECE_BYTES;

/// Bytes admitted per byte of background work when throttling begins.
const MAX_RATIO: u64 = 4;
/// Near the limit, one byte is admitted per this many bytes of background work.
const MIN_DIVISOR: u64 = 4;
/// Replaces `MIN_DIVISOR` during a compaction that is much larger than the headroom in level 0.
const TRICKLE_DIVISOR: u64 = 256;
/// However small the memtables are configured, large values may take this much in all of them.
const MEMTABLES_MIN_BYTES: usize = 48 << 20;

/// How far flushes and compactions are behind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Backlog {
    /// Memtables waiting to be flushed; `frozen_max` is the limit.
    pub(crate) frozen: usize,
    pub(crate) frozen_max: usize,
    /// Their size. One large value can make a memtable several times as large as its capacity.
    pub(crate) frozen_bytes: usize,
    /// Bytes in the active memtable; `active_max` is its capacity.
    pub(crate) active: usize,
    pub(crate) active_max: usize,
    /// Tables in level 0. Compaction starts at `level0_tables`, and updates stop at `level0_stop`.
    pub(crate) level0: usize,
    pub(crate) level0_tables: usize,
    pub(crate) level0_stop: usize,
    /// Input size of the running compaction; 0 without one.
    pub(crate) compaction_bytes: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Admission {
    Free,
    /// This many bytes per chunk of background work.
    PerChunk(u64),
    Stop,
}

pub(crate) fn admission(load: &Backlog) -> Admission {
    let capacity = load.active_max.saturating_mul(load.frozen_max + 1).max(MEMTABLES_MIN_BYTES);
    if load.frozen > 0 && load.frozen_bytes + load.active >= capacity {
        return Admission::Stop;
    }
    // Memory throttling begins when the last permitted memtable is half full.
    let memory = match load.frozen >= load.frozen_max {
        true => percent(load.active, load.active_max / 2, load.active_max),
        false => 0,
    };
    let slow = (load.level0_tables + load.level0_stop).div_ceil(2);
    let level0 = percent(load.level0, slow, load.level0_stop);
    match memory.max(level0) {
        0 => Admission::Free,
        100.. => Admission::Stop,
        behind => {
            let allowance = PIECE_BYTES * MAX_RATIO * (100 - behind) / 100;
            let bytes = allowance.max(PIECE_BYTES / MIN_DIVISOR);
            Admission::PerChunk(if level0 > 0 { bytes.min(sustainable_bytes(load)) } else { bytes })
        }
    }
}

/// Returns the bytes per chunk that spread level 0's headroom over the whole running compaction,
/// since no headroom is freed until that ends. The rate falls with the headroom, so about a third
/// of it is left for the next compaction.
fn sustainable_bytes(load: &Backlog) -> u64 {
    let tables = load.level0_stop.saturating_sub(load.level0 + load.frozen);
    let headroom = tables.saturating_mul(load.active_max).saturating_sub(load.active) as u64;
    let chunks = load.compaction_bytes.div_ceil(PIECE_BYTES);
    headroom.checked_div(chunks).unwrap_or(u64::MAX).max(PIECE_BYTES / TRICKLE_DIVISOR)
}

/// Returns the position of `value` between `start` (exclusive) and `end`, in percent.
fn percent(value: usize, start: usize, end: usize) -> u64 {
    if value >= end {
        return 100;
    }
    (value.saturating_sub(start) as u64 * 100).div_ceil((end - start).max(1) as u64).min(99)
}

#[cfg(test)]
mod tests {
    use super::*;

    const IDLE: Backlog = Backlog {
        frozen: 1,
        frozen_max: 2,
        frozen_bytes: 100,
        active: 99,
        active_max: 100,
        level0: 4,
        level0_tables: 4,
        level0_stop: 16,
        compaction_bytes: 0,
    };

    fn allowances(loads: impl Iterator<Item = Backlog>) -> Vec<u64> {
        loads
            .map(|load| match admission(&load) {
                Admission::Free => u64::MAX,
                Admission::PerChunk(bytes) => bytes,
                Admission::Stop => 0,
            })
            .collect()
    }

    #[test]
    fn throttle_slows_gradually_then_stops() {
        let memory = allowances((0..=100).map(|active| Backlog { frozen: 2, active, ..IDLE }));
        let level0 = allowances((0..=16).map(|level0| Backlog { level0, ..IDLE }));
        for (steps, free, longest) in [(memory, 51, 100), (level0, 11, 16)] {
            assert!(steps.is_sorted_by(|a, b| a >= b), "{steps:?}");
            assert!(steps[..free].iter().all(|step| *step == u64::MAX), "{steps:?}");
            assert!(steps[free] < u64::MAX && steps[free] > 2 * PIECE_BYTES, "{steps:?}");
            assert!(steps[longest - 1] > 0 && steps[longest] == 0, "{steps:?}");
        }
    }

    #[test]
    fn writes_continue_throughout_a_large_compaction() {
        for (active_max, compaction_bytes) in [(4 << 20, 800 << 20), (32 << 20, 4 << 30)] {
            let mut load =
                Backlog { frozen: 0, active: 0, active_max, level0: 11, compaction_bytes, ..IDLE };
            for chunk in 0..compaction_bytes / PIECE_BYTES {
                let Admission::PerChunk(bytes) = admission(&load) else {
                    panic!("stopped at chunk {chunk}")
                };
                load.active += bytes as usize;
                load.level0 += load.active / active_max;
                load.active %= active_max;
            }
            assert_eq!(load.level0, 14, "most of the headroom is used");
        }
    }

    #[test]
    fn throttle_applies_stricter_of_both_limits() {
        let load = Backlog { frozen: 2, active: 60, level0: 15, ..IDLE };
        assert_eq!(admission(&load), admission(&Backlog { level0: 15, ..IDLE }));
        assert_eq!(admission(&Backlog { level0: 16, ..load }), Admission::Stop);
        assert_eq!(admission(&Backlog { active: 100, ..load }), Admission::Stop);
        assert_eq!(admission(&IDLE), Admission::Free);
    }

    #[test]
    fn overfilled_memtables_stop_writes_before_their_number_does() {
        let load = Backlog { frozen_bytes: 32 << 20, active: 0, active_max: 16 << 20, ..IDLE };
        assert_eq!(admission(&load), Admission::Free);
        assert_eq!(admission(&Backlog { active: 16 << 20, ..load }), Admission::Stop);
        assert_eq!(admission(&Backlog { frozen_bytes: 48 << 20, ..load }), Admission::Stop);
    }

    #[test]
    fn throttle_works_with_minimal_limits() {
        let tight =
            Backlog { frozen_max: 1, active_max: 1, level0_tables: 1, level0_stop: 2, ..IDLE };
        assert_eq!(admission(&Backlog { level0: 2, frozen: 0, ..tight }), Admission::Stop);
        assert_eq!(admission(&Backlog { level0: 1, active: 1, ..tight }), Admission::Stop);
        assert_eq!(admission(&Backlog { level0: 1, active: 0, ..tight }), Admission::Free);
    }
}
