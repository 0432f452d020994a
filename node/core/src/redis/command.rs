//! The commands that run on a single key of a `redis` bucket, and their results.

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
    /// Expire this many milliseconds after the command runs. Since feature level 9.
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
    /// Returns the remaining milliseconds in [`OpResult::count`]. Since feature level 9.
    GetTtl,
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
    pub fn is_read_only(&self) -> bool {
        match self {
            Self::SortedSet(op) => op.is_read_only(),
            Self::List(op) => op.is_read_only(),
            _ => matches!(self, Self::Get | Self::GetTtl | Self::GetElements(..)),
        }
    }

    /// Makes a relative TTL count from `now_ms`, whenever the operation runs.
    pub fn fix_deadline(&mut self, now_ms: u64) {
        if let Self::Set(_, expiry) | Self::SetExpiry(expiry) = self {
            *expiry = expiry.deadline_ms(now_ms).map_or(*expiry, Expiry::At);
        }
    }

    pub fn requires_atomic(&self) -> bool {
        match self {
            Self::List(op) => !op.is_read_only(),
            _ => matches!(self, Self::Watch | Self::RequireUnchanged(_) | Self::Script(_)),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyCommand {
    pub op: KeyOp,
    pub condition: Condition,
    /// Whether to return the previous value, and not only the length.
    pub return_value: bool,
}

impl KeyCommand {
    /// Whether the write depends on the key's current state in a way that no merge can preserve.
    /// Reads of a list count too, because they need a majority of the owners like its writes.
    pub fn is_conditional(&self) -> bool {
        match self.op {
            KeyOp::SortedSet(ref op) => op.is_conditional(),
            KeyOp::List(_) => true,
            KeyOp::Get | KeyOp::GetTtl | KeyOp::GetElements(..) => false,
            KeyOp::IncrBy(..)
            | KeyOp::SetFields(_)
            | KeyOp::AddMembers(_)
            | KeyOp::RemoveElements(..) => false,
            KeyOp::Set(_, expiry) => {
                self.condition != Condition::Always || self.return_value || expiry == Expiry::Keep
            }
            KeyOp::Delete | KeyOp::SetExpiry(_) => self.return_value,
            KeyOp::WriteRange(..)
            | KeyOp::IncrByFloat(..)
            | KeyOp::SetFieldIfAbsent(..)
            | KeyOp::Pop(..) => true,
            KeyOp::Watch | KeyOp::RequireUnchanged(_) | KeyOp::Script(_) => true,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum CommandError {
    WrongType,
    NotAnInteger,
    NotAFloat,
    /// The sum would not fit in 64 bits.
    Overflow,
    /// The sum would be infinite, or for a score NaN.
    NotFinite,
    /// The value would exceed its size limit.
    ValueTooLarge,
    /// The collection would exceed its size limit.
    CollectionTooLarge,
    /// From a node of 0.8 that still knows a member of 0.7, which has no sorted sets or lists.
    UpgradePending,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpResult {
    /// Whether the key existed before the command.
    pub present: bool,
    /// The previous value, if requested. After an increment, the new number.
    pub value: Option<Bytes>,
    /// The previous expiry time, in Unix milliseconds.
    pub expires_ms: Option<u64>,
    /// Whether the condition held and the command succeeded.
    pub applied: bool,
    /// The length after the command: bytes for a string, elements for a collection.
    pub length: u64,
    /// The key's type before the command.
    pub kind: Option<RedisType>,
    /// The elements that were read or popped. A set member's value is empty, and a score is
    /// [encoded](super::sorted_set::Score::encode). A missing element and a list item have none.
    pub elements: Vec<(Bytes, Option<Bytes>)>,
    /// The number of elements that were added, removed or counted. After [`KeyOp::Get`], the
    /// approximate size of a collection in bytes.
    pub count: u64,
    /// The error, if the key's state did not allow the command.
    pub error: Option<CommandError>,
}

impl OpResult {
    /// The memory used by each of [`Self::elements`], apart from its name and value.
    pub const ELEMENT_OVERHEAD_BYTES: usize = size_of::<(Bytes, Option<Bytes>)>();

    /// Returns the result of a read that was skipped for lack of memory. Nodes of earlier versions
    /// report it as a size error.
    pub fn withheld() -> Self {
        Self { error: Some(CommandError::CollectionTooLarge), length: u64::MAX, ..Self::default() }
    }

    /// Completes the result of [`KeyOp::GetTtl`].
    pub fn count_ttl_from(&mut self, now_ms: u64) {
        self.count = self.expires_ms.map_or(0, |at_ms| at_ms.saturating_sub(now_ms));
    }

    pub fn is_withheld(&self) -> bool {
        self.length == u64::MAX
    }

    /// Returns the memory used by the returned value and elements.
    pub fn bytes(&self) -> usize {
        let element_bytes = |(name, value): &(Bytes, Option<Bytes>)| {
            Self::ELEMENT_OVERHEAD_BYTES + name.len() + value.as_ref().map_or(0, Bytes::len)
        };
        self.value.as_ref().map_or(0, Bytes::len)
            + self.elements.iter().map(element_bytes).sum::<usize>()
    }
}
