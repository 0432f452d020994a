//! Decides which old owner each new owner of a partition replaces, that is, whose *slot* (position
//! in the owner list) it takes.
//!
//! Remaining owners keep their slots. A new owner prefers a slot on its own machine, then in its
//! rack, then in its zone. As a result, replicas either only enter or only leave any one failure
//! domain, so its replica count changes monotonically in whichever order the moves run. If the
//! tables before and after meet the placement rules, so does every table in between.

use super::failure_domains::{FailureDomains, NodeLocation};
use super::flow::Row;

/// The failure domains in which a new owner looks for a slot, nearest first.
const PROXIMITY_LEVELS: [fn(&NodeLocation, &NodeLocation) -> bool; 4] =
    [|a, b| a.machine == b.machine, |a, b| a.rack == b.rack, |a, b| a.zone == b.zone, |_, _| true];

/// Orders the owners in `after` by the slots of `before` that they take, and appends those that
/// need a new slot. A slot that nobody takes keeps its old owner.
pub(super) fn assign_slots(domains: &FailureDomains, before: &[usize], after: &[usize]) -> Row {
    let mut ordered = before.to_vec();
    let mut vacant: Vec<usize> =
        (0..before.len()).filter(|&slot| !after.contains(&before[slot])).collect();
    let mut new_owners: Vec<usize> =
        after.iter().copied().filter(|node| !before.contains(node)).collect();
    new_owners.sort_unstable();
    for near in PROXIMITY_LEVELS {
        new_owners.retain(|&node| {
            let is_near = |&slot: &usize| near(&domains.nodes[before[slot]], &domains.nodes[node]);
            let Some(at) = vacant.iter().position(is_near) else { return true };
            ordered[vacant.remove(at)] = node;
            false
        });
    }
    ordered.extend(new_owners);
    ordered
}
