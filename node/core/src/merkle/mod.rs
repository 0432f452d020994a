//! Anti-entropy with Merkle trees: finds and repairs the differences between two replicas of a
//! partition with little traffic.
//!
//! A node keeps one [`MerkleTree`] over all of its data. Each leaf is the XOR of the keyed digests
//! of its records. The XOR over a subtree is its *sum*. The initiator, [`Exchange`], sends sums,
//! descends where they differ, and compares the digests of single keys there. Only the differing
//! records are transferred, in both directions, and merged. [`respond`] implements the responder.
//! [`ExchangeSchedule`] selects the next peer.
//!
//! Invariants: a missing record is never evidence of deletion, so this module erases nothing. A
//! peer's message of any size costs bounded memory. Parts of a tree that may not match the data are
//! *unverified*: the node reports them as unknown, and peers skip them.
//!
//! Sources: Merkle 1987, as used in Dynamo (DeCandia et al. 2007, section 4.7); Bellare and
//! Micciancio 1997 for leaves that are updated incrementally.
//!
//! # In the node
//!
//! - **Tree** (`tree.rs`): 2^`tree_bits` leaves of 8 bytes. A digest covers (bucket, key, canonical
//!   sibling set). Each leaf covers a hash prefix of fixed length. So every partition is a subtree,
//!   doubling the partitions changes nothing, dropping a range zeroes leaves, and trees of
//!   different depth are compared at the smaller one. Chunks of 256 leaves are allocated on first
//!   use, so memory follows the owned share of the ring.
//! - **Updates** (`replica/merkle_tree.rs`): the storage engine's observer applies each change as
//!   one XOR and a dirty flag. Each flush stores the tree with the table, and startup replays the
//!   log into it, so a crash needs no rebuild. A range is unverified only if it was salvaged,
//!   written while the tree was disabled, or split mid-leaf by a range drop.
//! - **Rebuild and scrub** (`background/merkle_scrub.rs`) are the same procedure. It snapshots the
//!   data and a chunk of the tree at the same instant, and recomputes the leaves from the data. The
//!   XOR of the two is the chunk's error, regardless of later writes. Unverified chunks are
//!   scrubbed immediately, the others once per `scrub_interval`. Ranges that the engine lost stay
//!   unverified until they are dropped.
//! - **Exchange** (`exchange.rs`, driven by `background/anti_entropy.rs`, served by
//!   `peer_service/anti_entropy.rs`): one request carries the sums of all shared partitions.
//!   Differing subtrees are expanded two bits at a time, down to the leaves or until one side is
//!   empty. Key digests follow, then the peer's records, then those local records that still differ
//!   after merging. Pages are 256 KiB. Like any data request, one for keys or records is refused
//!   unless both sides have the same version of the partition's owner list.
//! - **Reads** compare single leaves too: if two owners' leaves match, the second need not look up
//!   the record (`replica/merkle_leaves.rs`).
//! - **Scheduling** (`schedule.rs`): first come replicas that may lack writes for which there is no
//!   hint, then repairs requested by `kvasir repair start` or a `repair` operation, then all peers
//!   in turn.
//! - **Pacing**: while clients are served, each step is followed by a pause of four times its
//!   duration. The receiver of records requests pauses as in hinted handoff (`handoff.rate`).
//!
//! A leaf holds the first 64 bits of the 128-bit digests. This halves the tree in memory and on
//! disk, and different leaves compare equal once in 2^64 comparisons. The hash is XXH3-128 under a
//! key derived from the cluster's secret. It need not be cryptographic, since no digest leaves the
//! cluster.
//!
//! With a tree, crash recovery must read the old value of every replayed record. Records are
//! collected until they fill a memtable and looked up in key order, so each table block is read
//! once for all of its records.

mod checkpoint;
mod digest;
mod exchange;
mod known;
mod message;
mod pacing;
mod position;
mod range_state;
pub mod respond;
mod schedule;
mod tree;

pub use checkpoint::RestoreOutcome;
pub use digest::{KeyDigest, TreeKey};
pub use exchange::{
    Exchange, ExchangeLimits, ExchangeStats, ExchangeStep, KeySpan, MergeOutcome,
    PartitionComparison, SpanListing,
};
pub use known::Known;
pub use message::{
    KeyRecord, Malformed, MerkleReply, MerkleRequest, PAGE_BYTES, RangeDigests, SumVerdict,
};
pub use pacing::step_pause_ms;
pub use position::{BITS_MAX, BITS_MIN, Subtree, encode_sort_key};
pub use range_state::range_state;
pub use schedule::{
    ExchangeCause, ExchangeJob, ExchangeSchedule, ExchangeSummary, Neighbours, RepairRound,
    RepairScope, ScheduleMetrics, UrgentPeer,
};
pub use tree::{CHUNK_LEAVES, ChunkSnapshot, MerkleTree, RangeEdge, StaleSnapshot};

#[cfg(test)]
mod tests;
