//! Anti-entropy with Merkle trees: finds and repairs the differences between two replicas of a
//! partition with little traffic.
//!
//! A node keeps one [`Tree`] over all that it stores: 2^bits leaves, each the XOR of a keyed digest of
//! every key under it and of the whole set stored there. Because leaves stand at a fixed depth of the
//! hash, a partition of any k is a subtree, a dropped range is a range of leaves, and trees of different
//! depth compare at the smaller one. [`Exchange`] is the side that begins: it sends sums, goes down only
//! where they differ, compares the digests of single keys there, and moves only the sets that differ, in
//! both directions, by merge. [`respond`] is the other side. [`Schedule`] says whom to compare with next.
//!
//! Invariants: absence is never evidence of deletion, since nothing here erases; a message of any size
//! from a peer costs bounded memory; whoever cannot vouch for a part of its tree says so and is left alone
//! there. Source: Merkle 1987 as used in Dynamo (DeCandia et al. 2007, section 4.7); leaves that are sums
//! and can be changed in place: Bellare and Micciancio 1997.
//!
//! # How it runs
//!
//! - **The tree** (`tree.rs`): 2^`tree_bits` leaves of 8 bytes, a leaf the XOR over its keys of a keyed hash of
//!   (bucket, key, canonical set). The depth is one of hash bits, so a partition of any k is a subtree, doubling k
//!   changes nothing, a range drop zeroes leaves, and trees of different depth compare at the smaller one. Chunks of
//!   256 leaves exist only where a key is: a node takes the share of the ring that it owns.
//! - **Kept by the engine's observer** (`replica/merkle_tree.rs`): a change is one XOR and a mark. Each flush stores the
//!   tree with the table; a start replays the log into it. So a crash costs no rebuild. Only what was salvaged,
//!   stored while the tree was off, or cut by a drop in the middle of a leaf is *in doubt*: a node says so when
//!   asked and is left alone there.
//! - **Rebuild and scrub are one thing** (`background/merkle_scrub.rs`): a snapshot and a chunk of the tree are taken at
//!   one instant; the data of the snapshot is read; the XOR of both is what the chunk is wrong by, however much was
//!   written meanwhile. What is in doubt is done at once, the rest once per `scrub_interval`. Ranges that the engine
//!   lost stay in doubt until they are dropped.
//! - **The exchange** (`exchange.rs`, driven by `background/anti_entropy.rs`, answered by `peer_service/anti_entropy.rs`): sums of all
//!   shared partitions in one question; two bits deeper where they differ, down to leaves or to where one side has
//!   nothing; there digests of keys; then the sets, the other side's first, the own ones only where the merge is not
//!   what the other has. Pages of 256 KiB; keys and sets only under the partition's entry, as any data request.
//! - **Reads** compare single leaves too, to spare the second owner a lookup (`replica/merkle_leaves.rs`).
//! - **Who is next** (`schedule.rs`): a node back after longer than hints last, or while hints were dropped; then
//!   what `kvasir repair start` or a `repair` operation asks for; then everyone in turn.
//! - **Pace**: after each step a rest of four times what it took while clients are served; a receiver of sets asks
//!   for pauses as in a handoff (`handoff.rate`).
//!
//! A leaf holds the first 64 bits of a 128-bit digest: two different leaves are taken for equal once in 2^64
//! comparisons, and it halves memory and sidecar. The hash is XXH3-128 under a secret drawn from the cluster's, not
//! a cryptographic one, since no digest leaves the cluster.
//!
//! A start after a crash reads the old value of every replayed record, which a start without a tree does not.
//! Records wait until there is a memtable of them and are looked up in the order of their keys, so each block of a
//! table is read once for all records in it.

mod checkpoint;
mod digest;
mod exchange;
mod message;
mod pacing;
mod position;
pub mod respond;
mod schedule;
mod state;
mod tree;

pub use checkpoint::Restored;
pub use digest::{KeyDigest, TreeKey};
pub use exchange::{Compared, Exchange, Limits, Listed, Merged, Span, Step, Tally};
pub use message::{Answer, Ask, Held, Malformed, PAGE_BYTES, Piece, Verdict};
pub use pacing::rest_ms;
pub use position::{BITS_MAX, BITS_MIN, Node, place};
pub use schedule::{Cause, Job, Metrics, Neighbours, Past, Round, Schedule, Scope};
pub use state::state;
pub use tree::{CHUNK_LEAVES, Cut, Edge, Stale, Tree};

#[cfg(test)]
mod tests;
