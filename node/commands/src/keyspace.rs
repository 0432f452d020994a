//! What commands need from the data on which they run.

use bytes::Bytes;
use kvasir_core::version::{RedisType, Versioned};
use kvasir_pages::{PageChange, Splice, Version};

/// A key's value and deadline.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    pub kind: RedisType,
    /// Of a collection, this is its root while it is inline, and otherwise its header.
    pub value: Bytes,
    /// The key expires after this time, in Unix milliseconds.
    pub deadline_ms: Option<u64>,
}

impl Entry {
    /// Returns `None` for a tombstone.
    pub fn of_record(record: Versioned) -> Option<Self> {
        Some(Self { kind: record.kind, value: record.value?, deadline_ms: record.deadline_ms })
    }

    pub fn string(value: Bytes, deadline_ms: Option<u64>) -> Self {
        Self { kind: RedisType::String, value, deadline_ms }
    }
}

/// Identifies the last change of a key. `WATCH` returns it, and `EXEC` compares it.
pub type Stamp = [u64; 3];

/// One step of a listing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Listed {
    pub keys: Vec<(Bytes, RedisType)>,
    /// The next cursor, or `None` after the last step.
    pub next: Option<u64>,
}

/// Why a page cannot be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Missing {
    Unloaded,
    /// Its owners do not have it in that version.
    Lost,
}

/// The databases, as one request sees them. Its own changes are visible to it at once.
///
/// Anything may be unloaded. The keyspace then notes it, and the run goes on as if it were
/// absent, to find what else it needs. The reply and the changes of such a run mean nothing.
pub trait Keyspace {
    /// Returns `None` if the key is absent or has expired.
    fn get(&mut self, database: u8, key: &Bytes) -> Option<Entry>;

    /// Sets the key, or deletes it. A splice leads from its current value to the new one.
    fn put(&mut self, database: u8, key: &Bytes, entry: Option<Entry>, splice: Option<Splice>);

    /// Like [`Self::put`], for a change that cannot end the wait of any blocking command.
    fn put_quietly(&mut self, database: u8, key: &Bytes, entry: Entry, splice: Option<Splice>);

    fn stamp(&mut self, database: u8, key: &Bytes) -> Stamp;

    /// Whether the key is known not to have changed since it had this stamp.
    fn is_unchanged(&mut self, database: u8, key: &Bytes, since: Stamp) -> bool {
        self.stamp(database, key) == since
    }

    /// Returns when the key was last set or deleted, in Unix milliseconds, if that is still known.
    fn written_ms(&mut self, database: u8, key: &Bytes) -> Option<u64>;

    /// Returns about `count` keys from a cursor on. It may leave out those that do not match.
    fn list(&mut self, database: u8, pattern: &Bytes, cursor: u64, count: usize) -> Listed;

    /// Returns how many subscribers a message on this channel would reach.
    fn receivers(&mut self, channel: &Bytes) -> u64;

    /// Returns a page in this version, or else in its last one.
    fn page(&mut self, name: Bytes, version: Option<Version>) -> Result<Bytes, Missing>;

    fn put_page(&mut self, name: Bytes, change: PageChange);

    /// See [`kvasir_pages::Pages::read_ahead`].
    fn read_ahead(&mut self) -> usize;

    /// Whether the run has met nothing unloaded so far.
    fn is_complete(&self) -> bool;

    /// Returns a number that no other new tree of this version has.
    fn next_tree(&mut self) -> u32;

    /// Notes a root whose pages can be removed.
    fn abandon(&mut self, root: Bytes);
}
