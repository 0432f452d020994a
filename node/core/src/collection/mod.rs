//! Large collections: hashes, sets, sorted sets and lists that are stored and sent as changes.
//!
//! Such a key is still one record, and merges like any other. A write marks it once it is large,
//! and from then on:
//!
//! - a replica keeps it decoded, as a [`Collection`];
//! - a change appends a patch to its stored form ([`crate::version::pieces`]);
//! - where a protocol sends the whole record, it sends a [`catch_up`]: a patch from a version in
//!   the receiver's `history`.
//!
//! All three only save work. Each yields exactly the record that the plain way would, and checks
//! that by its digest, so no rule of merging, repair or Paxos depends on them.

pub mod catch_up;
mod history;
mod stored;
#[cfg(test)]
mod tests;

pub use stored::{Collection, NextVersion, encode};
