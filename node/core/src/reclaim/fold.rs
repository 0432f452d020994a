//! Folds the increments of boots that have ended, so that a number does not grow with each restart.
//!
//! A fold is no write. Of a number's runs it keeps the first, which then stands for their sum, and
//! supersedes the others. A concurrent overwrite that has read all those runs thus removes the sum
//! too. One that has read only some would remove too much or too little, which these rules exclude.
//! The model `model_fold` shows that each is necessary.
//!
//! 1. All owners first get the same runs. Every later read has all of a number's runs, or none.
//! 2. The fold waits as an erasure does, until no write from an earlier read can be accepted.
//! 3. No member has held a fallback replica meanwhile, since one may have only some of the runs.
//! 4. The fold is made on the merged records of all owners, which include every earlier overwrite.
//! 5. It is called off if further increments of ended boots have turned up. Two leaders therefore
//!    fold the same runs into the same one.
//! 6. An overwrite of the sum also supersedes the other runs, on owners that still hold them.
//!
//! An expiry must also remove all of the runs or none. So they are older than any deadline to come,
//! and none has expired yet.

use bytes::Bytes;
use xxhash_rust::xxh3::Xxh3;

use crate::version::counter::{Folded, IncrementRun};
use crate::version::{Actor, Counter, SiblingSet};

/// Selects the boots other than the owners' current ones.
#[derive(Debug, Clone)]
pub struct EndedBoots {
    pub current_tags: Vec<u64>,
    /// Increments are folded only if none of them is from after this time.
    pub cutoff_ms: u64,
}

/// A key whose owners have all held the increments with this fingerprint.
#[derive(Debug, Clone)]
pub struct PendingFold {
    pub bucket: Bytes,
    pub key: Bytes,
    pub fingerprint: u128,
}

fn is_same_number(a: &IncrementRun<'_>, b: &IncrementRun<'_>) -> bool {
    a.counter.field == b.counter.field && a.counter.is_score == b.counter.is_score
}

impl EndedBoots {
    pub fn contains(&self, actor: Actor) -> bool {
        !self.current_tags.iter().any(|tag| actor.is_of_boot(*tag))
    }

    /// Identifies the increments that these boots have made, whether or not they were superseded
    /// since. Clients can therefore go on writing the key.
    pub fn fingerprint(&self, set: &SiblingSet) -> u128 {
        let mut hash = Xxh3::new();
        for (first, last) in set.context().ranges() {
            if first.actor.lane() > 0 && self.contains(first.actor) {
                let numbers = [first.actor.tag, first.actor.serial, first.count, last];
                hash.update(numbers.map(u64::to_le_bytes).as_flattened());
            }
        }
        hash.digest128()
    }

    /// Returns how many runs a fold at `now_ms` would remove.
    pub fn foldable_runs(&self, set: &SiblingSet, now_ms: u64) -> usize {
        self.runs(set, now_ms).chunk_by(is_same_number).map(|runs| runs.len() - 1).sum()
    }

    /// Returns the record with one run for each number's increments of these boots.
    pub fn fold(&self, set: &SiblingSet, now_ms: u64) -> SiblingSet {
        let mut increments = set.increments().clone();
        for runs in self.runs(set, now_ms).chunk_by(is_same_number).filter(|runs| runs.len() > 1) {
            let absorbed = runs[1..].iter().map(|run| (run.first, run.last)).collect();
            let mut folded = Folded { runs: 0, sum: 0, absorbed };
            for run in runs {
                folded.runs += run.counter.folded.as_ref().map_or(1, |earlier| earlier.runs);
                folded.sum = folded.sum.saturating_add(run.amount());
                increments.remove(run.first);
            }

            let counter = &Counter { folded: Some(folded.into()), ..runs[0].counter.clone() };
            increments.add(IncrementRun { counter, ..runs[0] });
        }
        set.clone().with_increments(increments).expect("no dot is new")
    }

    /// Returns the runs to fold, by number and then by dot.
    fn runs<'a>(&self, set: &'a SiblingSet, now_ms: u64) -> Vec<IncrementRun<'a>> {
        // An open proposal may hold an overwrite that no merge shows yet.
        if set.has_open_proposal() {
            return Vec::new();
        }
        let (expiries, mut runs) = (set.expiries(now_ms), Vec::new());
        for run in set.increments().runs().filter(|run| self.contains(run.first.actor)) {
            let written_ms = set.timeline().lane(run.first.actor).written_ms;
            if written_ms > self.cutoff_ms
                || run.first.count <= expiries.removed_count(run.first.actor)
            {
                return Vec::new();
            }
            // Increments without a time expire by another rule. No new ones are written.
            runs.extend((written_ms > 0).then_some(run));
        }
        runs.sort_by_key(|run| (&run.counter.field, run.counter.is_score));
        runs
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::redis::tests::commands::{Replicas, T, run};
    use crate::redis::tests::random_commands::CommandGenerator;
    use crate::redis::{Expiry, KeyOp};

    fn all_ended(cutoff_ms: u64) -> EndedBoots {
        EndedBoots { current_tags: Vec::new(), cutoff_ms }
    }

    #[test]
    fn increments_that_an_expiry_can_tell_apart_are_not_folded() {
        let (mut left, mut right) = (Replicas::new(), Replicas::new());
        run(
            &mut left,
            0,
            T,
            &[KeyOp::IncrBy(None, 1).into(), KeyOp::SetExpiry(Expiry::At(T + 500)).into()],
        );
        // This node's clock is past the deadline.
        run(&mut right, 1, T, &[KeyOp::IncrBy(None, 1).into()]);
        let set = left.converge().merge(&right.converge());
        for at_ms in [T + 100, T + 9_000] {
            assert_eq!(all_ended(at_ms).fold(&set, at_ms), set);
        }
        assert_ne!(all_ended(u64::MAX).fold(&set, T), set);
    }

    #[test]
    #[ignore = "takes long: tests/run slow"]
    fn folds_change_no_reply() {
        let mut removed = 0;
        for seed in 0..300 {
            let (mut random, mut variants, mut now) =
                (CommandGenerator(seed), [Replicas::new(), Replicas::new()], T);
            for boot in 1..6 {
                for _ in 0..30 {
                    let (node, command) =
                        (random.below(3) as usize, [random.command([0, 1, 3][seed as usize % 3])]);
                    now += random.below(40);
                    let [folded, plain] =
                        variants.each_mut().map(|one| run(one, node, now, &command));
                    assert_eq!(folded, plain, "seed {seed}");
                }
                now += 1_100;
                for replicas in &mut variants {
                    (0..3).for_each(|node| _ = replicas.read(node));
                    (0..3).for_each(|node| replicas.restart(node, 10 * boot + node as u64));
                }
                // Only one owner gets the fold.
                let set = &mut variants[0].sets[0];
                let folded = all_ended(now).fold(set, now);
                removed += set.increments().runs().len() - folded.increments().runs().len();
                let listed = folded.shape().with_values(&[set.clone(), folded.clone()]);
                assert_eq!(listed.as_ref(), Some(&folded));
                set.merge_in(&folded);
                assert_eq!(*set, folded);
            }
        }
        assert!(removed > 300, "{removed}");
    }
}
