//! The commands that run on a single key of a `redis` bucket.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::list::ListOp;
use super::resolve::RedisType;
use super::sorted_set::SortedSetOp;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Expiry {
    /// Keep the current TTL. A new key gets none.
    Keep,
    Never,
    /// Expire at this time, in Unix milliseconds.
    At(u64),
    /// Expire this many milliseconds after the command runs.
    After(u64),
}

impl Expiry {
    /// Returns the new deadline, if any, for a command that runs at `now_ms`.
    pub fn deadline_ms(self, now_ms: u64) -> Option<u64> {
        match self {
            Self::Keep | Self::Never => None,
            Self::At(at_ms) => Some(at_ms),
            Self::After(ms) => Some(now_ms.saturating_add(ms).min(i64::MAX as u64)),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Condition {
    Always,
    Absent,
    Present,
    /// The key exists and has no TTL.
    NoTtl,
    /// The key exists and has a TTL.
    HasTtl,
    /// The key has a TTL, and the new expiry is later.
    ExtendsTtl,
    /// The key exists, and either has no TTL or the new expiry is earlier.
    ShortensTtl,
    /// The key has a TTL, and the new expiry is earlier.
    ShortensExistingTtl,
}

/// An operation on a key. The order of the variants is the wire format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeyOp {
    Get,
    Set(Bytes, Expiry),
    Delete,
    /// Writes at an offset, which may be past the end of the value. `None` appends.
    WriteRange(Option<u64>, Bytes),
    SetExpiry(Expiry),
    /// Adds to the integer in the key, or in the given hash field.
    IncrBy(Option<Bytes>, i64),
    /// Adds to the float in the key, or in the given hash field.
    IncrByFloat(Option<Bytes>, Bytes),
    /// Reads the named fields or members, or all of them.
    GetElements(RedisType, Option<Vec<Bytes>>),
    SetFields(Vec<(Bytes, Bytes)>),
    SetFieldIfAbsent(Bytes, Bytes),
    AddMembers(Vec<Bytes>),
    RemoveElements(RedisType, Vec<Bytes>),
    /// Removes random members of a set. The arguments are the count and the random seed.
    Pop(u64, u64),
    /// Returns a fingerprint of the key's state. Like the next two variants, it is valid only in
    /// atomic operations, whose coordinator executes it.
    Watch,
    /// Aborts the request, with no effect, unless the key still has this fingerprint.
    RequireUnchanged(Bytes),
    /// Runs a script, and returns its encoded reply.
    Script(Box<Script>),
    SortedSet(Box<SortedSetOp>),
    List(Box<ListOp>),
    /// Returns the remaining milliseconds.
    GetTtl,
    /// Returns the size of the key's record.
    GetSize,
    /// Returns about `count` elements from a cursor on.
    Scan {
        kind: RedisType,
        cursor: u64,
        count: u64,
    },
    /// Returns up to `count` distinct elements, picked by `seed`.
    Sample {
        kind: RedisType,
        count: u64,
        seed: u64,
    },
}

/// A Lua script on one key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Script {
    pub source: Bytes,
    /// The number of times the key appears in `KEYS`.
    pub keys: u32,
    /// The script's `ARGV`.
    pub args: Vec<Bytes>,
    pub may_write: bool,
    /// The seed for `math.random`.
    pub seed: u64,
}

impl KeyOp {
    /// Makes a relative TTL count from `now_ms`, whenever the operation runs.
    pub fn fix_deadline(&mut self, now_ms: u64) {
        if let Self::Set(_, expiry) | Self::SetExpiry(expiry) = self {
            *expiry = expiry.deadline_ms(now_ms).map_or(*expiry, Expiry::At);
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyCommand {
    pub op: KeyOp,
    pub condition: Condition,
    /// Whether to return the string that the key had, or for [`KeyOp::Watch`] its fingerprint.
    pub return_value: bool,
}

impl From<KeyOp> for KeyCommand {
    fn from(op: KeyOp) -> Self {
        Self { op, condition: Condition::Always, return_value: false }
    }
}

impl KeyCommand {
    #[must_use]
    pub fn only_if(self, condition: Condition) -> Self {
        Self { condition, ..self }
    }

    #[must_use]
    pub fn returning_value(self) -> Self {
        Self { return_value: true, ..self }
    }
}
