//! What a blocking command waits for.

use bytes::Bytes;
use kvasir_core::redis::stream::StreamId;
use kvasir_core::version::RedisType;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Interest {
    /// An element of a list or sorted set.
    Element(RedisType),
    EntryAfter(StreamId),
    /// An entry that this group has not delivered, or the end of the group.
    Group(Bytes),
}

impl Interest {
    /// Returns the highest interest that finds nothing whenever this one does, as do all between them.
    pub fn last_alike(self) -> Self {
        match self {
            Self::EntryAfter(_) => Self::EntryAfter(StreamId::MAX),
            other => other,
        }
    }

    /// Whether a change may end the wait, if it leaves the key with this type, or else absent.
    pub fn may_be_met_by(&self, kind: Option<RedisType>) -> bool {
        match self {
            Self::Element(wanted) => kind == Some(*wanted),
            Self::EntryAfter(_) => kind == Some(RedisType::Stream),
            Self::Group(_) => true,
        }
    }
}

/// A key whose change may end the wait of a blocking command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Awaited {
    pub database: u8,
    pub key: Bytes,
    pub interest: Interest,
    /// When the key expires, if that also ends the wait.
    pub deadline_ms: Option<u64>,
}
