//! How a member obtains its first reclaim generation and advances it.
//!
//! A new member starts at the highest generation that it has seen. It first waits until its cluster
//! document, which lists it, has reached half of the members that have a generation, because no
//! majority can then advance without it. Needing more would strand a new witness when one of two
//! data centers fails. The first members of a cluster start at 1.
//!
//! All inputs are reports received since this node started. A stale report is too low, so it can
//! only delay progress.

use std::collections::BTreeMap;

use super::rule::GenerationMargins;
use crate::id::NodeId;

/// A member's most recent report.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ObservedGeneration {
    /// Its generation; 0 for none yet.
    pub generation: u64,
    /// Epoch of its document.
    pub document: u64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum GenerationAction {
    /// Wait for these members, which lag, have not reported, or have another cluster document.
    Wait(Vec<NodeId>),
    /// Persist this generation, then enter it.
    Advance(u64),
    /// Other members reached this generation without this node, because its volume was rolled back
    /// or it was not a member for a time. Its data must not be used.
    Behind(u64),
}

/// Decides the next action for a member at `own_generation` (0 for none) whose cluster document has
/// the epoch `document`. `others` has every other member's latest report, if any.
pub fn next_generation(
    own_generation: u64,
    document: u64,
    others: &BTreeMap<NodeId, Option<ObservedGeneration>>,
) -> GenerationAction {
    let rule = GenerationMargins::RULE;
    let reported = || others.iter().filter_map(|(node, observed)| Some((*node, (*observed)?)));
    let highest = reported().map(|(_, observed)| observed.generation).max().unwrap_or(0);
    if own_generation == 0 {
        // The founding members need not wait, because they all started without data.
        return match document {
            1 => GenerationAction::Advance(highest.max(1)),
            _ => initial_generation(document, others),
        };
    }
    if rule.is_behind(own_generation, highest) {
        return GenerationAction::Behind(highest);
    }
    let allows_advance = |observed: &ObservedGeneration| {
        rule.may_advance(
            own_generation,
            document,
            [(observed.generation, observed.document)].into_iter(),
        )
    };
    let lagging =
        others.iter().filter(|(_, observed)| !observed.as_ref().is_some_and(allows_advance));
    let lagging: Vec<NodeId> = lagging.map(|(node, _)| *node).collect();
    if lagging.is_empty() {
        GenerationAction::Advance(own_generation + 1)
    } else {
        GenerationAction::Wait(lagging)
    }
}

/// Decides the generation of a member that has none, because it is new or was left behind.
pub fn initial_generation(
    document: u64,
    others: &BTreeMap<NodeId, Option<ObservedGeneration>>,
) -> GenerationAction {
    let highest = others.values().flatten().map(|observed| observed.generation).max().unwrap_or(0);
    let fresh = |observed: &Option<ObservedGeneration>| {
        observed.is_some_and(|observed| observed.generation == 0)
    };
    let (fresh, established): (Vec<_>, Vec<_>) =
        others.iter().partition(|(_, observed)| fresh(observed));
    // All members have reported and none has a generation, so counting starts here.
    if fresh.len() == others.len() {
        return GenerationAction::Advance(highest.max(1));
    }
    let has_document = |observed: &&Option<ObservedGeneration>| {
        observed.is_some_and(|observed| observed.document >= document)
    };
    let informed = established.iter().filter(|(_, observed)| has_document(observed)).count();
    if informed * 2 >= established.len() {
        return GenerationAction::Advance(highest);
    }
    GenerationAction::Wait(
        established
            .iter()
            .filter(|(_, observed)| !has_document(observed))
            .map(|(node, _)| **node)
            .collect(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn node(number: u8) -> NodeId {
        NodeId::from_bytes([number; 16])
    }

    fn others(observed: &[Option<(u64, u64)>]) -> BTreeMap<NodeId, Option<ObservedGeneration>> {
        let observed = observed
            .iter()
            .map(|s| s.map(|(generation, document)| ObservedGeneration { generation, document }));
        (1..).map(node).zip(observed).collect()
    }

    #[test]
    fn generation_advances_when_all_members_have_reached_it() {
        let decide = |observed: &[_]| next_generation(5, 3, &others(observed));
        assert_eq!(decide(&[Some((5, 3)), Some((6, 2))]), GenerationAction::Advance(6));
        assert_eq!(decide(&[Some((5, 3)), Some((4, 3))]), GenerationAction::Wait(vec![node(2)]));
        assert_eq!(decide(&[None, Some((5, 3))]), GenerationAction::Wait(vec![node(1)]));
        assert_eq!(
            decide(&[Some((5, 4))]),
            GenerationAction::Wait(vec![node(1)]),
            "the other member has a newer document"
        );
        assert_eq!(decide(&[Some((7, 3)), None]), GenerationAction::Behind(7));
        assert_eq!(decide(&[]), GenerationAction::Advance(6), "alone");
    }

    #[test]
    fn generation_of_new_member_comes_from_half_of_the_others() {
        let decide = |document, observed: &[_]| next_generation(0, document, &others(observed));
        assert_eq!(decide(1, &[None, None]), GenerationAction::Advance(1), "the first document");
        let behind = initial_generation(1, &others(&[Some((8, 1)), Some((9, 1))]));
        assert_eq!(behind, GenerationAction::Advance(9), "left behind under the first document");
        let half = initial_generation(1, &others(&[Some((8, 1)), None]));
        assert_eq!(half, GenerationAction::Advance(8));
        assert_eq!(
            decide(2, &[Some((0, 2)), Some((0, 2))]),
            GenerationAction::Advance(1),
            "no member has a generation yet"
        );
        assert_eq!(decide(4, &[Some((8, 4)), Some((9, 4)), None]), GenerationAction::Advance(9));
        let early = [Some((8, 4)), Some((9, 3)), None];
        assert_eq!(decide(4, &early), GenerationAction::Wait(vec![node(2), node(3)]));
        let fresh = [Some((8, 4)), Some((9, 4)), None, Some((0, 4)), Some((0, 4)), Some((0, 4))];
        assert_eq!(
            decide(4, &fresh),
            GenerationAction::Advance(9),
            "members without a generation do not count"
        );
        assert_eq!(
            decide(4, &[Some((0, 4)), None]),
            GenerationAction::Wait(vec![node(2)]),
            "the silent member may have a much higher generation"
        );
    }

    proptest! {
        /// Members are never more than one generation apart, however stale their reports are.
        #[test]
        fn generations_stay_within_one_of_each_other(
            steps in prop::collection::vec((0_usize..4, 0_usize..4), 0..300),
        ) {
            let mut own = [1_u64; 4];
            let mut known = [[1_u64; 4]; 4];
            for (member, from) in steps {
                known[member][from] = own[from];
                let observed: Vec<_> = (0..4).filter(|o| *o != member).map(|o| Some((known[member][o], 1))).collect();
                match next_generation(own[member], 1, &others(&observed)) {
                    GenerationAction::Advance(generation) => own[member] = generation,
                    GenerationAction::Wait(_) => {}
                    GenerationAction::Behind(_) => prop_assert!(false, "{own:?}"),
                }
                prop_assert!(own.iter().max().unwrap() - own.iter().min().unwrap() <= 1);
            }
        }
    }
}
