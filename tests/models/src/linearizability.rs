//! Checks whether a history of one key is linearizable, for the models and the simulation.
//!
//! A depth-first search over the orders that real time allows, which visits each pair of a state
//! and a set of operations once (Wing and Gong 1993, with the cache of Lowe 2017). Its time is
//! exponential in the number of concurrent operations.

use std::collections::HashSet;
use std::hash::Hash;

/// One operation of a client.
#[derive(Clone, Debug)]
pub struct Operation<T> {
    pub start: u64,
    /// The operation takes effect by this time, if at all. `u64::MAX` if there is no bound.
    pub end: u64,
    /// The operation may have had no effect, for example because its outcome is unknown.
    pub optional: bool,
    /// The request, and the response if there was one.
    pub call: T,
}

/// Whether the operations have an order that respects their times and that `step` allows. `step`
/// returns the states that an operation can lead to given its response, which is no state if that
/// response is impossible.
pub fn is_linearizable<S, T, N>(
    initial: S,
    history: &[Operation<T>],
    step: impl Fn(&S, &T) -> N,
) -> bool
where
    S: Clone + Eq + Hash,
    N: IntoIterator<Item = S>,
{
    let mut stack = vec![(initial, vec![0_u64; history.len().div_ceil(64)])];
    let mut seen = HashSet::new();
    while let Some((state, done)) = stack.pop() {
        let remaining = || {
            history
                .iter()
                .enumerate()
                .filter(|(index, _)| done[index / 64] >> (index % 64) & 1 == 0)
        };
        let required = remaining().filter(|(_, operation)| !operation.optional);
        let Some(first_end) = required.map(|(_, operation)| operation.end).min() else {
            return true;
        };
        let applied = history
            .iter()
            .enumerate()
            .filter(|(index, _)| done[index / 64] >> (index % 64) & 1 == 1);
        let last_start = applied.map(|(_, operation)| operation.start).max().unwrap_or(0);
        let mut next: Vec<_> = remaining()
            .filter(|(_, operation)| operation.start <= first_end && operation.end >= last_start)
            .collect();
        // The stack pops in reverse, so this tries the required operation that ends soonest first.
        next.sort_by_key(|(_, operation)| std::cmp::Reverse((operation.optional, operation.end)));
        for (index, operation) in next {
            for after in step(&state, &operation.call) {
                // Skipping an optional no-op reaches the same state and leaves more choices.
                if operation.optional && after == state {
                    continue;
                }
                let mut done = done.clone();
                done[index / 64] |= 1 << (index % 64);
                if seen.insert((after.clone(), done.clone())) {
                    stack.push((after, done));
                }
            }
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Clone, Copy)]
    enum Access {
        Write(u8),
        Read(u8),
    }
    use Access::{Read, Write};

    fn register_is_linearizable(history: &[(u64, u64, bool, Access)]) -> bool {
        let history: Vec<_> = history
            .iter()
            .map(|&(start, end, optional, call)| Operation { start, end, optional, call })
            .collect();
        is_linearizable(0, &history, |state, call| match *call {
            Write(value) => Some(value),
            Read(value) => (value == *state).then_some(value),
        })
    }

    #[test]
    fn linearizability_reorders_only_concurrent_operations() {
        let write = (1, 10, false, Write(1));
        assert!(register_is_linearizable(&[write, (2, 3, false, Read(0)), (4, 5, false, Read(1))]));
        assert!(!register_is_linearizable(&[
            write,
            (2, 3, false, Read(1)),
            (4, 5, false, Read(0))
        ]));
        assert!(!register_is_linearizable(&[write, (11, 12, false, Read(0))]));
    }

    #[test]
    fn linearizability_applies_unknown_write_at_most_once() {
        let (unbounded, bounded) = ((1, u64::MAX, true, Write(1)), (1, 2, true, Write(1)));
        let late = [(3, 4, false, Read(0)), (5, 6, false, Read(1))];
        assert!(
            register_is_linearizable(&[unbounded, late[0]])
                && register_is_linearizable(&[unbounded, late[0], late[1]])
        );
        assert!(
            register_is_linearizable(&[bounded, late[0]])
                && !register_is_linearizable(&[bounded, late[0], late[1]])
        );
        assert!(!register_is_linearizable(&[
            unbounded,
            late[1],
            (7, 8, false, Write(2)),
            (9, 10, false, Read(1))
        ]));
    }
}
