//! A small explicit-state model checker for the protocol models.
//!
//! A protocol is written as a [`Model`]: its initial states, the steps possible from a state, and
//! the invariants of every reachable state. [`search`] visits *every* reachable state, breadth
//! first, so the first violation that it reports has a shortest trace. [`walk`] takes long random
//! paths through state spaces that are too large for that.
//!
//! The visited set keeps a 128-bit fingerprint and one parent link per state, so a trace is rebuilt
//! by replaying steps: `Model::steps` must always list the same steps in the same order for a given
//! state. Two states with equal fingerprints would be treated as one; with tens of millions of
//! states the probability is below 2^-70.
//!
//! Based on Holzmann, "The Model Checker SPIN" (1997).

use std::collections::HashSet;
use std::fmt;
use std::hash::{BuildHasherDefault, Hash, Hasher};

use crate::random::Rng;

/// A protocol small enough to be searched.
pub trait Model {
    /// Everything that matters about the system at one moment. Keep it small and canonical: two
    /// situations that cannot be told apart should be equal values.
    type State: Clone + Hash;
    /// One atomic step, printed in traces.
    type Step: fmt::Debug;

    fn initial(&self) -> Vec<Self::State>;

    /// Adds every step possible from `state` with the state it leads to. Steps that change nothing
    /// may be left out. The order must depend on `state` alone.
    fn steps(&self, state: &Self::State, out: &mut Vec<(Self::Step, Self::State)>);

    /// Describes the invariant that `state` violates, if any.
    fn violation(&self, state: &Self::State) -> Option<String>;

    /// Formats `state` on one line for traces.
    fn show(&self, _state: &Self::State) -> String {
        String::new()
    }
}

/// The result of a search or a walk.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    /// A reachable state violates an invariant.
    Violated {
        /// The model's description of the violation.
        reason: String,
        /// Steps from an initial state to the violation. Minimal if found by [`search`].
        steps: usize,
        /// Distinct states seen so far (for walks: steps taken).
        states: usize,
        /// The steps and states that lead to the violation, formatted for printing.
        trace: String,
    },
    /// Every reachable state was visited and satisfies all invariants.
    Complete {
        states: usize,
        /// Length of the longest shortest path.
        depth: usize,
    },
    /// No violation was found within the bound. The remaining states are unchecked.
    Bounded {
        /// Distinct states seen (for walks: steps taken).
        states: usize,
        /// The greatest depth that was searched completely (for walks: the length of a walk).
        depth: usize,
    },
}

impl Verdict {
    /// Returns whether no violation was found.
    pub fn holds(&self) -> bool {
        !matches!(self, Verdict::Violated { .. })
    }

    /// Returns whether every reachable state was visited and satisfies all invariants.
    pub fn is_complete(&self) -> bool {
        matches!(self, Verdict::Complete { .. })
    }

    pub fn steps_to_violation(&self) -> Option<usize> {
        match self {
            Verdict::Violated { steps, .. } => Some(*steps),
            _ => None,
        }
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Verdict::Violated { reason, steps, states, trace } => {
                write!(f, "BROKEN in {steps} steps ({states} states): {reason}\n{trace}")
            }
            Verdict::Complete { states, depth } => {
                write!(f, "complete: {states} states, depth {depth}, no break")
            }
            Verdict::Bounded { states, depth } => {
                write!(f, "bounded: {states} states, depth {depth}, no break")
            }
        }
    }
}

/// A 128-bit hasher made of two multiply-and-fold lanes with different constants. It is handwritten
/// because it is the inner loop of every search.
struct Fingerprint(u64, u64);

impl Fingerprint {
    fn of<S: Hash>(state: &S) -> u128 {
        let mut lanes = Fingerprint(0x243f_6a88_85a3_08d3, 0x1319_8a2e_0370_7344);
        state.hash(&mut lanes);
        lanes.write_u64(0);
        u128::from(lanes.0) << 64 | u128::from(lanes.1)
    }
}

fn fold(value: u64, factor: u64) -> u64 {
    let product = u128::from(value) * u128::from(factor);
    (product >> 64) as u64 ^ product as u64
}

impl Hasher for Fingerprint {
    fn write(&mut self, bytes: &[u8]) {
        for chunk in bytes.chunks(8) {
            let mut word = [0; 8];
            word[..chunk.len()].copy_from_slice(chunk);
            self.write_u64(u64::from_le_bytes(word));
        }
        self.write_u64(bytes.len() as u64);
    }

    fn write_u8(&mut self, value: u8) {
        self.write_u64(value.into());
    }

    fn write_u16(&mut self, value: u16) {
        self.write_u64(value.into());
    }

