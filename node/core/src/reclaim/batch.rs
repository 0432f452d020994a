//! What all owners of a partition have confirmed in one round, while it waits to be erased.
//!
//! The wait lasts minutes, so a batch does not name its records. It has a [`Watermark`] for each
//! owner, and remembers only the exceptions: the keys on which the owners differed. A new document, a
//! restart of an owner or a lost SSTable ends the batch, and the next round finds its records again.

use std::collections::BTreeMap;

use super::message::{Erasure, OwnerState, Page, SpentRows, Watermark};
use super::rule::{Margins, Report, Wait};
use crate::id::NodeId;

/// Exceptions in one message.
const EXEMPT_PER_PAGE: usize = 4_096;

/// Why a member holds up what could be erased.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Hold {
    /// It was not heard in this start of the node that asks.
    Unheard,
    /// It has not reached the generation from which its word counts.
    Generation,
    /// It keeps fallback replicas that may be of the deleted values.
    Copies,
    /// It knows another document.
    Document,
}

/// Whether a batch may be erased.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Due {
    /// Yes: holders may erase from this generation on, which this node has reached.
    Now(u64),
    /// Not yet: it is a matter of this node's own generation.
    Soon,
    /// Not yet: these members hold it up.
    Held(Vec<(NodeId, Hold)>),
    /// It never may: the document changed since. Begin anew.
    Void,
}

/// See the module.
#[derive(Debug, Clone)]
pub struct Batch {
    document: u64,
    /// The highest generation among the confirmations.
    confirmed: u64,
    cutoff_ms: u64,
    owners: BTreeMap<NodeId, OwnerState>,
    /// The records up to this ring hash were compared, and all exceptions among them are known.
    last_hash: Option<u64>,
    /// Ascending.
    exempt: Vec<u64>,
    /// Whether the exceptions have outgrown their memory, so that the batch takes no more pages.
    is_full: bool,
    records: u64,
    rows: Vec<SpentRows>,
}

impl Batch {
    /// An empty batch under the document of this epoch. The slowest clock sets the cutoff.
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
        }
    }

    /// Epoch of the document.
    pub fn document(&self) -> u64 {
        self.document
    }

    /// As they were when the round began.
    pub fn owners(&self) -> &BTreeMap<NodeId, OwnerState> {
        &self.owners
    }

    /// The records of an owner that belong to the batch, unless they are exempt.
    pub fn watermark(&self, owner: NodeId) -> Watermark {
        let sequence = self.owners.get(&owner).map_or(0, |owner| owner.sequence);
        Watermark { sequence, cutoff_ms: self.cutoff_ms }
    }

    /// How many dead records wait.
    pub fn records(&self) -> u64 {
        self.records
    }

    /// The rows that wait.
    pub fn rows(&self) -> &[SpentRows] {
        &self.rows
    }

    /// Compares the next page of every owner, up to `last_hash`, which all of them have reached.
    /// Returns the ring hashes on which they differ, each with the index of a page that has it.
    pub fn compare(
        &mut self,
        pages: &[Page],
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
                let own = list.iter().filter(|record| !is_everywhere(record));
                differing.extend(own.map(|(hash, _)| (*hash, index)));
            }
            differing.sort_unstable();
            differing.dedup_by_key(|(hash, _)| *hash);
        }
        if !self.is_full {
            let room = exempt_max.saturating_sub(self.exempt.len());
            self.exempt.extend(differing.iter().take(room).map(|(hash, _)| *hash));
            self.is_full = differing.len() > room;
            let last = differing.get(room).map_or(Some(last_hash), |(hash, _)| hash.checked_sub(1));
            let is_taken = |(hash, _): &&(u64, u64)| {
                Some(*hash) <= last && self.exempt.binary_search(hash).is_err()
            };
            self.records +=
                lists.first().map_or(0, |all| all.iter().filter(is_taken).count()) as u64;
            self.last_hash = last;
        }
        differing
    }

    /// Adds rows that all owners have confirmed, the last of them at this generation.
    pub fn add_rows(&mut self, rows: Vec<SpentRows>, generation: u64) {
        self.confirmed = self.confirmed.max(generation);
        self.rows.extend(rows);
    }

    /// What an owner is to erase in a page that begins at `from_hash`, and the ring hash at which
    /// that page must end so that its exceptions fit into a message.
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

    /// Whether the confirmations still hold, given the owners as a later round has found them.
    pub fn is_valid_in(&self, later: &Self) -> bool {
        fn terms(batch: &Batch) -> impl Iterator<Item = impl PartialEq> {
            batch.owners.iter().map(|(node, owner)| (*node, owner.term))
        }
        self.document == later.document && terms(self).eq(terms(later))
    }

    /// Whether the batch may be erased, given this node's generation and document, the holders of the
    /// partition, and what every member of the document told of itself.
    pub fn due(
        &self,
        (own, document): (u64, u64),
        holders: &[NodeId],
        reports: &BTreeMap<NodeId, Option<Report>>,
    ) -> Due {
        let confirmed = holders.iter().all(|holder| self.owners.contains_key(holder));
        if document != self.document || !confirmed || holders.is_empty() {
            return Due::Void;
        }
        let (mut from, mut held) = (0, Vec::new());
        for (member, report) in reports {
            let Some(report) = *report else {
                held.push((*member, Hold::Unheard));
                continue;
            };
            let one = [report].into_iter();
            match Margins::RULE.erases_from(self.confirmed, self.document, one) {
                Ok(generation) => from = from.max(generation),
                Err((_, wait)) => held.push((*member, wait.into())),
            }
        }
        if !held.is_empty() {
            return Due::Held(held);
        }
        if own >= from && from > 0 { Due::Now(from) } else { Due::Soon }
    }
}

