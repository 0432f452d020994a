//! This node's current reclaim generation, shared by all its threads.
//!
//! Data sent between nodes carries the generation in which it was read. Data that is too old is
//! rejected, because it could revive a key whose tombstone has been erased.
//!
//! The control thread advances the generation after storing it durably. Code that merges data reads
//! it under the key's lock, so the check never uses an older generation than an earlier erase did.

use std::sync::atomic::{AtomicU64, Ordering};

use kvasir_core::reclaim::GenerationMargins;

/// A counter that only increases, unless the node falls behind the cluster and is reset. At 0 the
/// node has no generation, and accepts no data from peers.
#[derive(Debug, Default)]
pub struct Generation {
    current: AtomicU64,
    /// The generation at startup, or the first one after a reset.
    initial: AtomicU64,
}

/// The value of `initial` between a reset and the next generation.
const RESET: u64 = u64::MAX;

impl Generation {
    /// Returns the current generation, which is valid for data read or written after this call.
    pub fn current(&self) -> u64 {
        self.current.load(Ordering::Acquire)
    }

    /// Sets the generation that the previous boot stored. Call only at startup.
    pub fn restore(&self, stored: u64) {
        self.current.store(stored, Ordering::Release);
        self.initial.store(stored, Ordering::Release);
    }

    pub fn initial(&self) -> u64 {
        self.initial.load(Ordering::Acquire)
    }

    /// Clears the generation, because the other members have advanced without this node.
    pub fn reset(&self) {
        self.initial.store(RESET, Ordering::Release);
        self.current.store(0, Ordering::Release);
    }

    /// Advances to `generation`, which must already be stored durably.
    pub fn advance_to(&self, generation: u64) {
        if self.initial() == RESET {
            self.initial.store(generation, Ordering::Release);
        }
        self.current.fetch_max(generation, Ordering::AcqRel);
    }

    /// Whether data of this generation is recent enough to merge.
    pub fn accepts(&self, data_generation: u64) -> bool {
        let own = self.current();
        own > 0 && GenerationMargins::RULE.accepts(own, data_generation)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generation_rejects_data_when_unset_or_too_old() {
        let generation = Generation::default();
        assert!(!generation.accepts(9));
        generation.advance_to(5);
        generation.advance_to(4);
        assert_eq!(generation.current(), 5);
        assert!(generation.accepts(4) && generation.accepts(6) && !generation.accepts(3));
        assert_eq!(generation.initial(), 0);
        generation.reset();
        assert!(!generation.accepts(9) && generation.initial() > 9);
        generation.advance_to(8);
        generation.advance_to(9);
        assert_eq!((generation.current(), generation.initial()), (9, 8));
    }
}
