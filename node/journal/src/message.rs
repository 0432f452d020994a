//! The messages between a journal's proposers and its acceptors. Any may be lost, late or repeated.

use bytes::Bytes;
use kvasir_core::id::NodeId;
use kvasir_core::version::{Ballot, Position};
use serde::{Deserialize, Serialize};

/// Messages to send, each with its recipient.
pub type Outbox = Vec<(NodeId, Message)>;

/// The order of variants and fields is the wire format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Message {
    /// Asks for a promise, and for the journal if it is above the position that the candidate `has`.
    Prepare {
        ballot: Ballot,
        has: Position,
    },
    /// `journal` is empty if the candidate does not need it.
    Promise {
        ballot: Ballot,
        position: Position,
        journal: Bytes,
    },
    Append(Append),
    Ack(Ack),
    /// The acceptor does not serve `ballot`, because it knows of `highest`.
    Outranked {
        ballot: Ballot,
        highest: Ballot,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Append {
    pub ballot: Ballot,
    /// Numbers the occasions on which the leader has sent something.
    pub round: u64,
    /// Consecutive batches. Without any, this is a probe, which is answered at once.
    pub batches: Bytes,
    /// Where the acceptor's journal ends if no message was lost.
    pub expected: Position,
}

/// Confirms that the acceptor had promised nothing above `ballot` when `round` reached it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ack {
    pub ballot: Ballot,
    pub round: u64,
    /// The end of what the acceptor has synced.
    pub durable: Position,
    /// The end of its journal, if that is not where the leader expects it.
    pub stuck_at: Option<Position>,
}