    fn write_u32(&mut self, value: u32) {
        self.write_u64(value.into());
    }

    fn write_u64(&mut self, value: u64) {
        self.0 = fold(self.0 ^ value, 0x9e37_79b9_7f4a_7c15);
        self.1 = fold(self.1.rotate_left(23) ^ value, 0xd6e8_feb8_6659_fd93);
    }

    fn write_usize(&mut self, value: usize) {
        self.write_u64(value as u64);
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

/// Fingerprints are already well mixed: their low half serves as the hash.
#[derive(Default)]
struct IdentityHasher(u64);

impl Hasher for IdentityHasher {
    fn write(&mut self, _: &[u8]) {
        unreachable!("only fingerprints are hashed");
    }

    fn write_u128(&mut self, value: u128) {
        self.0 = value as u64;
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

type VisitedSet = HashSet<u128, BuildHasherDefault<IdentityHasher>>;

/// Records how a state was first reached: the parent state and the index of the step.
#[derive(Clone, Copy)]
struct ParentLink {
    parent: u32,
    choice: u16,
}

/// Parent of an initial state.
const ROOT: u32 = u32::MAX;

/// Visits reachable states breadth first, until one violates an invariant, none is left, or more
/// than `max_states` were visited.
///
/// # Panics
/// If a state has more than 65,535 steps, or `max_states` exceeds 2^32 - 2.
pub fn search<M: Model>(model: &M, max_states: usize) -> Verdict {
    assert!(max_states < ROOT as usize, "max_states must fit in 32 bits");
    let mut seen = VisitedSet::default();
    let mut links: Vec<ParentLink> = Vec::new();
    let mut level: Vec<(u32, M::State)> = Vec::new();
    for (index, state) in model.initial().into_iter().enumerate() {
        if seen.insert(Fingerprint::of(&state)) {
            let link = ParentLink { parent: ROOT, choice: narrow(index) };
            if let Some(reason) = model.violation(&state) {
                links.push(link);
                return violation_verdict(model, &links, reason);
            }
            level.push((links.len() as u32, state));
            links.push(link);
        }
    }

    let mut depth = 0;
    let mut steps = Vec::new();
    loop {
        let mut next_level = Vec::new();
        for (id, state) in &level {
            model.steps(state, &mut steps);
            for (choice, (_, successor)) in steps.drain(..).enumerate() {
                if !seen.insert(Fingerprint::of(&successor)) {
                    continue;
                }
                links.push(ParentLink { parent: *id, choice: narrow(choice) });
                if let Some(reason) = model.violation(&successor) {
                    return violation_verdict(model, &links, reason);
                }
                next_level.push(((links.len() - 1) as u32, successor));
            }
            if links.len() > max_states {
                return Verdict::Bounded { states: links.len(), depth };
            }
        }
        if next_level.is_empty() {
            return Verdict::Complete { states: links.len(), depth };
        }
        level = next_level;
        depth += 1;
    }
}

fn narrow(choice: usize) -> u16 {
    u16::try_from(choice).expect("a small model has fewer than 65,536 steps from any state")
}

/// Builds the verdict for the last state in `links`, replaying its trace from the start.
fn violation_verdict<M: Model>(model: &M, links: &[ParentLink], reason: String) -> Verdict {
    let mut choices = Vec::new();
    let mut at = links.len() - 1;
    let first = loop {
        let link = links[at];
        if link.parent == ROOT {
            break link.choice;
        }
        choices.push(link.choice);
        at = link.parent as usize;
    };
    choices.reverse();

    let mut state = model.initial().swap_remove(first as usize);
    let mut trace = Trace::from(model, &state);
    for choice in &choices {
        let mut steps = Vec::new();
        model.steps(&state, &mut steps);
        let (step, successor) = steps.swap_remove(*choice as usize);
        trace.push(model, &step, &successor);
        state = successor;
    }
    Verdict::Violated { reason, steps: choices.len(), states: links.len(), trace: trace.0 }
}

struct Trace(String);

impl Trace {
    fn from<M: Model>(model: &M, state: &M::State) -> Self {
        Self(format!("      start  {}\n", model.show(state)))
    }

    fn push<M: Model>(&mut self, model: &M, step: &M::Step, state: &M::State) {
        let number = self.0.lines().count().div_ceil(2);
        self.0 += &format!("  {number:>3}. {step:?}\n             {}\n", model.show(state));
    }
}

#[derive(Debug, Clone, Copy)]
pub struct WalkConfig {
    /// The number of walks, each from an initial state.
    pub count: usize,
    /// Steps per walk at most (a walk also ends where no step is possible).
    pub length: usize,
    /// The same seed produces the same walks.
    pub seed: u64,
}

/// Takes random walks through the model and stops at the first violation. Traces are not minimal.
pub fn walk<M: Model>(model: &M, walks: WalkConfig) -> Verdict {
    let mut rng = Rng::new(walks.seed);
    let starts = model.initial();
    let mut taken = 0;
    let mut steps = Vec::new();
    for number in 0..walks.count {
        let seed = rng.0;
        let mut state = starts[rng.below(starts.len())].clone();
        for length in 0..walks.length {
            steps.clear();
            model.steps(&state, &mut steps);
            if steps.is_empty() {
                break;
            }
            taken += 1;
            state = steps.swap_remove(rng.below(steps.len())).1;
            if let Some(reason) = model.violation(&state) {
                let reason = format!("{reason} (walk {number} of seed {})", walks.seed);
                let trace = replay(model, seed, length + 1);
                return Verdict::Violated { reason, steps: length + 1, states: taken, trace };
            }
        }
    }
    Verdict::Bounded { states: taken, depth: walks.length }
}

/// Returns the trace of the walk of `length` steps that starts from RNG state `seed`.
fn replay<M: Model>(model: &M, seed: u64, length: usize) -> String {
    let mut rng = Rng::new(seed);
    let starts = model.initial();
    let mut state = starts[rng.below(starts.len())].clone();
    let mut trace = Trace::from(model, &state);
    for _ in 0..length {
        let mut steps = Vec::new();
        model.steps(&state, &mut steps);
        let (step, successor) = steps.swap_remove(rng.below(steps.len()));
        trace.push(model, &step, &successor);
        state = successor;
    }
    trace.0
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Two jugs of 3 and 5 litres (Die Hard 3). The invariant "never exactly 4 litres" is violated
    /// in 6 steps and no fewer.
    struct Jugs {
        forbidden: u8,
    }

    #[derive(Debug)]
    enum Pour {
        FillSmall,
        FillBig,
        EmptySmall,
        EmptyBig,
        SmallToBig,
        BigToSmall,
    }

    impl Model for Jugs {
        type State = (u8, u8);
        type Step = Pour;

        fn initial(&self) -> Vec<(u8, u8)> {
            vec![(0, 0)]
        }

        fn steps(&self, &(small, big): &(u8, u8), out: &mut Vec<(Pour, (u8, u8))>) {
            out.push((Pour::FillSmall, (3, big)));
            out.push((Pour::FillBig, (small, 5)));
            out.push((Pour::EmptySmall, (0, big)));
            out.push((Pour::EmptyBig, (small, 0)));
            let amount = small.min(5 - big);
            out.push((Pour::SmallToBig, (small - amount, big + amount)));
            let amount = big.min(3 - small);
            out.push((Pour::BigToSmall, (small + amount, big - amount)));
        }

        fn violation(&self, &(_, big): &(u8, u8)) -> Option<String> {
            (big == self.forbidden).then(|| format!("{big} litres"))
        }

        fn show(&self, state: &(u8, u8)) -> String {
            format!("{state:?}")
        }
    }

    #[test]
    fn search_finds_shortest_violation_and_prints_trace() {
        let verdict = search(&Jugs { forbidden: 4 }, 1_000);
        let Verdict::Violated { steps, trace, .. } = &verdict else { panic!("{verdict}") };
        assert_eq!(*steps, 6);
        assert!(trace.contains("FillBig") && trace.contains("(3, 4)"), "{trace}");
    }

    #[test]
    fn search_reports_complete_or_bounded() {
        assert_eq!(
            search(&Jugs { forbidden: 9 }, 1_000),
            Verdict::Complete { states: 16, depth: 7 }
        );
        assert!(matches!(search(&Jugs { forbidden: 9 }, 5), Verdict::Bounded { .. }));
    }

    #[test]
    fn search_checks_initial_states() {
        assert_eq!(search(&Jugs { forbidden: 0 }, 10).steps_to_violation(), Some(0));
    }

    #[test]
    fn walk_finds_violation_and_is_deterministic() {
        let walks = WalkConfig { count: 200, length: 60, seed: 7 };
        let first = walk(&Jugs { forbidden: 4 }, walks);
        assert!(!first.holds());
        assert_eq!(first, walk(&Jugs { forbidden: 4 }, walks));
        let Verdict::Violated { trace, .. } = first else { unreachable!() };
        assert!(trace.trim_end().ends_with(", 4)"), "{trace}");
        assert!(walk(&Jugs { forbidden: 9 }, walks).holds());
    }
}
