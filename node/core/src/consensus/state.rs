//! The durable state of the Paxos acceptor for cluster documents.
//!
//! Votes and documents form one value, which is fsynced before any reply is sent. Rollback marks,
//! the counters that reveal a restored volume, change every second. Since a document may be large,
//! the marks also have a small file of their own. They only grow, so the larger mark is correct
//! whichever file is newer, and the two files need not be written atomically together.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::message::{EraVote, RollbackMark, RollbackMarks, Term, Vote};
use crate::id::NodeId;
use crate::ring::{FeatureLevel, SealedDocument};

const VERSION: u32 = 1;

/// The stable storage of an acceptor. Written as one file by atomic replacement.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct AcceptorState {
    pub version: u32,
    pub node: NodeId,
    /// Incremented at every start.
    pub boot: u64,
    /// The count of this node's rollback mark. The mark's epoch is the epoch of `chosen`.
    pub mark: u64,
    /// The highest counter that this node has used in its own terms.
    #[serde(rename = "minted")]
    pub last_term_counter: u64,
    /// A peer's copy of this node's mark, if it was higher than `mark` and so revealed lost votes.
    pub behind: Option<RollbackMark>,
    /// The newest document known to be chosen.
    pub chosen: Option<SealedDocument>,
    /// A first document that was accepted but is not known to be chosen.
    pub init: Option<SealedDocument>,
    /// The highest term promised for the epoch after `chosen`.
    pub promised: Option<Term>,
    /// The vote with the highest term for the epoch after `chosen`.
    pub accepted: Option<Vote>,
    /// The rollback marks of the other members.
    pub peers: RollbackMarks,
    /// The vote for a recovery that this node has not finished applying.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub era_vote: Option<EraVote>,
}

/// The file of rollback marks, written after each heartbeat.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct MarksFile {
    version: u32,
    node: NodeId,
    mark: u64,
    peers: RollbackMarks,
}

/// The stored state is unusable. The node must not start, because with guessed votes two documents
/// could be chosen for one epoch.
#[derive(Debug, thiserror::Error)]
pub enum StateError {
    #[error("the stored consensus state has version {0}; this binary supports {VERSION}")]
    UnknownVersion(u64),
    /// Written by another node: volumes were mixed up.
    #[error("the stored rollback marks belong to node {0}")]
    OtherNode(NodeId),
    #[error("the stored consensus state is corrupted: {0}")]
    Corrupt(#[from] serde_json::Error),
}

impl AcceptorState {
    /// Returns the state of a node that belongs to no cluster.
    pub fn blank(node: NodeId) -> Self {
        Self {
            version: VERSION,
            node,
            boot: 0,
            mark: 0,
            last_term_counter: 0,
            behind: None,
            chosen: None,
            init: None,
            promised: None,
            accepted: None,
            peers: BTreeMap::new(),
            era_vote: None,
        }
    }

    pub fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("plain structs with string keys always have a JSON form")
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, StateError> {
        check_version(bytes)?;
        Ok(serde_json::from_slice(bytes)?)
    }

    /// Encodes only the rollback marks, a few hundred bytes. This is enough after
    /// [`super::Acceptor::tick_mark`] and after marks arrive by gossip. Changes to votes or
    /// documents need [`Self::encode`].
    pub fn encode_marks(&self) -> Vec<u8> {
        let (version, node, mark, peers) = (VERSION, self.node, self.mark, self.peers.clone());
        serde_json::to_vec(&MarksFile { version, node, mark, peers })
            .expect("plain structs with string keys always have a JSON form")
    }

    /// Merges in the larger marks from [`Self::encode_marks`]. Call it before the acceptor starts.
    pub fn merge_marks(&mut self, bytes: &[u8]) -> Result<(), StateError> {
        check_version(bytes)?;
        let file: MarksFile = serde_json::from_slice(bytes)?;
        if file.node != self.node {
            return Err(StateError::OtherNode(file.node));
        }
        self.mark = self.mark.max(file.mark);
        let members = self.chosen.as_ref().map(|document| &document.members);
        for (peer, mark) in file.peers {
            if members.is_some_and(|members| members.contains_key(&peer)) {
                self.peers.entry(peer).or_default().raise_to(mark);
            }
        }
        Ok(())
    }

    /// The level that a binary must support to open this state, including undecided proposals.
    pub fn feature_level(&self) -> FeatureLevel {
        let accepted = self.accepted.iter().map(|vote| &vote.document);
        let documents = self.chosen.iter().chain(&self.init).chain(accepted);
        documents.map(|document| document.feature_level).fold(FeatureLevel::OLDEST, Ord::max)
    }

    pub fn own_mark(&self) -> RollbackMark {
        RollbackMark { count: self.mark, epoch: self.epoch() }
    }

    /// Epoch of the newest chosen document; 0 without one.
    pub fn epoch(&self) -> u64 {
        self.chosen.as_ref().map_or(0, |document| document.epoch)
    }
}

fn check_version(bytes: &[u8]) -> Result<(), StateError> {
    #[derive(Deserialize)]
    struct Versioned {
        version: u64,
    }
    let Versioned { version } = serde_json::from_slice(bytes)?;
    if version == u64::from(VERSION) { Ok(()) } else { Err(StateError::UnknownVersion(version)) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ring::fixtures::{cluster, node};

    #[test]
    fn state_encoding_round_trips() {
        let mut state = AcceptorState::blank(node(0));
        let document = SealedDocument::new(cluster(3, 3));
        let term = Term { counter: 4, node: node(1) };
        state.accepted = Some(Vote { term, document: SealedDocument::new(document.child()) });
        state.chosen = Some(document);
        state.promised = Some(term);
        state.peers.insert(node(2), RollbackMark { count: 9, epoch: 1 });
        assert_eq!(AcceptorState::decode(&state.encode()).unwrap(), state);
    }

    #[test]
    fn decode_rejects_unknown_version_and_corruption() {
        let state = AcceptorState { version: 2, ..AcceptorState::blank(node(0)) };
        let unknown = AcceptorState::decode(&state.encode());
        assert!(matches!(unknown, Err(StateError::UnknownVersion(2))));
        let bytes = AcceptorState::blank(node(0)).encode();
        let truncated = AcceptorState::decode(&bytes[..bytes.len() - 1]);
        assert!(matches!(truncated, Err(StateError::Corrupt(_))));
    }

    #[test]
    fn merge_marks_keeps_larger_mark() {
        let mark = |count| RollbackMark { count, epoch: 1 };
        let mut state = AcceptorState::blank(node(0));
        state.chosen = Some(SealedDocument::new(cluster(3, 3)));
        state.mark = 5;
        state.peers = RollbackMarks::from([(node(1), mark(7)), (node(2), mark(1))]);
        let mut later = state.clone();
        later.mark = 6;
        later.peers =
            RollbackMarks::from([(node(1), mark(6)), (node(2), mark(2)), (node(9), mark(1))]);
        state.merge_marks(&later.encode_marks()).unwrap();
        assert_eq!(state.mark, 6);
        assert_eq!(state.peers, RollbackMarks::from([(node(1), mark(7)), (node(2), mark(2))]));
        state.merge_marks(&AcceptorState { mark: 1, ..state.clone() }.encode_marks()).unwrap();
        assert_eq!(state.mark, 6);
        let other = AcceptorState::blank(node(1)).encode_marks();
        assert!(matches!(state.merge_marks(&other), Err(StateError::OtherNode(_))));
    }
}
