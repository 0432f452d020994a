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
//!   siblings. All use [`SortedMap`], so that a merge costs as much as what it is given.
//! - Reads: [`view`] presents a sibling set to a client, [`lww`] picks the winner in
//!   last-write-wins buckets, and [`equal`] handles the duplicates that retried writes leave.
//! - Storage: [`codec`] encodes sibling sets, and [`record`] is the unit that a replica stores.
//!   [`shape`] is a sibling set without its values.
//! - Large collections: `entries` hashes them, a `patch` leads from one version to another, and
//!   [`pieces`] is their stored form.
//! - Writes: [`dot_allocator`] assigns dots (using `lanes` for increments) and validates incoming
//!   contexts. [`token`] encodes a context for clients. [`register`] is the state of atomic
//!   operations ([`crate::atomic`]).
//! - Records that replace each other: [`versioned`] is a key that a leader writes, and [`batch`]
//!   that leader's journal.
//! - Cleanup: [`prune`] drops obsolete context entries.
//! - TTLs: a [`Timeline`] holds the times that expiry needs. `rank` separates the order of writes
//!   from their time.
//!
//! This module stores and merges the entries of Redis keys. What they mean is in [`crate::redis`].
//!
//! Theory: the dot kernel of delta-state CRDTs (Almeida, Shoker, Baquero, "Delta State Replicated
//! Data Types", 2018) used as a multi-value register, and dotted version vectors (Preguiça et al.,
//! 2012).

pub mod batch;
pub mod codec;
pub mod counter;
pub mod dot;
pub mod dot_allocator;
mod entries;
pub mod equal;
pub mod hybrid_clock;
mod lanes;
pub mod list_items;
pub mod lww;
mod patch;
pub mod pieces;
pub mod prune;
pub(crate) mod rank;
pub(crate) mod reader;
pub mod record;
mod redis_type;
pub mod register;
pub mod set;
pub mod shape;
pub mod sibling;
mod siblings;
pub(crate) mod sorted;
pub(crate) mod timeline;
pub mod token;
pub mod version_vector;
pub mod versioned;
pub mod view;

pub use batch::{Batch, BatchInfo, Position};
pub use codec::Digest;
pub use counter::{Counter, Increments};
pub use dot::{Actor, Dot};
pub use dot_allocator::{ContextRefused, DotAllocator, LocalWrite};
pub use equal::EqualSiblings;
pub use hybrid_clock::{HybridClock, Timestamp};
pub use list_items::ListItems;
pub use lww::Outranked;
pub use pieces::Trailer;
pub use reader::CodecError;
pub use record::Record;
pub use redis_type::RedisType;
pub use register::Ballot;
pub use set::{Form, Register, SiblingSet};
pub use shape::Shape;
pub use sibling::{Payload, Sibling, Ttl};
pub use siblings::{SiblingSummary, Siblings};
pub use sorted::{SortedMap, Summary};
pub use timeline::Timeline;
pub use token::{Token, TokenError, TokenKey};
pub use version_vector::Context;
pub use versioned::{Version, Versioned};
pub use view::{Etag, Group, View, Vtag};

#[cfg(test)]
pub(crate) mod tests;
