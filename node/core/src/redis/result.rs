//! The result of a command on one key.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::resolve::RedisType;
use super::score::Score;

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
}

/// What an operation returns.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Output {
    /// The command's condition did not hold.
    #[default]
    Skipped,
    /// The key's state did not allow the command.
    Failed(CommandError),
    /// A read was left out for lack of memory.
    Withheld,
    Done,
    /// How many elements were added, removed or counted.
    Count(u64),
    /// Whether a list has the given index or pivot.
    Found(bool),
    SizeBytes(u64),
    /// The remaining time, or 0 without a TTL.
    TtlMs(u64),
    Integer(i64),
    /// A float, as Redis prints it.
    Decimal(Bytes),
    /// The value of each named field.
    Values(Vec<Option<Bytes>>),
    Fields(Vec<(Bytes, Bytes)>),
    /// Whether each name is a member.
    Membership(Vec<bool>),
    Members(Vec<Bytes>),
    Score(Option<Score>),
    /// The score of each named member.
    Scores(Vec<Option<Score>>),
    Scored(Vec<(Bytes, Score)>),
    Rank(Option<(u64, Score)>),
    Item(Option<Bytes>),
    Items(Vec<Bytes>),
    Positions(Vec<u64>),
    /// The next cursor of a scan, and its elements.
    Page(u64, Box<Output>),
    Fingerprint(Bytes),
    /// Encoded by the script engine.
    ScriptReply(Bytes),
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct OpResult {
    /// The key's type before the command, if it existed.
    pub kind: Option<RedisType>,
    /// The previous string, if requested.
    pub previous: Option<Bytes>,
    /// The previous expiry time, in Unix milliseconds.
    pub expires_ms: Option<u64>,
    /// The length after the command: bytes for a string, elements for a collection.
    pub length: u64,
    /// Whether the command has passed over the whole collection.
    pub scanned: bool,
    pub output: Output,
}

impl Output {
    /// Returns the number of elements in a list of them, and otherwise 0.
    pub fn elements(&self) -> usize {
        match self {
            Self::Values(all) => all.len(),
            Self::Fields(all) => all.len(),
            Self::Membership(all) => all.len(),
            Self::Members(all) | Self::Items(all) => all.len(),
            Self::Scores(all) => all.len(),
            Self::Scored(all) => all.len(),
            Self::Positions(all) => all.len(),
            Self::Page(_, page) => page.elements(),
            _ => 0,
        }
    }

    fn content_bytes(&self) -> usize {
        match self {
            Self::Decimal(text) | Self::Fingerprint(text) | Self::ScriptReply(text) => text.len(),
            Self::Page(_, page) => page.content_bytes(),
            Self::Item(item) => item.as_ref().map_or(0, Bytes::len),
            Self::Values(all) => all.iter().flatten().map(Bytes::len).sum(),
            Self::Fields(all) => all.iter().map(|(name, value)| name.len() + value.len()).sum(),
            Self::Members(all) | Self::Items(all) => all.iter().map(Bytes::len).sum(),
            Self::Scored(all) => all.iter().map(|(name, _)| name.len() + Score::BYTES).sum(),
            Self::Scores(_) | Self::Positions(_) => self.elements() * size_of::<u64>(),
            Self::Skipped | Self::Failed(_) | Self::Withheld | Self::Done | Self::Found(_) => 0,
            Self::Count(_) | Self::SizeBytes(_) | Self::TtlMs(_) | Self::Integer(_) => 0,
            Self::Membership(_) | Self::Score(_) | Self::Rank(_) => 0,
        }
    }
}

impl From<Output> for OpResult {
    fn from(output: Output) -> Self {
        Self { output, ..Self::default() }
    }
}

impl OpResult {
    /// The most memory that a returned element uses, apart from its name and value.
    pub const ELEMENT_OVERHEAD_BYTES: usize = size_of::<(Bytes, Bytes)>();

    /// Whether the key existed before the command.
    pub fn was_present(&self) -> bool {
        self.kind.is_some()
    }

    pub fn is_applied(&self) -> bool {
        !matches!(self.output, Output::Skipped | Output::Failed(_) | Output::Withheld)
    }

    pub fn error(&self) -> Option<CommandError> {
        if let Output::Failed(error) = self.output { Some(error) } else { None }
    }

    /// Returns the size of the names and values.
    pub fn content_bytes(&self) -> usize {
        self.previous.as_ref().map_or(0, Bytes::len) + self.output.content_bytes()
    }

    /// Returns the memory used by the returned value and elements.
    pub fn bytes(&self) -> usize {
        self.content_bytes() + self.output.elements() * Self::ELEMENT_OVERHEAD_BYTES
    }
}
