//! Read repair: finds the replicas that disagree in a read and must be sent the merged record.
//!
//! A read gets the full record from one replica and digests from the others. If they differ, one
//! record per *distinct* digest is fetched and merged, and every replica whose digest differs from
//! the result is repaired. A missing key has a digest of its own: absence is a difference to
//! repair, never evidence of a deletion.

use smallvec::SmallVec;

use crate::id::NodeId;

/// Whether the record behind a replica's digest has been fetched.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RecordState {
    Missing,
    Requested,
    /// The record was received, from this replica or another, or does not exist.
    Known,
}

/// The responses to one read. `D` is the digest of a record; `None` stands for no record.
#[derive(Debug, Clone, Default)]
pub struct ReadReplies<D>(SmallVec<(NodeId, Option<D>, RecordState), 2>);

impl<D: Copy + Eq> ReadReplies<D> {
    pub fn add_digest(&mut self, node: NodeId, digest: Option<D>) {
        let known = digest.is_none() || self.resolved().any(|(_, other)| other == digest);
        self.0.push((node, digest, if known { RecordState::Known } else { RecordState::Missing }));
    }

    /// Adds a reply that carries the record, replacing that replica's possibly outdated digest.
    pub fn add_record(&mut self, node: NodeId, digest: Option<D>) {
        self.0.retain(|(other, ..)| *other != node);
        for (.., record) in self.0.iter_mut().filter(|(_, other, _)| *other == digest) {
            *record = RecordState::Known;
        }
        self.0.push((node, digest, RecordState::Known));
    }

    /// The replicas whose record is known. Only they count towards R, because an unmatched digest
    /// may stand for a newer write.
    pub fn resolved(&self) -> impl Iterator<Item = (NodeId, Option<D>)> {
        let known = self.0.iter().filter(|(.., record)| *record == RecordState::Known);
        known.map(|(node, digest, _)| (*node, *digest))
    }

    pub fn agree(&self) -> bool {
        self.0.iter().all(|(_, digest, _)| *digest == self.0[0].1)
    }

    /// Returns a replica whose record must be fetched. Each is returned once.
    pub fn next_to_fetch(&mut self) -> Option<NodeId> {
        let (node, _, record) =
            self.0.iter_mut().find(|(.., record)| *record == RecordState::Missing)?;
        *record = RecordState::Requested;
        Some(*node)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(number: u8) -> NodeId {
        NodeId::from_bytes([number; 16])
    }

    fn resolved(replies: &ReadReplies<u8>) -> Vec<u8> {
        replies.resolved().map(|(node, _)| node.as_bytes()[0]).collect()
    }

    #[test]
    fn digest_counts_once_its_record_is_known() {
        let mut replies = ReadReplies::default();
        replies.add_digest(node(1), Some(7));
        assert!(resolved(&replies).is_empty());
        replies.add_record(node(2), Some(7));
        replies.add_digest(node(3), Some(7));
        assert_eq!(resolved(&replies), [1, 2, 3]);
        assert!(replies.agree() && replies.next_to_fetch().is_none());
    }

    #[test]
    fn missing_key_is_a_difference_but_needs_no_fetch() {
        let mut replies = ReadReplies::default();
        replies.add_record(node(1), Some(7));
        replies.add_digest(node(2), None);
        assert_eq!(resolved(&replies), [1, 2]);
        assert!(!replies.agree() && replies.next_to_fetch().is_none());
    }

    #[test]
    fn one_fetch_resolves_equal_digests_unless_the_record_has_changed() {
        for (fetched, next) in [(8, None), (9, Some(node(3)))] {
            let mut replies = ReadReplies::default();
            replies.add_record(node(1), Some(7));
            replies.add_digest(node(2), Some(8));
            replies.add_digest(node(3), Some(8));
            assert_eq!(replies.next_to_fetch(), Some(node(2)));
            replies.add_record(node(2), Some(fetched));
            assert_eq!(resolved(&replies).contains(&3), next.is_none());
            assert_eq!([replies.next_to_fetch(), replies.next_to_fetch()], [next, None]);
        }
    }
}
