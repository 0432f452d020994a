//! What commands do with a key, step by step, and what each step tells.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::redis_value::Kind;

/// How long a key is to live.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Until {
    /// As long as it did; for ever if it was not there.
    Kept,
    /// For ever.
    Ever,
    /// Until this moment, in Unix milliseconds.
    Time(u64),
}

/// When a step is taken.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Only {
    /// Always.
    Always,
    /// If the key is not there.
    Absent,
    /// If it is.
    Present,
    /// If it is there and lives for ever.
    Endless,
    /// If it is there and ends.
    Ending,
    /// If it is there and would end later than now. One that lives for ever would not.
    Later,
    /// If it is there and would end earlier than now. One that lives for ever would.
    Earlier,
    /// If it ends already, and would end earlier.
    EndingEarlier,
}

/// What a step does. The order of variants is how they travel.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum What {
    /// Nothing: it looks.
    Look,
    /// Gives the key a value.
    Set(Bytes, Until),
    /// Deletes the key.
    Delete,
    /// Writes from a place on, which may lie behind the end of the value; none: at its end.
    Write(Option<u64>, Bytes),
    /// Says how long the key lives.
    Live(Until),
    /// Adds to a whole number: that of the key, or of a field.
    Add(Option<Bytes>, i64),
    /// The same with a fraction.
    AddFraction(Option<Bytes>, Bytes),
    /// Looks at the parts of a hash or a set that have these names, or at all.
    Parts(Kind, Option<Vec<Bytes>>),
    /// Gives fields of a hash their values.
    Fields(Vec<(Bytes, Bytes)>),
    /// Gives a field its value if it has none.
    NewField(Bytes, Bytes),
    /// Adds members to a set.
    Members(Vec<Bytes>),
    /// Takes away the parts of a hash or a set that have these names.
    Remove(Kind, Vec<Bytes>),
    /// Takes away so many members of a set, chosen by a number that was drawn for it.
    Pop(u64, u64),
    /// Shows a fingerprint of the key's state. This step and those below exist only in atomic operations, whose
    /// coordinator takes them.
    Watch,
    /// Ends the request, with nothing done, unless the key still has this fingerprint.
    Unchanged(Bytes),
    /// Runs a script, and shows its encoded reply.
    Script(Box<Script>),
}

/// A Lua script on one key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Script {
    pub source: Bytes,
    /// How often the key stands in `KEYS`.
    pub keys: u32,
    /// `ARGV`.
    pub args: Vec<Bytes>,
    /// Whether its commands may change the key.
    pub may_write: bool,
    /// For `math.random`.
    pub seed: u64,
}

impl What {
    /// Whether it changes nothing.
    pub fn looks(&self) -> bool {
        matches!(self, Self::Look | Self::Parts(..))
    }

    /// Whether it has no meaning unless it is atomic.
    pub fn is_only_atomic(&self) -> bool {
        matches!(self, Self::Watch | Self::Unchanged(_) | Self::Script(_))
    }
}

/// One step of a change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Step {
    /// What it does.
    pub what: What,
    /// When.
    pub only: Only,
    /// Whether the value of before is wanted, and not only its length.
    pub shows: bool,
}

impl Step {
    /// Whether what it writes, or whether it writes, depends on what the key holds in a way that no merge can preserve.
    pub fn is_conditional(&self) -> bool {
        match self.what {
            What::Look | What::Parts(..) => false,
            What::Add(..) | What::Fields(_) | What::Members(_) | What::Remove(..) => false,
            What::Set(_, until) => self.only != Only::Always || self.shows || until == Until::Kept,
            What::Delete | What::Live(_) => self.shows,
            What::Write(..) | What::AddFraction(..) | What::NewField(..) | What::Pop(..) => true,
            What::Watch | What::Unchanged(_) | What::Script(_) => true,
        }
    }
}

/// Why a step was not taken.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Wrong {
    /// The key is of another type.
    Type,
    /// It holds no whole number.
    Number,
    /// It holds no number.
    Fraction,
    /// The sum would have more than 64 bits.
    Overflow,
    /// The sum would have no end.
    Endless,
    /// The value would exceed its size limit.
    Length,
    /// The hash or set would be larger than one may be.
    Size,
}

/// What a step found and did.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Told {
    /// Whether the key was there.
    pub present: bool,
    /// Its value, where it was wanted; after a step that adds to a number, that number.
    pub value: Option<Bytes>,
    /// When it was to end, in Unix milliseconds.
    pub ends_ms: Option<u64>,
    /// Whether the step was taken.
    pub done: bool,
    /// Bytes of the value afterwards, or parts of the hash or set.
    pub length: u64,
    /// What the key was.
    pub kind: Option<Kind>,
    /// The parts that were looked at or taken away, as they were. A member has an empty value, and what is not there none.
    pub parts: Vec<(Bytes, Option<Bytes>)>,
    /// How many parts came or went.
    pub changed: u64,
    /// Why the step was not taken, where the key does not allow it.
    pub wrong: Option<Wrong>,
}

impl Told {
    /// The memory that each of [`Self::parts`] takes beside its name and value.
    pub const PART_BYTES: usize = size_of::<(Bytes, Option<Bytes>)>();

    /// Stands for the result of a read that was skipped for lack of memory. Nodes of earlier
    /// versions report it as a size error.
    pub fn withheld() -> Self {
        Self { wrong: Some(Wrong::Size), length: u64::MAX, ..Self::default() }
    }

    /// Whether it is [`Self::withheld`].
    pub fn is_withheld(&self) -> bool {
        self.length == u64::MAX
    }

    /// The memory of what it shows.
    pub fn bytes(&self) -> usize {
        let part = |(name, value): &(Bytes, Option<Bytes>)| {
            Self::PART_BYTES + name.len() + value.as_ref().map_or(0, Bytes::len)
        };
        self.value.as_ref().map_or(0, Bytes::len) + self.parts.iter().map(part).sum::<usize>()
    }
}
