//! Assigns increments to lanes, the independently numbered dot sequences of an actor. Each counter
//! gets its own lane, so that its dots are consecutive and can be stored as one range (a *run*).

use std::collections::BTreeMap;

use super::counter::{Counter, IncrementRun, Increments};
use super::dot::Actor;
use super::set::SiblingSet;
use super::version_vector::Context;

/// The highest count on a lane. A counter that reaches it continues on another lane.
const LANE_MAX: u64 = 1 << 63;

/// Assigns dots to the `requested` increments of each counter, on the lanes of the actor `base`.
/// `set` is the local record.
///
/// The result also repeats the actor's earlier increments of the same counter, unless the
/// command supersedes them. A replica that missed one thus gets it with the next.
pub(super) fn allocate_increments(
    set: &SiblingSet,
    base: Actor,
    covered: &Context,
    requested: &[(Counter, u64)],
) -> Increments {
    let mut allocated = Increments::new();
    if requested.is_empty() {
        return allocated;
    }
    // Find the counter of each lane. The last lane is shared by counters that find no free one.
    let is_local = |run: &IncrementRun<'_>| run.first.actor.base() == base;
    let local_runs = set.increments().runs().filter(is_local);
    let mut lanes: BTreeMap<u16, &Counter> =
        local_runs.map(|run| (run.first.actor.lane(), run.counter)).collect();
    let mut highest: BTreeMap<Actor, u64> = BTreeMap::new();
    for (counter, amount) in requested {
        let mut remaining = *amount;
        while remaining > 0 {
            let highest_count = |lane| {
                let actor = base.on_lane(lane);
                highest.get(&actor).copied().unwrap_or_else(|| set.context().highest(&actor))
            };
            let has_capacity = |lane: &u16| highest_count(*lane) < LANE_MAX;
            let existing_lane =
                lanes.iter().find(|(lane, assigned)| **assigned == counter && has_capacity(lane));
            let free =
                || (1..u16::MAX).find(|lane| !lanes.contains_key(lane) && has_capacity(lane));
            let lane = existing_lane.map(|(lane, _)| *lane).or_else(free).unwrap_or(u16::MAX);
            let (actor, before) = (base.on_lane(lane), highest_count(lane));
            let taken = remaining.min(LANE_MAX.saturating_sub(before).max(1));
            for run in set
                .increments()
                .within(actor.dot(1), before.max(1))
                .filter(|run| run.counter == counter)
            {
                for (from, last) in covered.missing(run.first, run.last) {
                    if !allocated.has_run_in(actor.dot(from), actor.dot(last)) {
                        allocated.add(IncrementRun { first: actor.dot(from), last, counter });
                    }
                }
            }
            allocated.add(IncrementRun {
                first: actor.dot(before + 1),
                last: before + taken,
                counter,
            });
            highest.insert(actor, before + taken);
            lanes.insert(lane, counter);
            remaining -= taken;
        }
    }
    allocated
}