impl Hold {
    /// A stable word for status and metrics.
    pub const fn word(self) -> &'static str {
        match self {
            Self::Unheard => "unheard",
            Self::Generation => "generation",
            Self::Copies => "copies",
            Self::Document => "document",
        }
    }
}

impl From<Wait> for Hold {
    fn from(wait: Wait) -> Self {
        match wait {
            Wait::Report { .. } => Self::Generation,
            Wait::Copies => Self::Copies,
            Wait::Document => Self::Document,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::reclaim::{Held, Term};

    fn node(number: u8) -> NodeId {
        NodeId::from_bytes([number; 16])
    }

    /// Owner n is at sequence number 100 n, and its clock is n seconds ahead.
    fn batch(generations: &[u64]) -> Batch {
        let owner = |(number, generation): (u8, &u64)| {
            let (sequence, now_ms) = (100 * u64::from(number), 9_000 + 1_000 * u64::from(number));
            let (generation, term) = (*generation, Term { boot: 1, lost: 0 });
            let state = OwnerState { generation, term, sequence, now_ms, tag: 0, has_dead: true };
            (node(number), state)
        };
        Batch::new(7, (1..).zip(generations).map(owner).collect(), 3_000)
    }

    fn page(dead: &[(u64, u64)]) -> Page {
        Page { dead: dead.to_vec(), ..Page::default() }
    }

    fn reports(generations: &[Option<u64>]) -> BTreeMap<NodeId, Option<Report>> {
        let report = |g: &Option<u64>| {
            g.map(|generation| Report { generation, document: 7, held: Held::default() })
        };
        (1..).map(node).zip(generations.iter().map(report)).collect()
    }

    #[test]
    fn batch_is_erased_three_generations_after_the_last_confirmation() {
        let holders = [node(1), node(2)];
        let all = reports(&[Some(9), Some(9), Some(9)]);
        assert_eq!(batch(&[4]).due((9, 7), &holders, &all), Due::Void, "one did not confirm");
        let mut batch = batch(&[4, 5]);
        assert_eq!(batch.due((8, 7), &holders, &all), Due::Now(8));
        assert_eq!(batch.due((7, 7), &holders, &all), Due::Soon);
        assert_eq!(batch.due((8, 8), &holders, &all), Due::Void, "another document");
        let down = reports(&[Some(8), Some(7), None]);
        let held = vec![(node(2), Hold::Generation), (node(3), Hold::Unheard)];
        assert_eq!(batch.due((8, 7), &holders, &down), Due::Held(held));
        assert_eq!(batch.due((8, 7), &holders, &BTreeMap::new()), Due::Soon, "no members");
        batch.add_rows(Vec::new(), 6);
        assert_eq!(batch.due((9, 7), &holders, &all), Due::Now(9));
    }

    #[test]
    fn a_member_that_keeps_or_kept_copies_holds_up() {
        let batch = batch(&[4]);
        let mut all = reports(&[Some(9), Some(9)]);
        let mut held = Held::default();
        held.note(9, Some(5));
        all.insert(node(2), Some(Report { generation: 9, document: 7, held }));
        let waits = Due::Held(vec![(node(2), Hold::Copies)]);
        assert_eq!(batch.due((9, 7), &[node(1)], &all), waits);
        held.note(9, None);
        all.insert(node(2), Some(Report { generation: 9, document: 7, held }));
        assert_eq!(batch.due((11, 7), &[node(1)], &all), Due::Soon, "it is on its way until 12");
        assert_eq!(batch.due((12, 7), &[node(1)], &all), Due::Now(12));
    }

    #[test]
    fn batch_exempts_every_key_that_is_not_equal_on_all_owners() {
        let mut batch = batch(&[4, 4]);
        // 2 differs, 3 and 4 are on one owner only, and the second owner has not read as far as 9.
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
