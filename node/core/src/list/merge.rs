//! Merges the pages of several replicas into one.
//!
//! Each replica scans as far as its own limits allow. The range that all of them covered is merged
//! key by key. Rows beyond it are dropped and requested again. A key that is missing from a
//! replica's page is merged as an empty sibling set, so it does not affect the other replicas'
//! versions.

use std::collections::BTreeMap;

use super::position::ListPosition;
use super::row::ListRow;
use crate::version::Shape;

/// One replica's keys from a position on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListingPage {
    /// All of the replica's keys before `next`, in ascending order.
    pub rows: Vec<ListRow>,
    /// Where the scan stopped, or `None` at the end of the requested range.
    pub next: Option<ListPosition>,
}

/// The reason why a page is invalid. The replica that sent it is not counted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum InvalidPage {
    #[error("its keys are out of order or out of range")]
    OutOfOrder,
    /// The page ends at its start or before its last key, so the listing would loop or miss keys.
    #[error("its end position is before its last key or does not advance")]
    NoProgress,
}

impl ListingPage {
    /// Checks that the page is a valid response for the range `from..end`.
    pub fn check(
        &self,
        from: &ListPosition,
        end: Option<&ListPosition>,
    ) -> Result<(), InvalidPage> {
        let before_end = |position: &ListPosition| end.is_none_or(|end| position < end);
        let inside = self.rows.iter().all(|row| row.position >= *from && before_end(&row.position));
        if !inside || !self.rows.is_sorted_by(|a, b| a.position < b.position) {
            return Err(InvalidPage::OutOfOrder);
        }
        let Some(next) = &self.next else { return Ok(()) };
        let last = self.rows.last().map(|row| &row.position);
        match next > from && last.is_none_or(|last| last < next) {
            true => Ok(()),
            false => Err(InvalidPage::NoProgress),
        }
    }
}

/// A key, merged over the queried replicas.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MergedKey {
    pub position: ListPosition,
    pub shape: Shape,
    /// The number of replicas that hold exactly the merged shape.
    pub agreeing_replicas: u32,
    /// Whether the replicas differ, and one has sent an outline. `shape` is then only that outline,
    /// and the key must be read.
    pub needs_read: bool,
}

