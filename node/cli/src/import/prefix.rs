//! Tracks an import's progress as the contiguous prefix of acknowledged lines.
//!
//! Lines are acknowledged in any order, but an import resumes at the first unacknowledged one.
//! Lines that were acknowledged after this gap are sent again, which is harmless because the value
//! is the same.
//!
//! Invariant: every line before [`AckedPrefix::position`] was acknowledged or was blank.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// A position in a file, between two lines.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FilePosition {
    pub lines: u64,
    pub bytes: u64,
    /// Records before this position. Unlike `lines`, this excludes blank lines.
    pub pairs: u64,
}

/// The acknowledged prefix, and the lines acknowledged after a gap.
#[derive(Debug, Clone, Default)]
pub struct AckedPrefix {
    position: FilePosition,
    /// Maps a zero-based line number to the line's end offset and whether it has a record.
    after_gap: BTreeMap<u64, (u64, bool)>,
}

impl AckedPrefix {
    pub fn starting_at(position: FilePosition) -> Self {
        Self { position, after_gap: BTreeMap::new() }
    }

    /// Returns the position to resume at.
    pub fn position(&self) -> FilePosition {
        self.position
    }

    /// How many lines were acknowledged after a gap.
    pub fn after_gap(&self) -> usize {
        self.after_gap.len()
    }

    /// Marks the zero-based `line`, which ends at byte offset `end`, as done. Idempotent.
    pub fn mark_done(&mut self, line: u64, end: u64, has_pair: bool) {
        if line < self.position.lines {
            return;
        }
        self.after_gap.insert(line, (end, has_pair));
        while let Some((bytes, has_pair)) = self.after_gap.remove(&self.position.lines) {
            self.position.lines += 1;
            self.position.bytes = bytes;
            self.position.pairs += u64::from(has_pair);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn position_advances_only_when_the_gap_closes() {
        let mut prefix = AckedPrefix::default();
        prefix.mark_done(1, 20, true);
        prefix.mark_done(2, 21, false);
        assert_eq!((prefix.position(), prefix.after_gap()), (FilePosition::default(), 2));
        prefix.mark_done(0, 10, true);
        assert_eq!(
            (prefix.position(), prefix.after_gap()),
            (FilePosition { lines: 3, bytes: 21, pairs: 2 }, 0)
        );
        prefix.mark_done(1, 20, true);
        assert_eq!(prefix.position().lines, 3);
    }

    proptest! {
        /// Compares with a simple model that has one flag per line.
        #[test]
        fn position_is_the_first_unacknowledged_line(order in Just((0..40u64).collect::<Vec<_>>()).prop_shuffle(),
                                      acknowledged in 0..40usize) {
            let mut prefix = AckedPrefix::default();
            let mut flags = [false; 40];
            for line in order.into_iter().take(acknowledged) {
                prefix.mark_done(line, (line + 1) * 7, line % 3 != 0);
                flags[line as usize] = true;
                let gap = flags.iter().position(|done| !done).unwrap_or(40) as u64;
                let pairs = (0..gap).filter(|line| line % 3 != 0).count() as u64;
                prop_assert_eq!(prefix.position(), FilePosition { lines: gap, bytes: gap * 7, pairs });
                let after_gap = flags.iter().filter(|done| **done).count() - gap as usize;
                prop_assert_eq!(prefix.after_gap(), after_gap);
            }
        }
    }
}
