//! The messages of a reclaim *round*, in which a partition's leader has all owners scan it page by
//! page. Owners list (*confirm*) their dead records, and erase those that an earlier round
//! confirmed. Messages are encoded with postcard, so new variants go at the end.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::version::Dot;

/// The first byte of a request. Nodes of 0.9 send and expect it.
pub const PROTOCOL: u8 = 8;

/// The period in which an owner's confirmations hold. A restart or a lost SSTable ends it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct OwnerTerm {
    pub boot: u64,
    pub lost_tables: u64,
}

/// An owner's state at the start of a round.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct OwnerState {
    /// The owner's store is synced up to this sequence number.
    pub sequence: u64,
    /// The owner's reclaim generation, read after that sync.
    pub generation: u64,
    pub term: OwnerTerm,
    pub now_ms: u64,
    /// The actor tag of the dots that the owner currently assigns. Causal context rows with this
    /// tag must not be pruned.
    pub tag: u64,
    /// Whether the owner may have dead records in the partition.
    pub has_dead: bool,
}

/// Selects an owner's records that were dead by the cutoff and have not been written since the
/// sequence number. Any write removes a key from the selection, so no per-key state is needed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Watermark {
    pub sequence: u64,
    pub cutoff_ms: u64,
}

/// The records to erase within one page.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Erasure {
    pub watermark: Watermark,
    /// Nothing beyond this ring hash is erased.
    pub last_hash: u64,
    /// Ring hashes that must not be erased, ascending.
    pub exempt: Vec<u64>,
}

/// Requests one page of the partition's scan.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SweepRequest {
    /// Ring hashes, inclusive. The page may end earlier.
    pub range: (u64, u64),
    /// The records to erase, which the previous round confirmed.
    pub erase: Option<Erasure>,
    /// The records to list for comparison in this round.
    pub list: Watermark,
}

/// The result of scanning one page on an owner.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SweepPage {
    /// The ring hash and the fingerprint of each record that is to be compared, ascending.
    pub dead: Vec<(u64, u64)>,
    /// The first ring hash that was not read completely, or `None` at the end of the range.
    pub next: Option<u64>,
}

/// Rows (one per actor) of a key's causal context that are *spent*: all their writes were
/// superseded ([`crate::version::prune`]).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SpentRows {
    pub bucket: Bytes,
    pub key: Bytes,
    /// The rows, concatenated in the form that [`crate::version::Context::row`] returns.
    pub rows: Vec<Dot>,
}

impl SpentRows {
    /// Returns the approximate size in memory and in a message.
    pub fn bytes(&self) -> usize {
        self.bucket.len() + self.key.len() + size_of::<Self>() + size_of_val(&self.rows[..])
    }

    /// Keeps the whole rows that fit into `bytes`. Returns `None` if there are none.
    pub fn truncated(mut self, bytes: usize) -> Option<Self> {
        while self.bytes() > bytes {
            let last = self.rows.pop()?;
            while self.rows.pop_if(|dot| dot.actor == last.actor).is_some() {}
        }
        self.rows.shrink_to_fit();
        (!self.rows.is_empty()).then_some(self)
    }
}

/// A step of a round. `document` is the epoch of the cluster document.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReclaimRequest {
    Begin {
        document: u64,
    },
    Sweep {
        document: u64,
        term: OwnerTerm,
        page: SweepRequest,
    },
    /// Requests the keys with these ring hashes, so that the leader can repair them.
    Keys {
        hashes: Vec<u64>,
    },
    /// Requests durable confirmation of which of these rows are spent.
    ConfirmRows {
        document: u64,
        term: OwnerTerm,
        keys: Vec<SpentRows>,
    },
    /// Drops rows that an earlier round confirmed, if they are still spent.
    PruneRows {
        document: u64,
        term: OwnerTerm,
        keys: Vec<SpentRows>,
    },
}

/// The variants are in the order of their requests.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReclaimResponse {
    Began(OwnerState),
    SweepPage(SweepPage),
    /// (bucket, key) pairs.
    Keys(Vec<(Bytes, Bytes)>),
    RowsConfirmed {
        generation: u64,
        spent: Vec<bool>,
    },
    RowsPruned,
    Rejected(RejectReason),
}

/// The reason why an owner does not take part. A later round may succeed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum RejectReason {
    /// An owner confirms nothing until its generation has advanced once since it started.
    JustStarted,
    OtherDocument,
    /// The owner restarted or lost an SSTable since the round began.
    OtherTerm,
    StoreFailed,
}
