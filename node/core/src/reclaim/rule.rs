//! The reclaim rule: which data is rejected as too old, when a member may begin the next
//! generation, and from which generation a dead record may be erased. Erasure is counted from the
//! *confirmation*, in which all owners reported holding that record durably.
//!
//! The margins are tight. Given that data more than one generation old is rejected, erasing two
//! generations after the confirmation has a counterexample, and three is safe. The `model_reclaim`
//! tests check both.

use super::fallback_report::FallbackReport;

/// The rule's distances in generations. Only the model checker uses others than [`Self::RULE`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct GenerationMargins {
    /// A message with replica data is accepted up to this many generations below the receiver's.
    pub late: u64,
    /// Fallback replicas with data from up to this many generations after the confirmation may
    /// still contain the deleted value.
    pub fallbacks: u64,
    /// A report on fallback replicas counts from this many generations after the confirmation.
    pub report: u64,
    /// Erasure begins this many generations after both the confirmation and the last generation in
    /// which a member held a fallback replica that may contain the value.
    pub erase: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MemberReport {
    /// The generation that the member has persisted.
    pub generation: u64,
    /// The epoch of its newest cluster document at that time.
    pub document: u64,
    /// Its current and past fallback replicas.
    pub fallbacks: FallbackReport,
}

/// Why a record may not be erased yet. It clears in time, unless the member never returns.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WaitReason {
    /// The member must reach generation `from` before its report counts.
    MemberReport { from: u64 },
    /// The member still holds a fallback replica that may contain the value.
    FallbackReplicas,
    /// The member has a different cluster document, so the list of members is uncertain.
    Document,
}

impl GenerationMargins {
    pub const RULE: Self = Self { late: 1, fallbacks: 1, report: 3, erase: 3 };

    /// Whether data is recent enough to store or repair from. Older data could revive an erased
    /// key.
    pub const fn accepts(self, own_generation: u64, data_generation: u64) -> bool {
        data_generation.saturating_add(self.late) >= own_generation
    }

    /// Whether a member can be sure that no record was erased that was written after some member was
    /// at `earlier`. All were then at most one below that, and so is the lowest confirmation. Erasure
    /// waits for every member's report.
    pub const fn keeps_writes_since(self, earlier: u64, own_generation: u64) -> bool {
        own_generation.saturating_add(1) < earlier.saturating_add(self.report)
    }

    /// Whether a peer shows that the cluster advanced without this member, as after a rollback.
    pub const fn is_behind(self, own_generation: u64, peer_generation: u64) -> bool {
        peer_generation >= own_generation.saturating_add(2)
    }

    /// Returns whether a member may begin the next generation. `observed` has the generation and
    /// document epoch of every member, including this one. A newer document blocks the advance,
    /// because it may list another member to wait for.
    pub fn may_advance(
        self,
        own_generation: u64,
        document: u64,
        mut observed: impl Iterator<Item = (u64, u64)>,
    ) -> bool {
        observed.all(|(reached, theirs)| reached >= own_generation && theirs <= document)
    }

    /// Returns whether a member may confirm records. `started_at` is its generation at startup, and
    /// `highest` the highest that it has seen. It must have advanced since startup, because data
    /// from before the restart may still be in flight to it.
    pub const fn may_confirm(self, own_generation: u64, started_at: u64, highest: u64) -> bool {
        own_generation > started_at && !self.is_behind(own_generation, highest)
    }

    /// Returns the generation from which the owners may erase a record, or else the index of the
    /// first member to wait for. `confirmed` is the highest generation among the confirmations, all
    /// made under the cluster document with epoch `document`. `reports` must cover all its members.
    pub fn erase_generation(
        self,
        confirmed: u64,
        document: u64,
        reports: impl Iterator<Item = MemberReport>,
    ) -> Result<u64, (usize, WaitReason)> {
        let data_generation = confirmed.saturating_add(self.fallbacks);
        let mut last_held = confirmed;
        for (index, report) in reports.enumerate() {
            if report.document != document {
                return Err((index, WaitReason::Document));
            }
            let from = confirmed.saturating_add(self.report);
            if report.generation < from {
                return Err((index, WaitReason::MemberReport { from }));
            }
            if report.fallbacks.holds(data_generation) {
                return Err((index, WaitReason::FallbackReplicas));
            }
            last_held = last_held.max(report.fallbacks.last_held(data_generation));
        }
        Ok(last_held.saturating_add(self.erase))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RULE: GenerationMargins = GenerationMargins::RULE;

    #[test]
    fn margins_match_the_design() {
        assert!(RULE.accepts(5, 4) && RULE.accepts(5, 9) && !RULE.accepts(5, 3));
        assert!(!RULE.is_behind(5, 6) && RULE.is_behind(5, 7));
        let advances = |observed: [(u64, u64); 2]| RULE.may_advance(5, 2, observed.into_iter());
        assert!(
            advances([(5, 2), (6, 1)])
                && !advances([(5, 2), (4, 2)])
                && !advances([(5, 2), (5, 3)])
        );
        assert!(
            !RULE.may_confirm(5, 5, 5) && RULE.may_confirm(6, 5, 7) && !RULE.may_confirm(6, 5, 8)
        );
    }

    #[test]
    fn erasure_waits_for_reports_and_fallback_replicas() {
        let at = |generation, fallbacks| MemberReport { generation, document: 2, fallbacks };
        let clear = FallbackReport::default();
        assert_eq!(RULE.erase_generation(4, 2, [at(7, clear), at(8, clear)].into_iter()), Ok(7));
        let late = [at(7, clear), at(6, clear)].into_iter();
        assert_eq!(
            RULE.erase_generation(4, 2, late),
            Err((1, WaitReason::MemberReport { from: 7 }))
        );
        let other = [at(7, clear)].into_iter();
        assert_eq!(RULE.erase_generation(4, 3, other), Err((0, WaitReason::Document)));
        let mut fallbacks = clear;
        fallbacks.record(7, Some(5));
        assert_eq!(
            RULE.erase_generation(4, 2, [at(7, fallbacks)].into_iter()),
            Err((0, WaitReason::FallbackReplicas))
        );
        fallbacks.record(9, None);
        assert_eq!(
            RULE.erase_generation(4, 2, [at(9, fallbacks)].into_iter()),
            Ok(10),
            "held until 7"
        );
        fallbacks.record(9, Some(6));
        assert_eq!(
            RULE.erase_generation(4, 2, [at(9, fallbacks)].into_iter()),
            Ok(10),
            "a newer fallback replica"
        );
    }
}
