//! The Merkle tree over all data of one node, updated in place by each write.
//!
//! It has 2^bits leaves of 8 bytes, in chunks of [`CHUNK_LEAVES`] that are allocated on first use.
//! Memory follows the owned share of the ring, up to 8 bytes * 2^bits plus a directory. A change is
//! one lock-free XOR and sets the chunk's dirty flag, so writers of different keys do not wait for
//! each other. The flags share one compact array, so a write has one cache miss instead of two.
//! Readers recompute the *sums* (XOR of all leaves) of dirty chunks. A concurrent reader may get a
//! slightly stale sum, which only makes it descend and find no difference.
//!
//! Invariant: a leaf is the XOR of its keys' digests, except in *unverified* chunks: those that
//! could not be restored, or in which a range drop split a leaf. A wrong leaf stays wrong by the
//! same XOR regardless of later writes, so [`MerkleTree::snapshot_chunk`] and
//! [`MerkleTree::reconcile`] can repair it while writers run.

use super::position::{BITS_MAX, BITS_MIN, Subtree};
use std::collections::BTreeSet;
use std::ops::{Deref, DerefMut};
use std::sync::atomic::{
    AtomicBool, AtomicU64, AtomicUsize,
    Ordering::{AcqRel, Acquire, Relaxed, Release},
    fence,
};
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};

pub const CHUNK_LEAVES: usize = 1 << CHUNK_BITS;
const CHUNK_BITS: u8 = 8;

pub(super) struct Chunk {
    leaves: [AtomicU64; CHUNK_LEAVES],
}

/// The overhead per chunk, allocated or not: its pointer, dirty flag and cached sum.
const DIRECTORY_BYTES: usize = size_of::<OnceLock<Box<Chunk>>>() + size_of::<AtomicBool>() + 8;

#[derive(Debug, Default)]
pub(super) struct UnverifiedChunks {
    pub(super) chunks: BTreeSet<u32>,
    /// The number of range drops so far. A drop invalidates earlier snapshots.
    drops: u64,
}

/// Holds the lock on the unverified chunks, and updates the sequence lock on release.
pub(super) struct UnverifiedGuard<'a> {
    unverified: MutexGuard<'a, UnverifiedChunks>,
    sequence: &'a AtomicU64,
}

impl Deref for UnverifiedGuard<'_> {
    type Target = UnverifiedChunks;

    fn deref(&self) -> &UnverifiedChunks {
        &self.unverified
    }
}

impl DerefMut for UnverifiedGuard<'_> {
    fn deref_mut(&mut self) -> &mut UnverifiedChunks {
        &mut self.unverified
    }
}

impl Drop for UnverifiedGuard<'_> {
    fn drop(&mut self) {
        if self.unverified.chunks.is_empty() {
            self.sequence.fetch_add(1, Release);
        }
    }
}

pub struct MerkleTree {
    bits: u8,
    pub(super) chunks: Box<[OnceLock<Box<Chunk>>]>,
    /// Per chunk, whether a leaf changed since the sum was cached.
    dirty: Box<[AtomicBool]>,
    sums: Mutex<Box<[u64]>>,
    allocated: AtomicUsize,
    unverified: Mutex<UnverifiedChunks>,
    /// A sequence lock that lets `trusted_leaf` avoid the `unverified` mutex. Odd while that mutex
    /// is held or any chunk is unverified.
    sequence: AtomicU64,
}

/// A bound of a dropped range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RangeEdge {
    pub hash: u64,
    /// Whether the bound sorts before every key with this hash.
    pub before_all: bool,
}

#[derive(Debug, Clone)]
pub struct ChunkSnapshot {
    chunk: u32,
    leaves: Vec<u64>,
    drops: u64,
}

/// A range was dropped after the snapshot. Nothing was reconciled; take a new snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a key range was dropped concurrently")]
pub struct StaleSnapshot;

impl std::fmt::Debug for MerkleTree {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Tree({} bits, {} bytes)", self.bits, self.memory_bytes())
    }
}

impl Chunk {
    fn new() -> Box<Self> {
        Box::new(Self { leaves: std::array::from_fn(|_| AtomicU64::new(0)) })
    }

    pub(super) fn leaves(&self) -> [u64; CHUNK_LEAVES] {
        std::array::from_fn(|leaf| self.leaves[leaf].load(Relaxed))
    }
}

