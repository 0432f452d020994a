//! The initial states: nothing written, or a key that was deleted on at least one of its owners
//! (`holders`), while each other owner has the tombstone, the old value or nothing. Starting from
//! all these combinations saves the search the steps that lead to them.

use super::rules::{Bounds, InitialState};
use super::world::{DataMessage, HOLDERS, NEWER, OTHER, Set, TOMBSTONE, VALUE, World};

const LIVE: Set = Set { context: VALUE, siblings: VALUE };
const DELETED: Set = Set { context: VALUE | TOMBSTONE, siblings: TOMBSTONE };

pub fn initial_states(bounds: &Bounds) -> Vec<World> {
    let mut blank = World::new();
    if bounds.joins {
        blank.set_generation(OTHER, 0);
    }
    if bounds.start == InitialState::Blank {
        return vec![blank];
    }
    let rewrite = if bounds.rewrite { 0 } else { NEWER };
    blank.mark_written(VALUE | TOMBSTONE | rewrite);
    let mut initial_states = Vec::new();
    let combinations = combinations(bounds.holders).into_iter();
    for sets in combinations
        .filter(|sets| !bounds.joins || sets[..bounds.holders] == [DELETED; 3][..bounds.holders])
    {
        for other_generation in if bounds.joins { 0..1 } else { 1..3_u8 } {
            let mut world = blank;
            world.set_generation(OTHER, other_generation);
            for (holder, set) in world.holders.iter_mut().zip(sets) {
                (holder.memory, holder.disk) = (set, set);
            }
            initial_states.push(world);
            for generation in (1..=other_generation).filter(|_| bounds.fallback && !bounds.joins) {
                let mut with_fallback = world;
                with_fallback.store_fallback(generation, LIVE);
                with_fallback.init_report();
                initial_states.push(with_fallback);
            }
        }
    }
    if bounds.start == InitialState::DeletedAndLate {
        let without_messages = initial_states.clone();
        for world in without_messages {
            let max_generation = if bounds.joins { 1 } else { world.generation[OTHER] };
            // If a member joins, the late message matters only when it is sent to that member.
            let holders = (0..bounds.holders).filter(|_| !bounds.joins);
            let recipients = holders.chain(bounds.fallback.then_some(OTHER));
            for (to, generation) in recipients
                .flat_map(|to| (1..=max_generation).map(move |generation| (to, generation)))
            {
                let mut with_message = world;
                let message =
                    DataMessage { to: to as u8, generation, set: LIVE, from_other: false };
                if with_message.send(message, bounds.messages) {
                    initial_states.push(with_message);
                }
            }
        }
    }
    initial_states
}

/// Returns the combinations of the owners' records in which at least one has the tombstone. Owners
/// are symmetric, so permutations are omitted.
fn combinations(holders: usize) -> Vec<[Set; HOLDERS]> {
    let kinds = [DELETED, LIVE, Set::default()];
    let mut combinations = Vec::new();
    for second in 0..3 {
        for third in second..3 {
            let third = if holders > 2 { kinds[third] } else { Set::default() };
            let sets = [DELETED, kinds[second], third];
            if !combinations.contains(&sets) {
                combinations.push(sets);
            }
        }
    }
    combinations
}
