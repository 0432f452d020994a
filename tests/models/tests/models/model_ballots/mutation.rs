//! Extra state for the mutations that disable one rule: the votes cast under the wrong rule, and
//! the rollback marks that peers would remember under the correct one.

use std::collections::{BTreeMap, BTreeSet};

use kvasir_core::consensus::{ConsensusMessage, RollbackMark};
use kvasir_core::id::NodeId;
use kvasir_core::ring::{DocumentHash, SealedDocument};

use super::world::id;

/// Empty unless a mutation is active.
#[derive(Clone, Default, Hash)]
pub struct MutationState {
    /// The accepted documents, each with its voter.
    votes: BTreeSet<(DocumentHash, u8)>,
    /// The restored member's mark that each peer would remember without the mutation.
    would_remember: BTreeMap<u8, RollbackMark>,
    /// Whether the restored member queried a peer that would have revealed the rollback without the
    /// mutation. If so, a fork is caused by the mutation, and not by the documented limitation that
    /// no replying peer saw the lost votes.
    pub should_detect_rollback: bool,
}

impl MutationState {
    /// Removes the marks from a message, and records the mark that `to` would have remembered.
    pub fn strip_marks(&mut self, to: u8, message: &mut ConsensusMessage, restored: NodeId) {
        if let ConsensusMessage::Accept { marks, .. } | ConsensusMessage::Chosen { marks, .. } =
            message
            && let Some(mark) = std::mem::take(marks).remove(&restored)
        {
            self.would_remember.entry(to).or_default().raise_to(mark);
        }
    }

    /// Records that a member with rollback mark `mark` asked `peer` which mark it remembers for it.
    pub fn record_mark_query(&mut self, peer: u8, mark: u64) {
        let peer_mark = self.would_remember.get(&peer);
        self.should_detect_rollback |= peer_mark.is_some_and(|remembered| remembered.count > mark);
    }

    /// Records a vote under `NewMembersChoose`, where a majority of a document's own members
    /// chooses it. The joining node accepts the first document that it receives. Returns whether
    /// the document is now chosen.
    pub fn record_vote(&mut self, acceptor: u8, newcomer: u8, document: &SealedDocument) -> bool {
        self.votes.insert((document.hash(), acceptor));
        if self.votes.iter().all(|(_, voter)| *voter != newcomer) {
            self.votes.insert((document.hash(), newcomer));
        }
        let is_member = |voter: u8| document.members.contains_key(&id(voter));
        let votes = self.votes.iter();
        let votes = votes.filter(|(hash, voter)| *hash == document.hash() && is_member(*voter));
        votes.count() > document.members.len() / 2
    }
}
