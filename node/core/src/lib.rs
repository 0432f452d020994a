//! Kvasir's protocols and data types as pure logic, without I/O.
//!
//! There are no sockets, files, clocks, ambient randomness or async runtime here: callers pass in
//! the time. The same code therefore runs in a node, in the simulation and in unit tests.
//!
//! Suggested reading order:
//!
//! - [`id`] and [`limits`] for identifiers and size limits.
//! - [`version`] and [`atomic`] for the record stored under a key, and atomic operations on it.
//! - [`redis`] for the Redis data types, and [`collection`] for how large ones are kept.
//! - [`ring`] and [`consensus`] for data placement, and how members agree on it.
//! - [`gossip`] for membership and failure detection.
//! - [`cluster_time`] for the time on which members agree.
//! - [`quorum`] for consistency levels.
//! - [`list`] and [`usage`] for listing and counting the keys of a bucket.
//! - [`merkle`] for anti-entropy.
//! - [`reclaim`] for when a tombstone may be erased.
//! - [`glob`] for the patterns of Redis commands.
//! - [`flow`] for flow control.
//! - [`access`] for access control.

pub mod access;
pub mod atomic;
pub mod cluster_time;
pub mod collection;
pub mod consensus;
pub mod date;
pub mod flow;
pub mod glob;
pub mod gossip;
pub mod hinted_handoff;
pub mod id;
pub mod invariants;
pub mod limits;
pub mod list;
pub mod merkle;
pub mod planted;
pub mod quorum;
pub mod reclaim;
pub mod redis;
pub mod ring;
pub mod usage;
pub mod version;
