//! What a member needs to know from its node, and what it has that node do.

use bytes::Bytes;
use kvasir_commands::Scripts;
use kvasir_core::id::NodeId;
use kvasir_core::version::Version;
use kvasir_journal::Write;

use crate::lookup::Lookup;
use crate::message::{Message, Refusal};

/// Takes the place of a page's database, which is the second byte of its name.
const PAGES: u8 = u8::MAX;

/// Names a key's record, or a page.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Key {
    pub database: u8,
    pub name: Bytes,
}

impl Key {
    pub fn page(name: Bytes) -> Self {
        Self { database: PAGES, name }
    }

    pub fn is_page(&self) -> bool {
        self.database == PAGES
    }

    /// Returns the database whose clears remove the record.
    pub(crate) fn cleared_with(&self) -> u8 {
        if self.is_page() { self.name[1] } else { self.database }
    }
}

/// The node, under the cluster document of the member's current [`crate::JournalRouting`].
pub trait Host {
    /// Returns a monotonic time, for timeouts.
    fn now_ms(&self) -> u64;

    /// Returns the cluster time in Unix milliseconds, by which keys expire.
    fn time_ms(&self) -> u64;

    fn epoch(&self) -> u64;

    /// Returns the node's reclaim generation.
    fn generation(&self) -> u64;

    fn incarnation(&self, database: u8) -> u64;

    /// See [`kvasir_commands::Context::name_seed`].
    fn name_seed(&self) -> u64;

    fn scripts(&self) -> &Scripts;

    /// Returns the cursor from which a listing has this key.
    fn cursor(&self, key: &Key) -> u64;

    /// Returns the result of [`crate::Query::Receivers`], if the node knows a recent one.
    fn receivers(&self, channel: &Bytes) -> Option<u64>;

    /// Returns false if the connection to another node has closed.
    fn is_connected(&self, node: NodeId) -> bool;

    /// Fails if the key's owners would not store a change. A value needs `room_bytes` on their
    /// disks and on the journal's, while a tombstone needs none.
    fn check_store(&self, key: &Key, room_bytes: u64) -> Result<(), Refusal>;
}

#[derive(Clone, Copy, Debug)]
pub struct Limits {
    pub cache_bytes: usize,
    pub value_max_bytes: usize,
    pub page_bytes: usize,
}

/// Asks for the highest version of a key among a majority of its owners.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Load {
    pub key: Key,
    /// Known for a page. One owner that has this version is then enough.
    pub version: Option<Version>,
    /// No other load of this process has the same, unless it repeats this one.
    pub id: (u64, u64),
    /// The reclaim generation when it began.
    pub(crate) generation: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    pub key: Key,
    /// A [`kvasir_core::version::Versioned`] record.
    pub record: Bytes,
}

/// Asks for a majority of each key's owners to sync its record. Each change must be reported back
/// once, as stored or as failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Store {
    pub changes: Vec<Change>,
    /// The reclaim generation that the owners must check.
    pub generation: u64,
    pub ticket: Ticket,
}

/// Identifies a store in the reports of its results.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ticket {
    /// The round of the leader's ballot.
    pub(crate) term: u64,
    /// The oldest batch with a change that the store contains or supersedes.
    pub(crate) since: u64,
    /// Its records have all their changes up to this batch.
    pub(crate) through: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Failure {
    /// The request had no effect.
    Refused(Refusal),
    /// It may have had one.
    Unknown,
    /// It took effect, but its reply was too large for a receipt.
    ReplyLost,
}

/// What a request has waited for, apart from its commit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Waited {
    /// Until its last copy was sent.
    pub leader_ms: u64,
    pub load_ms: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RequestResult {
    pub result: Result<Bytes, Failure>,
    pub waited: Waited,
}

/// Why a node has stood for a takeover, or has stopped leading.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Suspicion {
    Silent {
        leader: NodeId,
        ms: u64,
    },
    /// It has resigned, or its connection has closed.
    Gone {
        leader: NodeId,
    },
    NoMajority,
}

/// `T` identifies the client of a request.
#[derive(Debug)]
pub struct Output<T> {
    /// For other nodes. Those to one node should arrive in this order.
    pub messages: Vec<(NodeId, Message)>,
    /// For the local disk, in this order.
    pub writes: Vec<Write>,
    pub loads: Vec<Load>,
    pub stores: Vec<Store>,
    pub lookups: Vec<Lookup>,
    pub answers: Vec<(T, RequestResult)>,
    /// For [`kvasir_commands::RequestBuilder::remove_pages`]. These are hints, and may be lost.
    pub dead_roots: Vec<Bytes>,
    /// For the log.
    pub suspicion: Option<Suspicion>,
    /// The leader has used up its turn. The caller should let others run, and then poll again.
    pub is_busy: bool,
}

impl<T> Default for Output<T> {
    fn default() -> Self {
        let (messages, writes, loads, stores, lookups, answers, dead_roots, suspicion, is_busy) =
            Default::default();
        Self { messages, writes, loads, stores, lookups, answers, dead_roots, suspicion, is_busy }
    }
}
