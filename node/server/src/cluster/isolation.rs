//! Decides whether this node is *cut off*: it reaches too few members to serve any bucket, while
//! those that it has lost are enough to serve without it. It then sends its clients away.
//!
//! A last survivor must not do that, because it still serves requests at the level `one`. So a lost
//! member counts only if nothing suggests that it is dead: it was up until about the time at which
//! this node lost its quorum, has not announced a stop, and has refused no connection. A node that
//! has not had a quorum since its start knows less, and counts every member that is silent.

use std::collections::BTreeMap;

use kvasir_core::id::NodeId;
use kvasir_core::quorum::ConsistencyLevel;
use kvasir_core::ring::Document;

/// Members that are marked down within this time may have been lost to the same network failure.
const SAME_FAILURE_MS: u64 = 20_000;

#[derive(Debug, Default)]
pub struct Isolation {
    /// The members that were up shortly before this node could last serve, and when.
    last_up_ms: BTreeMap<NodeId, u64>,
    /// Whether this node has been able to serve since its start, or was told to try.
    has_served: bool,
}

impl Isolation {
    /// Returns whether this node is cut off. `up` includes it. `silent` are the members that are
    /// down without a sign of having stopped.
    pub(super) fn update(
        &mut self,
        document: &Document,
        (up, silent): (&[NodeId], impl Iterator<Item = NodeId>),
        now_ms: u64,
    ) -> bool {
        if can_serve(document, up.iter().copied()) {
            self.has_served = true;
            self.last_up_ms.extend(up.iter().map(|node| (*node, now_ms)));
            self.last_up_ms.retain(|_, up_ms| *up_ms + SAME_FAILURE_MS >= now_ms);
            return false;
        }
        can_serve(
            document,
            silent.filter(|node| !self.has_served || self.last_up_ms.contains_key(node)),
        )
    }

    /// Takes the members that are lost now for dead.
    pub(super) fn forget_lost_members(&mut self) {
        self.last_up_ms.clear();
        self.has_served = true;
    }
}

/// Whether these nodes may be enough for a read or a write at the level of some bucket, or at
/// `local_quorum`, which a data center's own clients may choose for each request.
fn can_serve(document: &Document, nodes: impl Iterator<Item = NodeId>) -> bool {
    let mut counts = BTreeMap::<&str, u32>::new();
    for member in nodes.filter_map(|node| document.members.get(&node)) {
        *counts.entry(&member.datacenter).or_default() += 1;
    }
    let datacenters = || {
        let with_replicas = document.replication.iter().filter(|(_, replicas)| **replicas > 0);
        with_replicas.map(|(name, &all)| (counts.get(&**name).map_or(0, |n| all.min(*n)), all))
    };
    let (reached, all) = datacenters().fold((0, 0), |sum, one| (sum.0 + one.0, sum.1 + one.1));
    let is_majority = |(reached, all)| reached >= ConsistencyLevel::majority(all);
    let buckets = [&document.defaults].into_iter().chain(document.buckets.values());
    let local = (document.replication.len() > 1).then_some(ConsistencyLevel::LocalQuorum);
    buckets.flat_map(|settings| [settings.r, settings.w]).chain(local).any(|level| match level {
        ConsistencyLevel::One | ConsistencyLevel::LocalOne => reached > 0,
        ConsistencyLevel::Exactly(count) => reached >= count,
        ConsistencyLevel::Quorum => is_majority((reached, all)),
        ConsistencyLevel::All => reached == all,
        ConsistencyLevel::LocalQuorum => datacenters().any(is_majority),
        ConsistencyLevel::EachQuorum => datacenters().all(is_majority),
    })
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use kvasir_core::id::ClusterId;
    use kvasir_core::ring::{
        BucketName, BucketSettings, Member, MemberState, NewCluster, TokenSecret,
    };

    use super::*;

    fn ids(numbers: Range<u8>) -> impl Iterator<Item = NodeId> {
        numbers.map(|number| NodeId::from_bytes([number; 16]))
    }

    /// Each letter of `sites` is a node in that data center, which has up to three replicas.
    fn document(sites: &str) -> Document {
        let member = |(id, site): (NodeId, char)| {
            let (machine, datacenter) = (id.to_string(), site.to_string());
            let (rack, zone, state) = (String::new(), String::new(), MemberState::Active);
            (id, Member { machine, rack, zone, datacenter, weight: 1, state })
        };
        let factor = |site: char| (site.to_string(), sites.matches(site).take(3).count() as u32);
        let new = NewCluster {
            cluster_id: ClusterId::from_bytes([1; 16]),
            cluster_name: "test".into(),
            seed: 1,
            token_secret: TokenSecret([1; 32]),
            partition_bits: 3,
            members: ids(0..99).zip(sites.chars()).map(member).collect(),
            replication: sites.chars().map(factor).collect(),
            defaults: BucketSettings::default(),
        };
        Document::first(new).expect("enough machines").0
    }

    /// Each step is a time in seconds, and how many of the first nodes are up. The rest is silent.
    fn is_cut_off(document: &Document, steps: &[(u64, u8)]) -> bool {
        let (mut isolation, all) = (Isolation::default(), document.members.len() as u8);
        steps.iter().fold(false, |_, &(second, up)| {
            isolation.update(document, (&Vec::from_iter(ids(0..up)), ids(up..all)), second * 1_000)
        })
    }

    #[test]
    fn only_a_side_that_cannot_serve_beside_one_that_can_is_cut_off() {
        for (sites, up, expected) in [
            ("aaa", 1, true),
            ("aaa", 2, false),
            ("aa", 1, false),
            ("aaaaa", 1, true),
            ("aaaaa", 2, false),
            ("aaabbb", 3, false),
            ("aaaaabbb", 5, false),
            ("aabbc", 2, false),
            ("aabbc", 1, true),
        ] {
            let steps = [(0, sites.len() as u8), (5, up), (500, up)];
            assert_eq!(is_cut_off(&document(sites), &steps), expected, "{up} of {sites}");
        }
    }

    #[test]
    fn one_bucket_with_a_weaker_level_keeps_the_node_in_service() {
        for (sites, up, r) in
            [("aaa", 1, ConsistencyLevel::One), ("aabbc", 1, ConsistencyLevel::LocalOne)]
        {
            let (mut document, name) = (document(sites), BucketName::new(&b"cache"[..]).unwrap());
            document.buckets.insert(name, BucketSettings { r, ..BucketSettings::default() });
            assert!(!is_cut_off(&document, &[(0, sites.len() as u8), (5, up)]));
        }
    }

    #[test]
    fn last_survivor_is_not_cut_off() {
        assert!(is_cut_off(&document("aaa"), &[(0, 3), (5, 2), (6, 1)]));
        assert!(!is_cut_off(&document("aaa"), &[(0, 3), (60, 2), (61, 1)]));
    }

    #[test]
    fn node_that_starts_is_cut_off_until_it_reaches_a_peer_or_knows_them_to_be_stopped() {
        let (document, me) = (document("aaa"), Vec::from_iter(ids(0..1)));
        assert!(is_cut_off(&document, &[(0, 1), (500, 1)]));
        assert!(!is_cut_off(&document, &[(0, 1), (6, 2)]));
        let mut isolation = Isolation::default();
        assert!(!isolation.update(&document, (&me, ids(1..2)), 0), "one refuses connections");
        isolation.forget_lost_members();
        assert!(!isolation.update(&document, (&me, ids(1..3)), 0));
    }
}
