//! Tracks the handoff of one fallback replica, to decide when it may be deleted.
//!
//! It may be deleted once every owner has stored exactly its contents, all under one version of the
//! partition's *entry* (its owner list in the cluster document). A newer version or a new write
//! restarts delivery. Acknowledgements under two versions never add up, because a node may have
//! lost its volume and regained the partition in between. The model checker finds a counterexample
//! otherwise.

use std::collections::BTreeSet;

use crate::id::NodeId;

/// The owners that have acknowledged one fallback replica.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HandoffProgress {
    /// The entry's version and hash, and the replica's fingerprint, for which `acked` is valid.
    target: Option<((u64, u64), u128)>,
    acked: BTreeSet<NodeId>,
}

impl HandoffProgress {
    /// Returns the owners that have yet to store the replica. Discards all acknowledgements if
    /// `entry` (version and hash) or `fingerprint` has changed.
    pub fn missing(
        &mut self,
        entry: (u64, u64),
        fingerprint: u128,
        owners: &[NodeId],
    ) -> Vec<NodeId> {
        if self.target != Some((entry, fingerprint)) {
            self.target = Some((entry, fingerprint));
            self.acked.clear();
        }
        owners.iter().copied().filter(|owner| !self.acked.contains(owner)).collect()
    }

    pub fn is_tracking(&self, entry: (u64, u64), fingerprint: u128) -> bool {
        self.target == Some((entry, fingerprint))
    }

    /// Records that `owner` durably stored the replica last passed to [`Self::missing`].
    pub fn acked(&mut self, owner: NodeId) {
        self.acked.insert(owner);
    }

    /// Whether the replica may be deleted, because all owners have stored it under this entry.
    pub fn is_complete(&self, entry: (u64, u64), fingerprint: u128, owners: &[NodeId]) -> bool {
        self.is_tracking(entry, fingerprint)
            && !owners.is_empty()
            && owners.iter().all(|owner| self.acked.contains(owner))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ring::fixtures::node;
    use proptest::prelude::*;

    #[test]
    fn handoff_does_not_combine_acks_across_entry_versions() {
        let owners = [node(0), node(1)];
        let mut progress = HandoffProgress::default();
        assert_eq!(progress.missing((1, 7), 9, &owners), owners);
        progress.acked(node(0));
        assert_eq!(progress.missing((1, 7), 9, &owners), [node(1)]);
        assert_eq!(progress.missing((2, 8), 9, &owners), owners, "a new version restarts delivery");
        progress.acked(node(1));
        assert!(!progress.is_complete((2, 8), 9, &owners));
        progress.acked(node(0));
        assert!(progress.is_complete((2, 8), 9, &owners));
        assert!(!progress.is_complete((2, 8), 10, &owners), "the replica changed in the meantime");
        assert!(!progress.is_complete((1, 7), 9, &owners));
        assert!(!progress.is_complete((2, 8), 9, &[]), "at least one owner is required");
    }

    #[derive(Debug, Clone)]
    enum Step {
        Entry(u64),
        Grow,
        Send(u8),
    }

    proptest! {
        /// Checks against a model that records each (version, fingerprint, owner) stored.
        #[test]
        fn handoff_completes_only_when_all_owners_acknowledge(
            steps in prop::collection::vec(
                prop_oneof![
                    (0_u64..3).prop_map(Step::Entry),
                    Just(Step::Grow),
                    (0_u8..4).prop_map(Step::Send),
                ],
                0..40,
            ),
        ) {
            let owners = |version: u64| match version {
                0 => vec![node(0), node(1)],
                1 => vec![node(1), node(2)],
                _ => vec![node(0), node(1), node(2)],
            };
            let (mut version, mut fingerprint) = (0, 0);
            let mut progress = HandoffProgress::default();
            let mut model: BTreeSet<(u64, u128, NodeId)> = BTreeSet::new();
            for step in steps {
                match step {
                    Step::Entry(to) => version = to,
                    Step::Grow => fingerprint += 1,
                    Step::Send(to) => {
                        if progress.missing((version, 0), fingerprint, &owners(version)).contains(&node(to)) {
                            progress.acked(node(to));
                            model.insert((version, fingerprint, node(to)));
                        }
                    }
                }
                if progress.is_complete((version, 0), fingerprint, &owners(version)) {
                    let has_stored = |owner: &NodeId| model.contains(&(version, fingerprint, *owner));
                    prop_assert!(owners(version).iter().all(has_stored));
                }
            }
        }
    }
}
