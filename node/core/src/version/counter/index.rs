//! Finds a counter's lanes, and unused ones, among the increments of a large key.

use std::cmp::Ordering;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::{Arc, OnceLock};

use crate::version::dot::{Actor, Dot};
use crate::version::sorted::SortedMap;

#[derive(Clone)]
pub(super) struct LaneIndex {
    /// For each run, the hash of its field's name and its first dot.
    by_name: SortedMap<(u64, Dot), ()>,
    /// The number of runs on each lane that has any, by base actor and lane.
    used: SortedMap<(Actor, u16), usize>,
}

fn lane_key(actor: Actor) -> (Actor, u16) {
    (actor.base(), actor.lane())
}

impl LaneIndex {
    pub fn add(&mut self, name_hash: u64, first: Dot) {
        let lane = lane_key(first.actor);
        self.by_name.insert((name_hash, first), ());
        self.used.insert(lane, self.used.get(&lane).map_or(1, |runs| runs + 1));
    }

    pub fn remove(&mut self, name_hash: u64, first: Dot) {
        let lane = lane_key(first.actor);
        self.by_name.remove(&(name_hash, first));
        if let Some(runs @ 2..) = self.used.remove(&lane) {
            self.used.insert(lane, runs - 1);
        }
    }

    pub fn runs_named(&self, name_hash: u64) -> impl Iterator<Item = Dot> {
        let ranks = self.by_name.ranks_by(name_hash..=name_hash, |(hash, _)| hash);
        self.by_name.slice(ranks).map(|((_, first), ())| *first)
    }

    /// Finds the first gap by bisection: up to it, lanes rise in step with their ranks.
    pub fn unused_lane(&self, from: Actor) -> Option<u16> {
        let (base, first) = lane_key(from);
        let ranks = self.used.ranks_by((base, first)..=(base, u16::MAX), |lane| lane);
        let (mut low, mut high) = (0, ranks.len());
        while low < high {
            let middle = low.midpoint(high);
            let ((_, lane), _) = self.used.at_rank(ranks.start + middle)?;
            match usize::from(lane - first) == middle {
                true => low = middle + 1,
                false => high = middle,
            }
        }
        u16::try_from(usize::from(first) + low).ok()
    }
}

/// Built at the first local increment, and kept up to date from then on. It is derived from the
/// runs, so it takes no part in comparisons.
#[derive(Clone, Default)]
pub(super) struct LazyIndex(OnceLock<Arc<LaneIndex>>);

impl LazyIndex {
    /// `runs` yields the name hash and first dot of each run, in the order of dots.
    pub fn get_or_build<I: Iterator<Item = (u64, Dot)>>(
        &self,
        runs: impl FnOnce() -> I,
    ) -> &LaneIndex {
        self.0.get_or_init(|| {
            let mut runs = Vec::from_iter(runs());
            let lanes = runs.chunk_by(|a, b| a.1.actor == b.1.actor);
            let used = lanes.map(|runs| (lane_key(runs[0].1.actor), runs.len())).collect();
            runs.sort_unstable();
            Arc::new(LaneIndex { by_name: runs.into_iter().map(|run| (run, ())).collect(), used })
        })
    }

    pub fn get_mut(&mut self) -> Option<&mut LaneIndex> {
        self.0.get_mut().map(Arc::make_mut)
    }
}

impl PartialEq for LazyIndex {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for LazyIndex {}

impl PartialOrd for LazyIndex {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for LazyIndex {
    fn cmp(&self, _: &Self) -> Ordering {
        Ordering::Equal
    }
}

impl Hash for LazyIndex {
    fn hash<H: Hasher>(&self, _: &mut H) {}
}

impl fmt::Debug for LazyIndex {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("..")
    }
}