impl MerkleTree {
    /// Creates an empty tree. `bits` is clamped to [`BITS_MIN`] and [`BITS_MAX`].
    pub fn new(bits: u8) -> Self {
        let bits = bits.clamp(BITS_MIN, BITS_MAX);
        let count = 1_usize << (bits - CHUNK_BITS);
        Self {
            bits,
            chunks: (0..count).map(|_| OnceLock::new()).collect(),
            dirty: (0..count).map(|_| AtomicBool::new(false)).collect(),
            sums: Mutex::new(vec![0; count].into()),
            allocated: AtomicUsize::new(0),
            unverified: Mutex::default(),
            sequence: AtomicU64::new(0),
        }
    }

    /// Returns the depth of the leaves.
    pub fn bits(&self) -> u8 {
        self.bits
    }

    /// Returns the number of chunks, allocated or not.
    pub fn chunk_count(&self) -> u32 {
        self.chunks.len() as u32
    }

    pub fn chunk_node(&self, chunk: u32) -> Subtree {
        Subtree { depth: self.bits - CHUNK_BITS, index: chunk }
    }

    pub fn memory_bytes(&self) -> u64 {
        let directory = self.chunks.len() * DIRECTORY_BYTES;
        (directory + self.allocated.load(Relaxed) * size_of::<Chunk>()) as u64
    }

    pub fn memory_limit(bits: u8) -> u64 {
        let chunks = 1_u64 << (bits.clamp(BITS_MIN, BITS_MAX) - CHUNK_BITS);
        chunks * (DIRECTORY_BYTES + size_of::<Chunk>()) as u64
    }

    fn leaf_of(&self, hash: u64) -> (usize, usize) {
        let leaf = (hash >> (64 - u32::from(self.bits))) as usize;
        (leaf >> CHUNK_BITS, leaf % CHUNK_LEAVES)
    }

    fn chunk(&self, chunk: usize) -> &Chunk {
        self.chunks[chunk].get_or_init(|| {
            self.allocated.fetch_add(1, Relaxed);
            Chunk::new()
        })
    }

