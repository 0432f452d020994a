//! The invariants of every reachable state.

use super::rules::Bounds;
use super::world::{NEWER, Reclaim, Set, TOMBSTONE, VALUE, World};

/// Returns the invariant that is violated, if any.
pub fn violation(model: &Reclaim, world: &World) -> Option<String> {
    let Bounds { folds, holders, crashes, restores, quarantines, .. } = model.bounds;
    let all = || world.holders[..holders].iter().enumerate();
    let merged = all().fold(Set::default(), |all, (_, h)| all.merge(h.memory));
    let faulty = crashes + restores + quarantines > 0;
    if world.newer_stored && !faulty && merged.siblings & NEWER == 0 {
        return Some("the value written after the delete is lost".into());
    }
    // If `folds` is set, the first value was overwritten rather than deleted, and `TOMBSTONE`
    // stands for the overwrite. It must survive, as one owner had it from the start and nothing
    // supersedes it.
    if folds && !faulty && merged.siblings & TOMBSTONE == 0 {
        return Some("the value written over the first is lost".into());
    }
    if all().all(|(_, h)| !h.erased) || all().any(|(_, h)| h.rebuilding) {
        return None;
    }
    // Ignore an owner that was rolled back and has not detected it yet, because its generation is
    // so old that other nodes reject its data.
    let highest = world.generation.into_iter().max().unwrap_or(0);
    let is_current = |node: usize| {
        let (own, highest) = (world.generation[node].into(), highest.into());
        !(model.rules.rebuilds_when_behind && model.rules.margins.is_behind(own, highest))
    };
    let visible = all()
        .filter(|(node, _)| is_current(*node))
        .fold(Set::default(), |all, (_, h)| all.merge(h.memory));
    (visible.siblings & VALUE != 0).then(|| "the deleted value is back".into())
}
