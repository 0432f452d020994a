//! What commands need from the data on which they run.

use bytes::Bytes;

/// A key's value and deadline.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    pub value: Bytes,
    /// The key expires after this time, in Unix milliseconds.
    pub deadline_ms: Option<u64>,
}

/// Identifies the last change of a key. `WATCH` returns it, and `EXEC` compares it.
pub type Stamp = [u64; 3];

/// The databases, as one request sees them. Its own changes are visible to it at once.
pub trait Keyspace {
    /// Returns the time in Unix milliseconds, which stands still during a request.
    fn now_ms(&self) -> u64;

    /// Returns `None` if the key is absent or has expired.
    fn get(&mut self, database: u8, key: &Bytes) -> Option<Entry>;

    /// Sets the key, or deletes it.
    fn put(&mut self, database: u8, key: &Bytes, entry: Option<Entry>);

    fn stamp(&mut self, database: u8, key: &Bytes) -> Stamp;
}
