//! A range of positions in a list or sorted set.

use std::ops::Range;

use serde::{Deserialize, Serialize};

/// Inclusive positions, as in `LRANGE` and `ZRANGE`. Negative ones count from the end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct IndexRange {
    pub start: i64,
    pub stop: i64,
}

impl IndexRange {
    pub const ALL: Self = Self { start: 0, stop: -1 };

    pub const fn first(count: u64) -> Self {
        match count {
            0 => Self { start: 1, stop: 0 },
            _ if count > i64::MAX as u64 => Self::ALL,
            _ => Self { start: 0, stop: count as i64 - 1 },
        }
    }

    /// Returns the positions that exist in a sequence of this length.
    pub fn within(self, length: usize) -> Range<usize> {
        let length = length as i64;
        let absolute = |index: i64| if index < 0 { index + length } else { index };
        let start = absolute(self.start).clamp(0, length);
        start as usize..absolute(self.stop).saturating_add(1).clamp(start, length) as usize
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn index_ranges_are_clipped() {
        let within = |start, stop| IndexRange { start, stop }.within(5);
        assert_eq!([within(0, -1), within(-2, 9), within(i64::MIN, i64::MAX)], [0..5, 3..5, 0..5]);
        assert!([within(3, 1), within(5, 9), within(-9, -6)].iter().all(Range::is_empty));
    }
}
