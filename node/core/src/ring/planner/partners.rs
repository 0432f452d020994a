//! Tracks each node's partners, the nodes with which it shares partitions. Their number is the
//! scatter width.
//!
//! With few partners, nodes that fail together are unlikely to hold a quorum of any partition. For
//! N = 3 and two failures, the probability is the fraction of node pairs that are partners (Cidon
//! et al., "Copysets", 2013). Too few partners make a rebuild slow, because only partners can
//! supply the data. The target is 16.

use std::collections::BTreeMap;

/// Returns the number of partners per node that the planners try not to exceed.
pub(crate) fn target_count(replicas: u32) -> usize {
    16.max(2 * (replicas as usize).saturating_sub(1))
}

/// For each node, the number of partitions that it shares with each partner.
pub(crate) struct Partners(Vec<BTreeMap<usize, u32>>);

impl Partners {
    /// Each row lists a partition's owners as indexes below `nodes`.
    pub fn from_rows<'a>(nodes: usize, rows: impl Iterator<Item = &'a [usize]>) -> Self {
        let mut partners = Self(vec![BTreeMap::new(); nodes]);
        for row in rows {
            for (i, &a) in row.iter().enumerate() {
                row[i + 1..].iter().for_each(|&b| partners.add(a, b));
            }
        }
        partners
    }

    pub fn count(&self, node: usize) -> usize {
        self.0[node].len()
    }

    /// Returns the partners of `node` in ascending order.
    pub fn partners_of(&self, node: usize) -> impl ExactSizeIterator<Item = usize> {
        self.0[node].keys().copied()
    }

    fn add(&mut self, a: usize, b: usize) {
        *self.0[a].entry(b).or_default() += 1;
        *self.0[b].entry(a).or_default() += 1;
    }

    fn remove(&mut self, a: usize, b: usize) {
        for (a, b) in [(a, b), (b, a)] {
            let count = self.0[a].entry(b).or_default();
            *count = count.saturating_sub(1);
            if *count == 0 {
                self.0[a].remove(&b);
            }
        }
    }

    /// Puts `node` at position `at` of a row.
    pub fn replace(&mut self, row: &mut [usize], at: usize, node: usize) {
        let before = std::mem::replace(&mut row[at], node);
        for (_, &other) in row.iter().enumerate().filter(|(position, _)| *position != at) {
            self.remove(before, other);
            self.add(node, other);
        }
    }
}
