//! The responder of an anti-entropy exchange: compares subtree hashes (*sums*) and finds the keys
//! that the requester lacks.

use super::digest::KeyDigest;
use super::message::{Malformed, MerkleReply, MerkleRequest, SumVerdict, pack};
use super::position::Subtree;
use super::tree::MerkleTree;
use std::collections::BTreeMap;

/// Answers a `Sums` request from the local tree. `serves` returns whether this node owns every
/// partition that a subtree overlaps.
pub fn sums(
    tree: &MerkleTree,
    request: &MerkleRequest,
    serves: impl Fn(Subtree) -> bool,
) -> Result<MerkleReply, Malformed> {
    request.check()?;
    let MerkleRequest::Sums { bits: _, depth, step, parents, sums: their_sums } = request else {
        return Err(Malformed("not a request for Merkle tree hashes"));
    };
    let mut their_sums = their_sums.iter().map(|sum| u64::from_le_bytes(*sum));
    let mut verdicts = Vec::with_capacity(parents.len() << step);
    for index in parents {
        let parent = Subtree { depth: *depth, index: *index };
        let verified = serves(parent) && tree.is_verified(parent);
        for (node, theirs) in parent.descendants(*step).zip(&mut their_sums) {
            // A subtree below the local leaves has no sum. The reply carries this tree's depth, so
            // that the requester stops descending.
            verdicts.push(match tree.sum(node) {
                _ if !verified || node.depth > tree.bits() => SumVerdict::Unknown,
                mine if mine == theirs => SumVerdict::Equal,
                0 => SumVerdict::Empty,
                _ => SumVerdict::Differs,
            });
        }
    }
    Ok(MerkleReply::Sums { bits: tree.bits(), verdicts: pack(verdicts.into_iter()) })
}

/// The requester's digests of a key range that no local key has matched yet.
#[derive(Debug)]
pub struct DigestMatcher(BTreeMap<KeyDigest, u32>);

impl DigestMatcher {
    pub fn new(digests: &[KeyDigest]) -> Self {
        Self(digests.iter().copied().zip(0..).collect())
    }

    /// Matches a local key's digest. Returns true if the requester lacks that version of the key.
    pub fn requester_lacks(&mut self, digest: KeyDigest) -> bool {
        self.0.remove(&digest).is_none()
    }

    /// Returns the indexes of the requester's digests that no local key matched.
    pub fn into_unmatched(self) -> Vec<u32> {
        let mut unmatched: Vec<u32> = self.0.into_values().collect();
        unmatched.sort_unstable();
        unmatched
    }
}
