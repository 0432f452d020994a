//! Versioning with vector clocks (dotted version vectors): a record is a causal context plus the
//! siblings that no write has superseded.
//!
//! A write is identified by a [`Dot`]: an [`Actor`] (one boot of one node) and a count. A
//! [`SiblingSet`] holds a [`Context`], the dots that it has seen, and the siblings that no later
//! write has replaced. Sibling sets from different replicas merge in any order, without
//! coordination. A client receives the context as an opaque [`Token`] and sends it with its next
//! write, which supersedes exactly the values that the client saw.
//!
//! In reading order:
//! - Causality: [`dot`] identifies writes, [`version_vector`] holds causal contexts, and
//!   [`hybrid_clock`] timestamps writes.
//! - Values: [`sibling`] is one written value, [`counter`] holds increments, and [`set`] merges
//!   siblings.
//! - Reads: [`view`] presents a sibling set to a client, [`lww`] picks the winner in
//!   last-write-wins buckets, and [`equal`] handles the duplicates that retried writes leave.
//! - Storage: [`codec`] and [`table`] encode sibling sets, and [`record`] is the unit that a
//!   replica stores. [`shape`] is a sibling set without its values, and [`summary`] decides whether
//!   a record counts as a key.
//! - Writes: [`dot_allocator`] assigns dots (using `lanes` for increments) and validates incoming
//!   contexts. [`token`] encodes a context for clients. [`register`] is the state of atomic
//!   operations ([`crate::atomic`]).
//! - Cleanup: [`prune`] drops obsolete context entries, and [`freeing`] frees expired values.
//! - Redis: [`command`] defines commands, [`redis_value`] derives a key's visible value, and
//!   [`redis_commands`] applies a command to it, using Redis's [`number`] formats. [`sorted_set`]
//!   and [`list`] define the operations of those types. [`collection`] encodes a hash, set, sorted
//!   set or list as JSON, and an [`excerpt`] holds a few elements of a large key.
//! - TTLs: `expiry` has the rules, which use a [`Timeline`] in the sibling set and a
//!   [`WriteTiming`] in each write. `rank` separates the order of writes from their time.
//!
//! Theory: the dot kernel of delta-state CRDTs (Almeida, Shoker, Baquero, "Delta State Replicated
//! Data Types", 2018) used as a multi-value register, and dotted version vectors (Preguiça et al.,
//! 2012).

pub mod codec;
pub mod collection;
pub mod command;
pub mod counter;
pub mod dot;
pub mod dot_allocator;
pub mod equal;
pub mod excerpt;
mod expiry;
pub mod freeing;
pub mod hybrid_clock;
mod lanes;
pub mod list;
pub mod lww;
pub mod number;
#[cfg(feature = "planted-bugs")]
pub mod planted;
pub mod prune;
mod rank;
pub mod record;
pub mod redis_commands;
pub mod redis_value;
pub mod register;
pub mod set;
pub mod shape;
pub mod sibling;
mod sorted;
pub mod sorted_set;
pub mod summary;
pub mod table;
mod timeline;
mod timing;
pub mod token;
pub mod version_vector;
pub mod view;

pub use codec::{CodecError, Digest};
pub use command::{CommandError, Condition, Expiry, KeyCommand, KeyOp, OpResult, Script};
pub use counter::{Counter, Increments};
pub use dot::{Actor, Dot};
pub use dot_allocator::{ContextRefused, DotAllocator, LocalWrite};
pub use equal::EqualSiblings;
pub use excerpt::LazySet;
pub use hybrid_clock::{HybridClock, Timestamp};
pub use lww::Outranked;
pub use record::Record;
pub use redis_commands::{KeyChange, KeyLimits, PendingEntry, RedisKey};
pub use redis_value::RedisType;
pub use register::{Ballot, Register};
pub use set::SiblingSet;
pub use shape::Shape;
pub use sibling::{Payload, Sibling, Ttl};
pub use sorted::SortedMap;
pub use summary::{RecordSummary, Visibility};
pub use table::OmittedElements;
pub use timeline::Timeline;
pub use timing::WriteTiming;
pub use token::{Token, TokenError, TokenKey};
pub use version_vector::Context;
pub use view::{Etag, Group, View, Vtag};

#[cfg(test)]
mod tests;
