//! What a script can need to know beyond records, and the leader has its node find out.

use bytes::Bytes;
use kvasir_core::version::RedisType;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Query {
    /// Asks the owners for about `limit` keys that match, from a cursor on.
    Keys { database: u8, pattern: Bytes, cursor: u64, limit: usize },
    /// Asks all nodes for the subscribers that a message on this channel would reach.
    Receivers(Bytes),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lookup {
    pub query: Query,
    /// Whether the shard must be [settled](crate::SETTLE) before keys are listed.
    pub settles: bool,
    /// The round of the leader's ballot, and the place of the request.
    pub(crate) id: (u64, u64),
    /// The reclaim generation and the database's incarnation when it began.
    pub(crate) generation: u64,
    pub(crate) incarnation: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListedKey {
    pub cursor: u64,
    pub name: Bytes,
    pub kind: RedisType,
    pub deadline_ms: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Found {
    /// All keys below the cursor `end`, in the order of their cursors. `end` is above the query's.
    Keys {
        keys: Vec<ListedKey>,
        end: u64,
    },
    Receivers(u64),
}
