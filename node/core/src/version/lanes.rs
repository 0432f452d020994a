//! On which lanes a node counts: each counter has one of its own, so that its increments stay one run.

use std::collections::BTreeMap;

use super::counter::{Counter, Counts, Run};
use super::dot::Actor;
use super::set::SiblingSet;
use super::version_vector::Context;

/// A lane ends here; its counter goes on on another.
const LANE_MAX: u64 = 1 << 63;

/// The increments of a write: so many of each counter, on lanes of this actor, which `set` is the own record of.
///
/// Those that the actor holds of the same counter come along, unless the write covers them: so the next increment makes good
/// a lost one, and a context hardly ever has holes.
pub(super) fn increments(
    set: &SiblingSet,
    own: Actor,
    covered: &Context,
    wanted: &[(Counter, u64)],
) -> Counts {
    let mut given = Counts::new();
    if wanted.is_empty() {
        return given;
    }
    // What lies on each lane; the last one takes all that have found none.
    let of_own = |run: &Run<'_>| run.first.actor.base() == own;
    let held = set.counts().runs().filter(of_own);
    let mut lanes: BTreeMap<u16, &Counter> =
        held.map(|run| (run.first.actor.lane(), run.of)).collect();
    let mut highest: BTreeMap<Actor, u64> = BTreeMap::new();
    for (of, amount) in wanted {
        let mut left = *amount;
        while left > 0 {
            let top = |lane| {
                let actor = own.on_lane(lane);
                highest.get(&actor).copied().unwrap_or_else(|| set.context().highest(&actor))
            };
            let has_room = |lane: &u16| top(*lane) < LANE_MAX;
            let same = lanes.iter().find(|(lane, one)| **one == of && has_room(lane));
            let free = || (1..u16::MAX).find(|lane| !lanes.contains_key(lane) && has_room(lane));
            let lane = same.map(|(lane, _)| *lane).or_else(free).unwrap_or(u16::MAX);
            let (actor, before) = (own.on_lane(lane), top(lane));
            let taken = left.min(LANE_MAX.saturating_sub(before).max(1));
            for run in set.counts().within(actor.dot(1), before.max(1)).filter(|run| run.of == of) {
                for (from, last) in covered.missing(run.first, run.last) {
                    if !given.has(actor.dot(from), actor.dot(last)) {
                        given.add(Run { first: actor.dot(from), last, of });
                    }
                }
            }
            given.add(Run { first: actor.dot(before + 1), last: before + taken, of });
            highest.insert(actor, before + taken);
            lanes.insert(lane, of);
            left -= taken;
        }
    }
    given
}
