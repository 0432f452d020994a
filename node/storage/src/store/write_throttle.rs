//! Write throttling while flushes or compactions fall behind, as a pure function.
//!
//! Without it, writers run at full speed until memory or level 0 is full, then stall for a whole
//! flush or compaction. Instead, each unit of background work (see `compaction::pace`) admits a
//! number of bytes, fewer as the limit nears. No clock is needed: in simulation the delay is the
//! virtual time of the background work. Without background work there is no delay.

use crate::disk::PIECE_BYTES;

/// Let in at the beginning, for each byte of background work.
const MOST: u64 = 4;
/// Let in at the end, as a part of each byte of background work.
const LEAST_PART: u64 = 4;
/// The same beside a compaction that is much larger than the room left in level 0.
const TRICKLE_PART: u64 = 256;

/// How far behind the background is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Load {
    /// Memtables that wait for their flush, and how many there may be.
    pub(crate) frozen: usize,
    pub(crate) frozen_max: usize,
    /// Bytes in the active memtable, and its size.
    pub(crate) active: usize,
    pub(crate) active_max: usize,
    /// Tables in level 0, at how many they are merged, and at how many updates stop.
    pub(crate) level0: usize,
    pub(crate) level0_tables: usize,
    pub(crate) level0_stop: usize,
    /// Input size of the running compaction; 0 without one.
    pub(crate) compaction_bytes: u64,
}

/// What may enter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Admission {
    /// Everything.
    Free,
    /// So many bytes for each piece of background work.
    PerPiece(u64),
    /// Nothing.
    Stop,
}

/// Judges a load.
pub(crate) fn admission(load: &Load) -> Admission {
    // Memory: the last memtable there may be is filling; from its half on.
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
            let most = PIECE_BYTES * MOST * (100 - behind) / 100;
            let bytes = most.max(PIECE_BYTES / LEAST_PART);
            Admission::PerPiece(if level0 > 0 { bytes.min(sustainable(load)) } else { bytes })
        }
    }
}

/// Level 0 gains no room until the running compaction ends, so what is left is spread over all of that. The rate falls
/// with the room, which leaves about a third of it for the next compaction.
fn sustainable(load: &Load) -> u64 {
    let tables = load.level0_stop.saturating_sub(load.level0 + load.frozen);
    let room = tables.saturating_mul(load.active_max).saturating_sub(load.active) as u64;
    let pieces = load.compaction_bytes.div_ceil(PIECE_BYTES);
    room.checked_div(pieces).unwrap_or(u64::MAX).max(PIECE_BYTES / TRICKLE_PART)
}

/// How much of the way from `start` (exclusive) to `end` is gone.
fn percent(now: usize, start: usize, end: usize) -> u64 {
    if now >= end {
        return 100;
    }
    (now.saturating_sub(start) as u64 * 100).div_ceil((end - start).max(1) as u64).min(99)
}

#[cfg(test)]
mod tests {
    use super::*;

    const CALM: Load = Load {
        frozen: 1,
        frozen_max: 2,
        active: 99,
        active_max: 100,
        level0: 4,
        level0_tables: 4,
        level0_stop: 16,
        compaction_bytes: 0,
    };

    fn all(loads: impl Iterator<Item = Load>) -> Vec<u64> {
        loads
            .map(|load| match admission(&load) {
                Admission::Free => u64::MAX,
                Admission::PerPiece(bytes) => bytes,
                Admission::Stop => 0,
            })
            .collect()
    }

    #[test]
    fn it_slows_down_step_by_step_and_stops_at_the_end() {
        let memory = all((0..=100).map(|active| Load { frozen: 2, active, ..CALM }));
        let level0 = all((0..=16).map(|level0| Load { level0, ..CALM }));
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
                Load { frozen: 0, active: 0, active_max, level0: 11, compaction_bytes, ..CALM };
            for piece in 0..compaction_bytes / PIECE_BYTES {
                let Admission::PerPiece(bytes) = admission(&load) else {
                    panic!("stopped at piece {piece}")
                };
                load.active += bytes as usize;
                load.level0 += load.active / active_max;
                load.active %= active_max;
            }
            assert_eq!(load.level0, 14, "most of the room is used");
        }
    }

    #[test]
    fn the_worst_of_both_counts() {
        let load = Load { frozen: 2, active: 60, level0: 15, ..CALM };
        assert_eq!(admission(&load), admission(&Load { level0: 15, ..CALM }));
        assert_eq!(admission(&Load { level0: 16, ..load }), Admission::Stop);
        assert_eq!(admission(&Load { active: 100, ..load }), Admission::Stop);
        assert_eq!(admission(&CALM), Admission::Free);
    }

    #[test]
    fn bounds_as_small_as_they_may_be_are_no_trouble() {
        let tight = Load { frozen_max: 1, active_max: 1, level0_tables: 1, level0_stop: 2, ..CALM };
        assert_eq!(admission(&Load { level0: 2, frozen: 0, ..tight }), Admission::Stop);
        assert_eq!(admission(&Load { level0: 1, active: 1, ..tight }), Admission::Stop);
        assert_eq!(admission(&Load { level0: 1, active: 0, ..tight }), Admission::Free);
    }
}
