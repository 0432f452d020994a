//! What the leader of a partition and its owners say to each other in a round. Postcard; new
//! variants go to the end.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::version::Dot;

/// The first byte of a request. Those of 0.7, which erased key by key, begin with a lower one.
pub const PROTOCOL: u8 = 8;

/// For how long a confirmation is good: until the next start, and until an SSTable is lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Term {
    pub boot: u64,
    /// How many SSTables the owner has lost.
    pub lost: u64,
}

/// An owner at the beginning of a round.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct OwnerState {
    /// Its store's changes up to this one are synced.
    pub sequence: u64,
    /// From after those changes.
    pub generation: u64,
    pub term: Term,
    pub now_ms: u64,
    /// Of the dots that it assigns now, whose rows must stay.
    pub tag: u64,
    /// Whether the partition may have dead records here.
    pub has_dead: bool,
}

/// The records of one owner that were dead by the cutoff, and have not been written since its store
/// was at the sequence number. Any write takes a key out, so nothing is remembered per key.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Watermark {
    pub sequence: u64,
    pub cutoff_ms: u64,
}

/// The part of a due batch that lies in a page.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Erasure {
    pub watermark: Watermark,
    /// Nothing beyond this ring hash is erased.
    pub last_hash: u64,
    /// Nor these, which are ascending.
    pub exempt: Vec<u64>,
}

/// Asks for one page of the partition's scan.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SweepRequest {
    /// Ring hashes, inclusive. The page may end earlier.
    pub range: (u64, u64),
    /// What the previous round has confirmed.
    pub erase: Option<Erasure>,
    /// What this round compares.
    pub list: Watermark,
}

/// What an owner found in a page.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Page {
    /// The ring hash and the fingerprint of each record that is to be compared, ascending.
    pub dead: Vec<(u64, u64)>,
    /// The first ring hash that it has not read completely; none at the end of the range.
    pub next: Option<u64>,
}

/// Rows of a key's causal context whose writes were all superseded ([`crate::version::prune`]).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SpentRows {
    pub bucket: Bytes,
    pub key: Bytes,
    /// One row after the other, as [`crate::version::Context::row`] gives them.
    pub rows: Vec<Dot>,
}

impl SpentRows {
    /// Bytes that it takes in memory and in a message, about.
    pub fn bytes(&self) -> usize {
        self.bucket.len() + self.key.len() + size_of::<Self>() + size_of_val(&self.rows[..])
    }
}

/// A step of a round, under the document of an epoch.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReclaimRequest {
    Begin {
        document: u64,
    },
    Sweep {
        document: u64,
        term: Term,
        page: SweepRequest,
    },
    /// Asks for the keys with these ring hashes, so that the leader can repair them.
    Keys {
        hashes: Vec<u64>,
    },
    /// Asks which of these rows are spent, durably.
    ConfirmRows {
        document: u64,
        term: Term,
        keys: Vec<SpentRows>,
    },
    /// Drops the rows of a due batch where they are still spent.
    PruneRows {
        document: u64,
        term: Term,
        keys: Vec<SpentRows>,
    },
}

/// In the order of the requests.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReclaimResponse {
    Began(OwnerState),
    Page(Page),
    /// With their buckets.
    Keys(Vec<(Bytes, Bytes)>),
    RowsConfirmed {
        generation: u64,
        spent: Vec<bool>,
    },
    RowsPruned,
    Rejected(RejectReason),
}

/// Why an owner does not take part. A later round may succeed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum RejectReason {
    /// It confirms nothing until its generation has risen once since its start.
    JustStarted,
    OtherDocument,
    /// It was restarted, or lost an SSTable, since the round began.
    OtherTerm,
    StoreFailed,
}
