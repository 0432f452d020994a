//! Paxos messages for agreeing on cluster documents.
//!
//! A message holds at most two documents (at most 16 MiB each, typically about 100 KB) and one
//! rollback mark per member. `epoch` is always the epoch being decided. Its document is called the
//! *child*, and the previous epoch's the *parent*.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::id::NodeId;
use crate::ring::{DocumentHash, Partition, SealedDocument};

/// A ballot number. The higher counter wins, and the node ID keeps proposers' terms distinct.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Term {
    /// Higher than every counter that the proposer has seen.
    pub counter: u64,
    /// The proposer.
    pub node: NodeId,
}

/// A document accepted under a term.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Vote {
    pub term: Term,
    /// The accepted document. It is not known to be chosen, so it must not be used or propagated.
    pub document: SealedDocument,
}

/// A survivor's vote for a recovery (`super::era`), and what it must do when that is chosen.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct EraVote {
    pub id: u32,
    /// The era's first epoch.
    pub epoch: u64,
    pub trust: Option<VolumeTrust>,
    /// The survivor's corrupted replicas. It merges their lost ranges from the others.
    pub corrupted: Vec<Partition>,
}

/// The values with which a rolled-back volume counts as current again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct VolumeTrust {
    /// Above every rollback mark that a survivor remembers.
    pub mark: u64,
    /// The highest reclaim generation of the survivors.
    pub generation: u64,
}

/// A counter that reveals a restored volume, because peers remember a higher value than the member
/// has. It is fsynced before it is sent.
///
/// The epoch shows how far the member's lost votes may reach. Recovering an older epoch does not
/// recover the votes of a later one, which may have other members.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct RollbackMark {
    /// Incremented on every promise and acceptance, and once per second.
    pub count: u64,
    /// The epoch of the member's newest document when it reached `count`.
    pub epoch: u64,
}

impl RollbackMark {
    /// Raises each field to the maximum of both marks. Returns whether anything changed.
    pub fn raise_to(&mut self, other: Self) -> bool {
        let raised =
            Self { count: self.count.max(other.count), epoch: self.epoch.max(other.epoch) };
        std::mem::replace(self, raised) != raised
    }
}

pub type RollbackMarks = BTreeMap<NodeId, RollbackMark>;

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum ConsensusMessage {
    /// Phase 1: requests a promise to accept nothing below `term`.
    Prepare {
        epoch: u64,
        /// Hash of the previous epoch's document.
        parent: DocumentHash,
        /// The ballot; its node is the sender.
        term: Term,
        /// The document that the sender will propose unless another was already accepted. Acceptors
        /// validate it before they promise. `None` during recovery.
        candidate: Option<SealedDocument>,
    },
    /// Grants a promise and reports any earlier vote.
    Promise {
        epoch: u64,
        term: Term,
        /// The sender's vote with the highest term so far.
        accepted: Option<Vote>,
        /// The sender's rollback mark, including this promise.
        mark: RollbackMark,
    },
    /// Phase 2: requests acceptance of `document`.
    Accept {
        /// The ballot; its node is the sender.
        term: Term,
        document: SealedDocument,
        /// The rollback marks of all members that promised. Acceptors store them.
        marks: RollbackMarks,
    },
    Accepted {
        epoch: u64,
        term: Term,
        /// The sender's rollback mark, including this acceptance.
        mark: RollbackMark,
    },
    Refuse {
        epoch: u64,
        term: Term,
        refusal: BallotRejection,
    },
    /// Announces a chosen document, which the receiver may use and propagate.
    Chosen {
        document: SealedDocument,
        /// The voters' rollback marks, as far as the sender has received them.
        marks: RollbackMarks,
    },
    /// Requests bootstrap of a cluster with this epoch 1 document.
    Init {
        /// Must list the receiver as a member.
        document: SealedDocument,
    },
    /// The sender accepted the first document with this hash.
    InitAccepted {
        hash: DocumentHash,
    },
    /// The sender has accepted another first document or is in a formed cluster, with this
    /// document.
    InitHeld {
        document: SealedDocument,
        /// Whether the document (of any epoch) is in effect, rather than only accepted.
        chosen: bool,
    },
    InitRefused {
        code: String,
        detail: String,
    },
    /// Requests the rollback mark that the receiver remembers for the sender.
    MarkQuery {
        mark: RollbackMark,
    },
    /// The reply to `MarkQuery`. A node sends it even while it may not vote.
    MarkAnswer {
        /// The mark that the sender remembers for the receiver.
        remembered: Option<RollbackMark>,
        /// The sender's own mark.
        mark: RollbackMark,
        /// The sender's newest document, if it is newer than the requester's.
        newest: Option<SealedDocument>,
    },
}

/// Why a member neither promised nor accepted. Its state is unchanged.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum BallotRejection {
    /// The epoch is already decided. Carries the member's newest document.
    Newer(SealedDocument),
    /// The member has only this epoch (0 for none). The proposer should send it the parent.
    Behind(u64),
    /// The member promised this higher term. A retry with a still higher term may succeed.
    Promised(Term),
    /// The member is starting or recovering and must not vote yet. A later retry may succeed.
    NotReady,
    /// The acceptor or the proposer is not a member in the previous epoch. Retrying does not help.
    NotMember,
    /// The child is not a legal successor of its parent. The rejection is permanent.
    Illegal {
        /// Stable error code from `IllegalChange::code`.
        code: String,
        detail: String,
    },
    /// The member holds a different document for the parent's epoch, so the history has forked or
    /// the sender belongs to another cluster. An administrator must intervene.
    Fork(DocumentHash),
}
