//! Versioning with vector clocks (dotted version vectors): a record is a causal context plus the
//! siblings that no write has superseded.
//!
//! A write is named by a [`Dot`]: an [`Actor`] (one start of one node) and a count. A
//! [`SiblingSet`] holds the dots it has heard of, its [`Context`], and the siblings among them that
//! no write has seen and replaced. Sets from different replicas are merged without coordination and
//! in any order; the client gets the context back as an opaque [`Token`] and sends it with its next
//! write, which supersedes exactly what the client saw.
//!
//! Reading order: [`dot`] names writes, [`version_vector`] collects names, [`hybrid_clock`] orders them for
//! people, [`sibling`] is one written value, [`counter`] are increments, [`set`] merges, [`view`] shows a set to a client,
//! [`lww`] is the reading rule of last-write-wins buckets, [`equal`] how a repeated write leaves no shadow. [`codec`] and
//! [`table`] lay sets out as bytes, [`record`] is what a replica stores, [`mint`] makes new dots (those of increments on
//! `lanes`) and judges incoming contexts, [`token`] carries a context through a client, [`shape`] is a set without its
//! values, [`prune`] drops what a context need not say any more, [`freeing`] frees expired values, and [`summary`]
//! tells whether a record counts as a key. [`register`] is the state of atomic operations ([`crate::atomic`]).
//!
//! Redis commands: [`step`] says what one does, [`redis_value`] what a key shows, and [`redis_commands`] runs the one on the other, with
//! the [`number`]s of Redis. [`collection`] is a hash or a set as one value, and an [`excerpt`] a few of its parts.
//! `expiry` is the rule for TTLs, which needs a [`Timeline`] in the set and a [`Timing`] in each write.
//!
//! Theory: the dot kernel of delta-state CRDTs (Almeida, Shoker, Baquero, "Delta State Replicated
//! Data Types", 2018) used as a multi-value register, and dotted version vectors (Preguiça et al.,
//! 2012).

pub mod codec;
pub mod collection;
pub mod counter;
pub mod dot;
pub mod equal;
pub mod excerpt;
mod expiry;
pub mod freeing;
pub mod hybrid_clock;
mod lanes;
pub mod lww;
pub mod mint;
pub mod number;
pub mod prune;
pub mod record;
pub mod redis_commands;
pub mod redis_value;
pub mod register;
pub mod set;
pub mod shape;
pub mod sibling;
mod sorted;
pub mod step;
pub mod summary;
pub mod table;
mod timeline;
mod timing;
pub mod token;
pub mod version_vector;
pub mod view;

pub use codec::{CodecError, Digest};
pub use counter::{Counter, Counts};
pub use dot::{Actor, Dot};
pub use equal::Equals;
pub use excerpt::LazySet;
pub use hybrid_clock::{HybridClock, Stamp};
pub use lww::Outranked;
pub use mint::{ContextRefused, Minted, Minter};
pub use record::Record;
pub use redis_commands::{Change, Key, Leaf};
pub use redis_value::Kind;
pub use register::{Ballot, Register};
pub use set::SiblingSet;
pub use shape::Shape;
pub use sibling::{Life, Payload, Sibling};
pub use sorted::SortedMap;
pub use step::{Only, Script, Step, Told, Until, What, Wrong};
pub use summary::{Summary, Visible};
pub use table::Omitted;
pub use timeline::Timeline;
pub use timing::Timing;
pub use token::{Token, TokenError, TokenKey};
pub use version_vector::Context;
pub use view::{Etag, Group, View, Vtag};

#[cfg(test)]
mod tests;