    pub(super) fn unverified(&self) -> UnverifiedGuard<'_> {
        let unverified = self.unverified.lock().unwrap_or_else(PoisonError::into_inner);
        self.sequence.fetch_or(1, Relaxed);
        fence(Release);
        UnverifiedGuard { unverified, sequence: &self.sequence }
    }

    /// Applies a key's change. `delta` is the XOR of its old and new contributions to the leaf.
    pub fn toggle(&self, hash: u64, delta: u64) {
        if delta != 0 {
            let (chunk, leaf) = self.leaf_of(hash);
            self.toggle_at(chunk, leaf, delta);
        }
    }

    pub(super) fn toggle_leaf(&self, leaf: usize, delta: u64) {
        self.toggle_at(leaf >> CHUNK_BITS, leaf % CHUNK_LEAVES, delta);
    }

    fn toggle_at(&self, chunk: usize, leaf: usize, delta: u64) {
        self.chunk(chunk).leaves[leaf].fetch_xor(delta, Release);
        self.dirty[chunk].store(true, Release);
    }

    /// Loads a leaf that is about to change, so that the cache miss overlaps with other work.
    #[inline]
    pub fn prefetch(&self, hash: u64) {
        let (chunk, leaf) = self.leaf_of(hash);
        if let Some(chunk) = self.chunks[chunk].get() {
            std::hint::black_box(chunk.leaves[leaf].load(Relaxed));
        }
    }

    /// Returns the leaf of a hash, or `None` if it is unverified. A reader that observes a change
    /// in the leaf also observes everything that happened before that change.
    pub fn trusted_leaf(&self, hash: u64) -> Option<u64> {
        let (chunk, leaf) = self.leaf_of(hash);
        let read = || self.chunks[chunk].get().map_or(0, |chunk| chunk.leaves[leaf].load(Acquire));
        let (before, value) = (self.sequence.load(Acquire), read());
        if before.is_multiple_of(2) && self.sequence.load(Acquire) == before {
            return Some(value);
        }
        // Read under the lock, because drops and repairs change leaves and `unverified` together.
        let unverified = self.unverified.lock().unwrap_or_else(PoisonError::into_inner);
        (!unverified.chunks.contains(&(chunk as u32))).then(read)
    }

    /// Returns the sum of a subtree. A subtree below the leaves gets its leaf's sum.
    pub fn sum(&self, node: Subtree) -> u64 {
        let node = if node.depth > self.bits { node.ancestor(self.bits) } else { node };
        let (first, last) = node.range();
        let ((from, first_leaf), (to, last_leaf)) = (self.leaf_of(first), self.leaf_of(last));
        if from == to && node.depth > self.bits - CHUNK_BITS {
            let leaves = self.chunks[from].get().map(|chunk| &chunk.leaves[first_leaf..=last_leaf]);
            return leaves.into_iter().flatten().fold(0, |sum, leaf| sum ^ leaf.load(Relaxed));
        }
        let mut sums = self.sums.lock().unwrap_or_else(PoisonError::into_inner);
        (from..=to).fold(0, |sum, at| {
            // A leaf that changes after the flag was cleared sets it again.
            if self.dirty[at].load(Relaxed) && self.dirty[at].swap(false, AcqRel) {
                let leaves = self.chunks[at].get().into_iter().flat_map(|chunk| chunk.leaves());
                sums[at] = leaves.fold(0, |sum, leaf| sum ^ leaf);
            }
            sum ^ sums[at]
        })
    }

    fn chunks_of(&self, node: Subtree) -> std::ops::RangeInclusive<u32> {
        let (first, last) = node.range();
        self.leaf_of(first).0 as u32..=self.leaf_of(last).0 as u32
    }

    pub fn is_verified(&self, node: Subtree) -> bool {
        self.unverified().chunks.range(self.chunks_of(node)).next().is_none()
    }

    pub fn mark_unverified(&self, node: Subtree) {
        let chunks = self.chunks_of(node);
        self.unverified().chunks.extend(chunks);
    }

    /// Returns the number of unverified chunks, and the first one at or after `from`.
    pub fn unverified_chunks(&self, from: u32) -> (usize, Option<u32>) {
        let unverified = self.unverified();
        (unverified.chunks.len(), unverified.chunks.range(from..).next().copied())
    }

    /// Records that all keys between the edges were dropped. `None` for `to` means the end of the
    /// ring. A chunk becomes unverified if an edge splits one of its leaves.
    pub fn drop_range(&self, from: RangeEdge, to: Option<RangeEdge>) {
        let mut unverified = self.unverified();
        unverified.drops += 1;
        let width = 64 - u32::from(self.bits);
        let splits_leaf = |edge: RangeEdge| !edge.before_all || edge.hash.trailing_zeros() < width;
        let leaf = |edge: RangeEdge| edge.hash >> width;
        // Leaves [first, end) are dropped entirely.
        let first = leaf(from) + u64::from(splits_leaf(from));
        let end = to.map_or(1 << self.bits, leaf);
        let splitting = std::iter::once(from).chain(to).filter(|edge| splits_leaf(*edge));
        unverified.chunks.extend(splitting.map(|edge| (leaf(edge) >> CHUNK_BITS) as u32));
        for at in first..end {
            let (chunk, leaf) = ((at >> CHUNK_BITS) as usize, at as usize % CHUNK_LEAVES);
            if let Some(allocated) = self.chunks[chunk].get() {
                allocated.leaves[leaf].store(0, Relaxed);
                self.dirty[chunk].store(true, Release);
            }
        }
        let fully_dropped = first.div_ceil(CHUNK_LEAVES as u64) as u32..(end >> CHUNK_BITS) as u32;
        unverified.chunks.retain(|chunk| !fully_dropped.contains(chunk));
    }

    /// Copies a chunk's leaves. The data must be snapshotted at the same instant.
    pub fn snapshot_chunk(&self, chunk: u32) -> ChunkSnapshot {
        let drops = self.unverified().drops;
        let leaves = match self.chunks[chunk as usize].get() {
            Some(chunk) => chunk.leaves().to_vec(),
            None => vec![0; CHUNK_LEAVES],
        };
        ChunkSnapshot { chunk, leaves, drops }
    }

    /// Compares a snapshot with the leaves `recomputed` from the data of the same instant. Corrects
    /// and returns the wrong leaves, and marks the chunk as verified.
    pub fn reconcile(
        &self,
        snapshot: &ChunkSnapshot,
        recomputed: &[u64; CHUNK_LEAVES],
    ) -> Result<Vec<Subtree>, StaleSnapshot> {
        let mut unverified = self.unverified();
        if unverified.drops != snapshot.drops {
            return Err(StaleSnapshot);
        }
        let mut wrong = Vec::new();
        for (leaf, (recorded, actual)) in snapshot.leaves.iter().zip(recomputed).enumerate() {
            if recorded != actual {
                self.toggle_at(snapshot.chunk as usize, leaf, recorded ^ actual);
                let index = (snapshot.chunk << CHUNK_BITS) + leaf as u32;
                wrong.push(Subtree { depth: self.bits, index });
            }
        }
        unverified.chunks.remove(&snapshot.chunk);
        Ok(wrong)
    }
}

impl ChunkSnapshot {
    /// Returns the index of a hash's leaf within its chunk.
    pub fn leaf_of(&self, tree: &MerkleTree, hash: u64) -> usize {
        tree.leaf_of(hash).1
    }
}
