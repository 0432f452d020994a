//! A batch of dead records that wait to be erased. All owners of the partition have *confirmed*
//! them, that is, reported holding them durably in one *round* (scan of the partition).
//!
//! The wait lasts minutes, so a batch does not list its records. It has a [`Watermark`] for each
//! owner, and remembers only the *exemptions*: the ring hashes on which the owners differed. A new
//! cluster document, an owner's restart or a lost SSTable invalidates the batch, and the next round
//! finds its records again.

use std::collections::BTreeMap;

use super::fold::{EndedBoots, PendingFold};
use super::message::{Erasure, OwnerState, SpentRows, SweepPage, Watermark};
use super::rule::{GenerationMargins, MemberReport, WaitReason};
use crate::id::NodeId;

const EXEMPT_PER_PAGE: usize = 4_096;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum BlockReason {
    /// This node has had no heartbeat from the member since it started.
    Unheard,
    /// The member's generation is too low for its report on fallback replicas to be conclusive.
    Generation,
    /// The member stores fallback replicas that may contain the deleted values.
    FallbackReplicas,
    /// The member has a different cluster document.
    Document,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BatchReadiness {
    /// Owners may erase from this generation on, and this node has reached it.
    Now(u64),
    /// This node's own generation is still too low.
    Soon,
    /// These members block erasure.
    Blocked(Vec<(NodeId, BlockReason)>),
    /// The document has changed, so the batch must be discarded.
    Invalid,
}

#[derive(Debug, Clone)]
pub struct ReclaimBatch {
    document: u64,
    /// The highest generation among the confirmations.
    confirmed: u64,
    cutoff_ms: u64,
    owners: BTreeMap<NodeId, OwnerState>,
    /// The records up to this ring hash were compared, and all exemptions among them are known.
    last_hash: Option<u64>,
    /// Ring hashes that must not be erased, ascending.
    exempt: Vec<u64>,
    /// The exemptions have reached their limit, so the batch accepts no more pages.
    is_full: bool,
    records: u64,
    rows: Vec<SpentRows>,
    folds: Vec<PendingFold>,
}

impl ReclaimBatch {
    /// `document` is the cluster document's epoch. The slowest owner's clock sets the age cutoff.
    pub fn new(document: u64, owners: BTreeMap<NodeId, OwnerState>, min_age_ms: u64) -> Self {
        let now_ms = owners.values().map(|owner| owner.now_ms).min().unwrap_or(0);
        Self {
            document,
            confirmed: owners.values().map(|owner| owner.generation).max().unwrap_or(0),
            cutoff_ms: now_ms.saturating_sub(min_age_ms),
            owners,
            last_hash: None,
            exempt: Vec::new(),
            is_full: false,
            records: 0,
            rows: Vec::new(),
            folds: Vec::new(),
        }
    }

    pub fn document(&self) -> u64 {
        self.document
    }

    /// Returns the owners' states at the start of the round.
    pub fn owners(&self) -> &BTreeMap<NodeId, OwnerState> {
        &self.owners
    }

    /// The records of an owner that belong to the batch, unless they are exempt.
    pub fn watermark(&self, owner: NodeId) -> Watermark {
        let sequence = self.owners.get(&owner).map_or(0, |owner| owner.sequence);
        Watermark { sequence, cutoff_ms: self.cutoff_ms }
    }

    pub fn records(&self) -> u64 {
        self.records
    }

    /// Returns the obsolete rows of causal contexts that are pruned when the batch is erased.
    pub fn rows(&self) -> &[SpentRows] {
        &self.rows
    }

    pub fn folds(&self) -> &[PendingFold] {
        &self.folds
    }

    /// Adds keys that were repaired before the confirmation in [`Self::add_rows`].
    pub fn add_folds(&mut self, folds: Vec<PendingFold>) {
        self.folds.extend(folds);
    }

    pub fn ended_boots(&self) -> EndedBoots {
        let current_tags = self.owners.values().map(|owner| owner.tag).collect();
        EndedBoots { current_tags, cutoff_ms: self.cutoff_ms }
    }

    /// Whether a batch that is due may also be folded: no member has held any fallback replica
    /// since its confirmation.
    pub fn may_fold(&self, reports: &BTreeMap<NodeId, Option<MemberReport>>) -> bool {
        let held_none = |MemberReport { fallbacks, .. }| {
            !fallbacks.holds(u64::MAX) && fallbacks.last_held(u64::MAX) < self.confirmed
        };
        reports.values().all(|report| report.is_some_and(held_none))
    }

    /// Compares the next page of every owner, up to `last_hash`, which all of them have reached.
    /// Returns the ring hashes on which they differ, each with the index of a page that has it.
    pub fn compare(
        &mut self,
        pages: &[SweepPage],
        last_hash: u64,
        exempt_max: usize,
    ) -> Vec<(u64, usize)> {
        let lists =
            Vec::from_iter(pages.iter().map(|page| {
                &page.dead[..page.dead.partition_point(|(hash, _)| *hash <= last_hash)]
            }));
        let mut differing = Vec::new();
        if lists.iter().any(|list| *list != lists[0]) {
            for (index, list) in lists.iter().enumerate() {
                let is_everywhere =
                    |record| lists.iter().all(|other| other.binary_search(record).is_ok());
                let unmatched = list.iter().filter(|record| !is_everywhere(record));
                differing.extend(unmatched.map(|(hash, _)| (*hash, index)));
            }
            differing.sort_unstable();
            differing.dedup_by_key(|(hash, _)| *hash);
        }
        if !self.is_full {
            let capacity = exempt_max.saturating_sub(self.exempt.len());
            self.exempt.extend(differing.iter().take(capacity).map(|(hash, _)| *hash));
            self.is_full = differing.len() > capacity;
            let last =
                differing.get(capacity).map_or(Some(last_hash), |(hash, _)| hash.checked_sub(1));
            let is_included = |(hash, _): &&(u64, u64)| {
                Some(*hash) <= last && self.exempt.binary_search(hash).is_err()
            };
            self.records +=
                lists.first().map_or(0, |all| all.iter().filter(is_included).count()) as u64;
            self.last_hash = last;
        }
        differing
    }

    /// Adds rows that all owners have confirmed. `generation` is that of the last confirmation.
    pub fn add_rows(&mut self, rows: Vec<SpentRows>, generation: u64) {
        self.confirmed = self.confirmed.max(generation);
        self.rows.extend(rows);
    }

    /// Returns what an owner may erase in the page that starts at `from_hash`, and the ring hash at
    /// which that page must end for its exemptions to fit into a message.
    pub fn erasure(&self, owner: NodeId, from_hash: u64) -> Option<(Erasure, u64)> {
        let last_hash = self.last_hash.filter(|last| *last >= from_hash && self.records > 0)?;
        let exempt = &self.exempt[self.exempt.partition_point(|hash| *hash < from_hash)..];
        let page_end = exempt.get(EXEMPT_PER_PAGE).map_or(u64::MAX, |hash| hash - 1);
        let erasure = Erasure {
            watermark: self.watermark(owner),
            last_hash: last_hash.min(page_end),
            exempt: exempt.iter().copied().take(EXEMPT_PER_PAGE).collect(),
        };
        Some((erasure, page_end))
    }

    /// Whether the confirmations still hold, given the owner states in the `later` batch.
    pub fn is_valid_in(&self, later: &Self) -> bool {
        fn terms(batch: &ReclaimBatch) -> impl Iterator<Item = impl PartialEq> {
            batch.owners.iter().map(|(node, owner)| (*node, owner.term))
        }
        self.document == later.document && terms(self).eq(terms(later))
    }

    /// Decides whether the batch may be erased, given this node's generation and document epoch.
    pub fn readiness(
        &self,
        (own_generation, document): (u64, u64),
        current_owners: &[NodeId],
        reports: &BTreeMap<NodeId, Option<MemberReport>>,
    ) -> BatchReadiness {
        let all_confirmed = current_owners.iter().all(|owner| self.owners.contains_key(owner));
        if document != self.document || !all_confirmed || current_owners.is_empty() {
            return BatchReadiness::Invalid;
        }
        let (mut erase_from, mut blockers) = (0, Vec::new());
        for (member, report) in reports {
            let Some(report) = *report else {
                blockers.push((*member, BlockReason::Unheard));
                continue;
            };
            let single = [report].into_iter();
            match GenerationMargins::RULE.erase_generation(self.confirmed, self.document, single) {
                Ok(generation) => erase_from = erase_from.max(generation),
                Err((_, wait)) => blockers.push((*member, wait.into())),
            }
        }
        if !blockers.is_empty() {
            return BatchReadiness::Blocked(blockers);
        }
        if own_generation >= erase_from && erase_from > 0 {
            BatchReadiness::Now(erase_from)
        } else {
            BatchReadiness::Soon
        }
    }
}

impl BlockReason {
    /// Returns the stable name used in status and metrics.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Unheard => "unheard",
            Self::Generation => "generation",
            Self::FallbackReplicas => "copies",
            Self::Document => "document",
        }
    }
}

