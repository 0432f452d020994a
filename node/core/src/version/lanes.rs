//! Assigns increments to lanes, the independently numbered dot sequences of an actor. Each counter
//! gets its own lane, so that its dots are consecutive and can be stored as one range (a *run*).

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
    let (mut allocated, stored) = (Increments::new(), set.increments());
    let mut unused = (0..=u8::MAX).map(|bank| base.in_bank(bank)).flat_map(|actor| {
        let mut previous = 0_u16;
        std::iter::from_fn(move || {
            previous = stored.unused_lane(actor.on_lane(previous.checked_add(1)?))?;
            Some(actor.on_lane(previous))
        })
    });
    let is_own = |lane: &Actor| lane.is_of_boot(base.tag) && lane.base().serial == base.serial;
    for (counter, amount) in requested {
        let (earlier, mut remaining) = (stored.runs_of(counter), *amount);
        while remaining > 0 {
            let highest = |lane: Actor| {
                let new = allocated.runs_on(lane).next_back().map_or(0, |run| run.last);
                new.max(set.context().highest(&lane))
            };
            let own = earlier.iter().map(|run| run.first.actor).filter(is_own);
            let lane = own.chain(&mut unused).find(|lane| highest(*lane) < LANE_MAX);
            let lane = lane.expect("16 million lanes do not fit into a record");
            let before = highest(lane);
            let repeated = earlier.iter().filter(|run| run.first.actor == lane);
            for run in repeated.flat_map(|run| run.outside(covered)) {
                if !allocated.has_run_in(run.first, lane.dot(run.last)) {
                    allocated.add(run);
                }
            }
            let taken = remaining.min(LANE_MAX.saturating_sub(before).max(1));
            allocated.add(IncrementRun {
                first: lane.dot(before + 1),
                last: before + taken,
                counter,
            });
            remaining -= taken;
        }
    }
    allocated
}