/// Merges the pages up to the position that all of them reached. Returns the keys and that
/// position, which is `None` if all pages reached the end or there are no pages.
pub fn merge(pages: Vec<ListingPage>) -> (Vec<MergedKey>, Option<ListPosition>) {
    let next = pages.iter().filter_map(|page| page.next.clone()).min();
    let mut keys: BTreeMap<ListPosition, Vec<_>> = BTreeMap::new();
    for row in pages.into_iter().flat_map(|page| page.rows) {
        if next.as_ref().is_none_or(|next| row.position < *next) {
            keys.entry(row.position).or_default().push((row.outline_of, row.shape));
        }
    }
    let merged = keys.into_iter().map(|(position, rows)| {
        let outlined = rows.iter().find(|(outline_of, _)| outline_of.is_some());
        let merged = outlined.cloned().unwrap_or_else(|| {
            let mut shape = Shape::default();
            rows.iter().for_each(|(_, other)| shape.merge_in(other));
            (None, shape)
        });
        let agreeing = rows.iter().filter(|row| **row == merged).count();
        let needs_read = outlined.is_some() && agreeing < rows.len();
        MergedKey { position, shape: merged.1, agreeing_replicas: agreeing as u32, needs_read }
    });
    (merged.collect(), next)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::version::{Actor, Context, Sibling, SiblingSet, Timestamp};
    use proptest::prelude::*;

    type Replica = BTreeMap<ListPosition, SiblingSet>;

    /// Returns a replica's write number `count`.
    fn write(replica: u64, count: u64) -> SiblingSet {
        let dot = Actor { tag: replica, serial: 0 }.dot(count);
        SiblingSet::delta(Context::new(), dot, Sibling::value(Timestamp::from_millis(count), "v"))
    }

    fn page(replica: &Replica, from: &ListPosition, limit: usize) -> ListingPage {
        let mut found = replica.range(from.clone()..);
        let rows = found.by_ref().take(limit);
        let rows = rows
            .map(|(at, set)| ListRow { position: at.clone(), shape: set.shape(), outline_of: None })
            .collect();
        ListingPage { rows, next: found.next().map(|(at, _)| at.clone()) }
    }

    fn any_position() -> impl Strategy<Value = ListPosition> {
        // Few hashes, so that several keys share one.
        (0u64..6, "[ab]{1,3}").prop_map(|(hash, key)| ListPosition::new(hash, key.as_bytes()))
    }

    proptest! {
        /// Each request queries two of three replicas, with pages of any length, while keys are
        /// written and erased. A key that two replicas hold throughout appears exactly once, and a
        /// key that was never stored does not appear. Keys ascend, and the listing terminates.
        #[test]
        fn listing_returns_each_stable_key_exactly_once(
            stable in prop::collection::btree_map(any_position(), 0usize..3, 0..20),
            changes in prop::collection::vec((any_position(), 0usize..3, any::<bool>()), 0..60),
            requests in prop::collection::vec((0usize..3, 1usize..5, 1usize..5), 120),
        ) {
            let mut replicas = vec![Replica::new(); 3];
            for (at, missing_on) in &stable {
                for (number, replica) in replicas.iter_mut().enumerate().filter(|(n, _)| n != missing_on) {
                    replica.insert(at.clone(), write(number as u64, 1));
                }
            }
            let (mut seen, mut ever_stored) = (Vec::new(), stable.keys().cloned().collect::<Vec<_>>());
            let (mut from, mut changes) = (Some(ListPosition::START), changes.into_iter());
            for (left_out, first, second) in requests {
                let Some(at) = from.clone() else { break };
                let lengths = [first, second];
                let chosen = replicas.iter().enumerate().filter(|(n, _)| *n != left_out);
                let pages: Vec<ListingPage> = chosen.zip(lengths).map(|((_, r), l)| page(r, &at, l)).collect();
                for page in &pages {
                    prop_assert_eq!(page.check(&at, None), Ok(()));
                }
                let (keys, next) = merge(pages);
                prop_assert!(next.as_ref().is_none_or(|next| *next > at), "the listing makes progress");
                seen.extend(keys.into_iter().map(|key| key.position));
                from = next;
                // Other clients write and erase between pages.
                if let Some((position, replica, put)) = changes.next() {
                    if put {
                        ever_stored.push(position.clone());
                        replicas[replica].insert(position, write(replica as u64, 9));
                    } else if !stable.contains_key(&position) {
                        replicas[replica].remove(&position);
                    }
                }
            }
            prop_assert_eq!(from, None, "the listing terminates");
            prop_assert!(seen.is_sorted_by(|a, b| a < b), "each once, in order: {:?}", seen);
            for key in stable.keys() {
                prop_assert!(seen.contains(key), "{:?} was missed", key);
            }
            for key in &seen {
                prop_assert!(ever_stored.contains(key), "{:?} was never there", key);
            }
        }

        /// Any page boundaries yield the same keys as unlimited pages, and each key is the merge of
        /// its replicas.
        #[test]
        fn listing_is_independent_of_page_boundaries(
            keys in prop::collection::vec((any_position(), 0u64..3, 1u64..4), 0..30),
            lengths in prop::collection::vec(1usize..6, 90),
        ) {
            let mut replicas = vec![Replica::new(); 3];
            for (at, replica, count) in keys {
                let set = replicas[replica as usize].entry(at).or_default();
                set.merge_in(&write(replica, count));
            }
            let unpaged = merge(replicas.iter().map(|r| page(r, &ListPosition::START, usize::MAX)).collect());
            prop_assert_eq!(&unpaged.1, &None);
            for listed in &unpaged.0 {
                let sets = replicas.iter().filter_map(|replica| replica.get(&listed.position));
                let all = sets.clone().fold(SiblingSet::new(), |all, set| all.merge(set));
                prop_assert_eq!(&listed.shape, &all.shape());
                prop_assert_eq!(listed.agreeing_replicas, sets.filter(|set| **set == all).count() as u32);
            }
            let (mut from, mut paged, mut lengths) = (Some(ListPosition::START), Vec::new(), lengths.into_iter());
            while let Some(at) = from {
                let pages = replicas.iter().map(|r| page(r, &at, lengths.next().unwrap_or(9)));
                let (keys, next) = merge(pages.collect());
                paged.extend(keys);
                from = next;
            }
            prop_assert_eq!(paged, unpaged.0);
        }
    }

    #[test]
    fn page_check_rejects_disorder_and_lack_of_progress() {
        let row = |hash| ListRow {
            position: ListPosition::new(hash, b"k"),
            shape: Shape::default(),
            outline_of: None,
        };
        let (from, end) = (ListPosition::at_hash(5), ListPosition::at_hash(9));
        let check = |hashes: &[u64], next: Option<u64>| {
            let page = ListingPage {
                rows: hashes.iter().map(|hash| row(*hash)).collect(),
                next: next.map(ListPosition::at_hash),
            };
            page.check(&from, Some(&end))
        };
        assert_eq!(check(&[5, 6, 8], None), Ok(()));
        assert_eq!(check(&[5, 6], Some(7)), Ok(()));
        assert_eq!(check(&[], Some(6)), Ok(()));
        for rows in [&[4][..], &[9], &[6, 6], &[7, 6]] {
            assert_eq!(check(rows, None), Err(InvalidPage::OutOfOrder), "{rows:?}");
        }
        assert_eq!(check(&[], Some(5)), Err(InvalidPage::NoProgress));
        assert_eq!(check(&[6], Some(6)), Err(InvalidPage::NoProgress));
    }
}