impl From<WaitReason> for BlockReason {
    fn from(wait: WaitReason) -> Self {
        match wait {
            WaitReason::MemberReport { .. } => Self::Generation,
            WaitReason::FallbackReplicas => Self::FallbackReplicas,
            WaitReason::Document => Self::Document,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::reclaim::{FallbackReport, OwnerTerm};

    fn node(number: u8) -> NodeId {
        NodeId::from_bytes([number; 16])
    }

    /// Owner n is at sequence number 100 n, and its clock is n seconds ahead.
    fn batch(generations: &[u64]) -> ReclaimBatch {
        let owner = |(number, generation): (u8, &u64)| {
            let (sequence, now_ms) = (100 * u64::from(number), 9_000 + 1_000 * u64::from(number));
            let (generation, term) = (*generation, OwnerTerm { boot: 1, lost_tables: 0 });
            let state = OwnerState { generation, term, sequence, now_ms, tag: 0, has_dead: true };
            (node(number), state)
        };
        ReclaimBatch::new(7, (1..).zip(generations).map(owner).collect(), 3_000)
    }

    fn page(dead: &[(u64, u64)]) -> SweepPage {
        SweepPage { dead: dead.to_vec(), ..SweepPage::default() }
    }

    fn reports(generations: &[Option<u64>]) -> BTreeMap<NodeId, Option<MemberReport>> {
        let report = |g: &Option<u64>| {
            g.map(|generation| MemberReport {
                generation,
                document: 7,
                fallbacks: FallbackReport::default(),
            })
        };
        (1..).map(node).zip(generations.iter().map(report)).collect()
    }

    #[test]
    fn batch_is_erased_three_generations_after_the_last_confirmation() {
        let current_owners = [node(1), node(2)];
        let all = reports(&[Some(9), Some(9), Some(9)]);
        assert_eq!(
            batch(&[4]).readiness((9, 7), &current_owners, &all),
            BatchReadiness::Invalid,
            "one owner did not confirm"
        );
        let mut batch = batch(&[4, 5]);
        assert_eq!(batch.readiness((8, 7), &current_owners, &all), BatchReadiness::Now(8));
        assert_eq!(batch.readiness((7, 7), &current_owners, &all), BatchReadiness::Soon);
        assert_eq!(
            batch.readiness((8, 8), &current_owners, &all),
            BatchReadiness::Invalid,
            "another document"
        );
        let down = reports(&[Some(8), Some(7), None]);
        let blockers = vec![(node(2), BlockReason::Generation), (node(3), BlockReason::Unheard)];
        assert_eq!(
            batch.readiness((8, 7), &current_owners, &down),
            BatchReadiness::Blocked(blockers)
        );
        assert_eq!(
            batch.readiness((8, 7), &current_owners, &BTreeMap::new()),
            BatchReadiness::Soon,
            "no members"
        );
        batch.add_rows(Vec::new(), 6);
        assert_eq!(batch.readiness((9, 7), &current_owners, &all), BatchReadiness::Now(9));
    }

    #[test]
    fn batch_is_blocked_by_current_or_recent_fallback_replicas() {
        let batch = batch(&[4]);
        let mut all = reports(&[Some(9), Some(9)]);
        let mut fallbacks = FallbackReport::default();
        fallbacks.record(9, Some(5));
        all.insert(node(2), Some(MemberReport { generation: 9, document: 7, fallbacks }));
        let blocked = BatchReadiness::Blocked(vec![(node(2), BlockReason::FallbackReplicas)]);
        assert_eq!(batch.readiness((9, 7), &[node(1)], &all), blocked);
        fallbacks.record(9, None);
        all.insert(node(2), Some(MemberReport { generation: 9, document: 7, fallbacks }));
        assert_eq!(
            batch.readiness((11, 7), &[node(1)], &all),
            BatchReadiness::Soon,
            "a delivery may be in flight until generation 12"
        );
        assert_eq!(batch.readiness((12, 7), &[node(1)], &all), BatchReadiness::Now(12));
    }

    #[test]
    fn batch_is_not_folded_after_any_fallback_replica_since_its_confirmation() {
        let mut fallbacks = FallbackReport::default();
        let may_fold = |confirmed, fallbacks| {
            let report = MemberReport { generation: 12, document: 7, fallbacks };
            batch(&[confirmed]).may_fold(&[(node(1), Some(report))].into())
        };
        assert!(may_fold(4, fallbacks));
        fallbacks.record(8, Some(8));
        assert!(!may_fold(4, fallbacks) && !may_fold(9, fallbacks));
        fallbacks.record(8, None);
        assert!(!may_fold(8, fallbacks) && may_fold(9, fallbacks));
    }

    #[test]
    fn batch_exempts_every_key_that_is_not_equal_on_all_owners() {
        let mut batch = batch(&[4, 4]);
        // Hash 2 differs, 3 and 4 are on one owner only, and the second owner has not yet read 9.
        let pages = [page(&[(1, 1), (2, 1), (3, 1), (9, 1)]), page(&[(1, 1), (2, 7), (4, 1)])];
        assert_eq!(batch.compare(&pages, 8, 100), [(2, 0), (3, 0), (4, 1)]);
        let watermark = Watermark { sequence: 200, cutoff_ms: 7_000 };
        let erasure = Erasure { watermark, last_hash: 8, exempt: vec![3, 4] };
        assert_eq!((batch.records(), batch.erasure(node(2), 3)), (1, Some((erasure, u64::MAX))));
        assert_eq!(batch.erasure(node(2), 9), None);
    }

    #[test]
    fn batch_ends_before_the_first_exception_that_it_cannot_remember() {
        let mut batch = batch(&[4, 4]);
        batch.compare(&[page(&[(1, 1), (2, 1), (5, 1), (6, 1)]), page(&[(1, 1), (6, 1)])], 10, 1);
        batch.compare(&[page(&[(11, 1)]), page(&[(11, 1)])], 20, 1);
        let (erasure, _) = batch.erasure(node(1), 0).unwrap();
        assert_eq!((batch.records(), erasure.last_hash, erasure.exempt), (1, 4, vec![2]));
    }

    #[test]
    fn batch_ends_a_page_where_its_exceptions_fill_a_message() {
        let (mut batch, many) = (batch(&[4, 4]), Vec::from_iter((0..5_000).map(|hash| (hash, 1))));
        batch.compare(&[page(&many), page(&many[..1])], 9_000, 10_000);
        let (erasure, end) = batch.erasure(node(1), 0).unwrap();
        assert_eq!((end, erasure.last_hash, erasure.exempt.last()), (4_096, 4_096, Some(&4_096)));
        assert_eq!(batch.erasure(node(1), end + 1).unwrap().0.exempt.first(), Some(&4_097));
    }

    #[test]
    fn batch_is_void_after_a_restart_of_an_owner() {
        let (earlier, mut later) = (batch(&[4, 4]), batch(&[8, 8]));
        assert!(earlier.is_valid_in(&later) && !earlier.is_valid_in(&batch(&[8])));
        later.owners.values_mut().for_each(|owner| owner.term.boot += 1);
        assert!(!earlier.is_valid_in(&later));
    }
}
