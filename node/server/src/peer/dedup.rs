//! Request deduplication on a peer connection.
//!
//! Processing a forwarded write twice would assign two dots. The client's causal context covers
//! only one, so the other would reappear as a sibling after an overwrite. Request ids are
//! consecutive but frames may be reordered, so ids are kept in an anti-replay bitmap window (RFC
//! 6479). A request older than the window counts as a duplicate: it is not processed, and its
//! sender does not learn the outcome.

/// Number of ids tracked; more than a connection may have in flight.
const WINDOW: u64 = 8_192;

/// The request ids recently received on one connection.
#[derive(Debug)]
pub struct DedupWindow {
    highest: Option<u64>,
    seen: Box<[u64]>,
}

impl Default for DedupWindow {
    fn default() -> Self {
        Self { highest: None, seen: vec![0; (WINDOW / 64) as usize].into() }
    }
}

impl DedupWindow {
    /// Records `id`, and returns whether this is its first occurrence.
    pub fn is_new(&mut self, id: u64) -> bool {
        match self.highest {
            Some(highest) if id <= highest => {
                if highest - id >= WINDOW {
                    return false;
                }
            }
            highest => {
                let next = highest.map_or(0, |highest| highest + 1);
                for entering in next.max(id.saturating_sub(WINDOW - 1))..=id {
                    let (word, bit) = bit_position(entering);
                    self.seen[word] &= !bit;
                }
                self.highest = Some(id);
            }
        }
        let (word, bit) = bit_position(id);
        let new = self.seen[word] & bit == 0;
        self.seen[word] |= bit;
        new
    }
}

fn bit_position(id: u64) -> (usize, u64) {
    ((id % WINDOW / 64) as usize, 1 << (id % 64))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    #[test]
    fn dedup_rejects_repeated_and_too_old_ids() {
        let mut window = DedupWindow::default();
        assert!(window.is_new(1) && window.is_new(3) && window.is_new(2));
        assert!(!window.is_new(1) && !window.is_new(2) && !window.is_new(3));
        assert!(window.is_new(WINDOW * 5), "a jump");
        assert!(!window.is_new(4), "older than the window");
        assert!(window.is_new(WINDOW * 5 - WINDOW + 1));
        assert!(window.is_new(u64::MAX) && !window.is_new(u64::MAX));
    }

    proptest! {
        #[test]
        fn dedup_agrees_with_a_set_of_all_ids(steps in prop::collection::vec(0_u64..3_000, 1..300)) {
            let (mut window, mut all, mut front) = (DedupWindow::default(), BTreeSet::new(), 0_u64);
            for step in steps {
                // Mostly forward, occasionally back within the window.
                let id = if step % 3 == 0 { front.saturating_sub(step) } else { front + step / 10 };
                front = front.max(id);
                prop_assert_eq!(window.is_new(id), all.insert(id), "{}", id);
            }
        }
    }
}
