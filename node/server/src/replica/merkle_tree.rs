//! The Merkle tree of this node's data, maintained as the engine's observer. It sees every change
//! in apply order and is saved with each flush; later changes are replayed at startup.
//!
//! Only a record's canonical sibling set is hashed, not its replica-local metadata. The digest key
//! comes from the cluster document, read from the member file before the store opens. A change that
//! arrives before the key is known marks its part of the tree as unverified.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use kvasir_core::merkle::{
    CHUNK_LEAVES, KeyDigest, MerkleTree, RangeEdge, RestoreOutcome, StaleSnapshot, Subtree, TreeKey,
};
use kvasir_core::version::{Payload, Record};
use kvasir_storage::{Chunk, Observer, ReadError, Snapshot, Store, TableKey};

use crate::planted::{Bug, is_planted};

/// Maximum keys and bytes per read while verifying a chunk (a fixed group of leaves).
const SCAN_STEP: (usize, usize) = (1_024, 1 << 20);

#[derive(Debug)]
pub struct MerkleIndex {
    /// A disabled tree ignores all changes, and none of it is verified.
    enabled: bool,
    tree: MerkleTree,
    key: OnceLock<TreeKey>,
    /// Changes applied since startup, including replayed ones.
    pub changes: AtomicU64,
    /// Unverified chunks that were rebuilt from the data.
    pub rebuilt: AtomicU64,
    /// Verified leaves that turned out to be wrong and were repaired.
    pub leaves_repaired: AtomicU64,
    /// Chunks that were compared with the data.
    pub checked: AtomicU64,
    /// Lookups avoided in peers' digest reads, because the leaves were equal.
    pub lookups_avoided: AtomicU64,
}

/// The result of verifying one chunk.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChunkCheck {
    pub rebuilt: bool,
    pub wrong_leaves: Vec<Subtree>,
    pub keys: u64,
}

/// A chunk could not be verified, and is unchanged.
#[derive(Debug, thiserror::Error)]
pub enum VerifyError {
    /// The data is corrupt, or the engine is busy.
    #[error("{0}")]
    Read(#[from] ReadError),
    /// A range was dropped during verification. Retry.
    #[error("{0}")]
    Stale(#[from] StaleSnapshot),
    /// This node belongs to no cluster yet.
    #[error("the Merkle tree's hash key is not known yet")]
    NoKey,
}

impl MerkleIndex {
    /// Creates an empty tree with 2^`bits` leaves. `secret` is the cluster's, if already known.
    pub fn new(enabled: bool, bits: u8, secret: Option<[u8; 32]>) -> Self {
        let bits = if enabled { bits } else { 0 };
        let index = Self {
            enabled,
            tree: MerkleTree::new(bits),
            key: OnceLock::new(),
            changes: AtomicU64::new(0),
            rebuilt: AtomicU64::new(0),
            leaves_repaired: AtomicU64::new(0),
            checked: AtomicU64::new(0),
            lookups_avoided: AtomicU64::new(0),
        };
        if !enabled {
            index.tree.mark_unverified(Subtree { depth: 0, index: 0 });
        }
        if let Some(secret) = secret {
            index.set_secret(&secret);
        }
        index
    }

    pub fn disabled() -> Self {
        Self::new(false, 0, None)
    }

    pub fn is_enabled(&self) -> bool {
        self.enabled
    }

    /// Sets the cluster's secret, which never changes.
    pub fn set_secret(&self, secret: &[u8; 32]) {
        self.key.get_or_init(|| TreeKey::new(secret));
    }

    pub fn tree(&self) -> &MerkleTree {
        &self.tree
    }

    /// Returns the sum of a subtree, or `None` if it is not verified.
    pub fn sum(&self, subtree: Subtree) -> Option<u64> {
        let verified =
            self.enabled && subtree.depth <= self.tree.bits() && self.tree.is_verified(subtree);
        verified.then(|| self.tree.sum(subtree))
    }

    /// Returns the digest of a stored record, or `None` if the record is invalid or the digest key
    /// is not known yet.
    pub fn digest(&self, encoded_key: &[u8], record: &[u8]) -> Option<KeyDigest> {
        let set = Record::compared_bytes(record)?;
        if is_planted(Bug::TombstonesUnseen) && is_deleted(record) {
            return None;
        }
        Some(self.key.get()?.digest(encoded_key, set))
    }

    fn leaf_contribution(&self, key: &TableKey, record: &[u8]) -> u64 {
        self.digest(key.as_bytes(), record).map_or(0, KeyDigest::leaf)
    }

    /// Compares one chunk of the tree with the data and corrects it, without blocking writers.
    pub async fn verify_chunk(
        &self,
        store: &Store,
        chunk: u32,
        on_record: impl Fn(&TableKey, &[u8]),
    ) -> Result<ChunkCheck, VerifyError> {
        if self.key.get().is_none() {
            return Err(VerifyError::NoKey);
        }
        let node = self.tree.chunk_node(chunk);
        let rebuilt = !self.tree.is_verified(node);
        let (snapshot, tree_snapshot) = store.snapshot_with(|| self.tree.snapshot_chunk(chunk));
        let (mut computed, mut keys) = ([0; CHUNK_LEAVES], 0);
        let mut from = None;
        loop {
            let batch = scan(store, &snapshot, node, (from.as_ref(), None), SCAN_STEP).await?;
            for (key, record) in &batch.entries {
                on_record(key, record);
                computed[tree_snapshot.leaf_of(&self.tree, key.hash())] ^=
                    self.leaf_contribution(key, record);
            }
            keys += batch.entries.len() as u64;
            from = batch.next;
            if from.is_none() {
                break;
            }
        }
        let wrong_leaves = self.tree.reconcile(&tree_snapshot, &computed)?;
        self.checked.fetch_add(1, Relaxed);
        match rebuilt {
            true => self.rebuilt.fetch_add(1, Relaxed),
            false => self.leaves_repaired.fetch_add(wrong_leaves.len() as u64, Relaxed),
        };
        Ok(ChunkCheck { rebuilt, wrong_leaves, keys })
    }

    /// Marks the chunks in which the engine lost data as unverified, until that data is dropped.
    pub fn invalidate_lost_ranges(&self, store: &Store) {
        for range in store.lost_ranges() {
            let last = range.to.as_ref().map_or(u64::MAX, |to| to.hash());
            let (mut chunk, end) = (self.chunk_of(range.from.hash()), self.chunk_of(last));
            while chunk <= end {
                self.tree.mark_unverified(self.tree.chunk_node(chunk));
                chunk += 1;
            }
        }
    }

    fn chunk_of(&self, hash: u64) -> u32 {
        (hash >> (64 - u32::from(self.tree.chunk_node(0).depth))) as u32
    }
}

fn is_deleted(record: &[u8]) -> bool {
    Record::decode(record).is_ok_and(|record| {
        record.set.siblings().values().all(|sibling| sibling.payload == Payload::Tombstone)
    })
}

/// Reads a batch of the entries under `node`, from `from` up to but excluding `to`.
pub(super) async fn scan(
    store: &Store,
    snapshot: &Snapshot,
    node: Subtree,
    (from, to): (Option<&TableKey>, Option<&TableKey>),
    (entries, bytes): (usize, usize),
) -> Result<Chunk, ReadError> {
    let (first, last) = node.range();
    let (first, end) = (TableKey::first_of(first), last.checked_add(1).map(TableKey::first_of));
    let (from, to) = (from.unwrap_or(&first), to.or(end.as_ref()));
    store.scan(snapshot, from, to, entries, bytes).await
}

impl Observer for MerkleIndex {
    fn changed(&self, key: &TableKey, old: Option<&[u8]>, new: Option<&[u8]>) {
        if !self.enabled {
            return;
        }
        self.changes.fetch_add(1, Relaxed);
        if self.key.get().is_some() {
            self.tree.prefetch(key.hash());
            let [old, new] =
                [old, new].map(|one| one.map_or(0, |one| self.leaf_contribution(key, one)));
            self.tree.toggle(key.hash(), old ^ new);
        } else {
            self.tree.mark_unverified(self.tree.chunk_node(self.chunk_of(key.hash())));
        }
    }

    fn dropped(&self, from: &TableKey, to: Option<&TableKey>) {
        if self.enabled {
            self.tree.drop_range(edge(from), to.map(edge));
        }
    }

    fn looks(&self) -> bool {
        self.enabled
    }

    fn checkpoint(&self, out: &mut Vec<u8>) {
        // Without the digest key, a later boot could not use the tree.
        if let Some(key) = self.key.get().filter(|_| self.enabled) {
            self.tree.encode(key.fingerprint(), out);
        }
    }

    fn restore(&self, checkpoint: Option<&[u8]>) {
        if !self.enabled {
            return;
        }
        let fingerprint = self.key.get().map_or(0, TreeKey::fingerprint);
        if self.tree.restore(checkpoint, fingerprint) == RestoreOutcome::Unknown {
            tracing::info!("the stored Merkle tree is unusable; rebuilding it from the data");
        }
    }
}

fn edge(key: &TableKey) -> RangeEdge {
    RangeEdge { hash: key.hash(), before_all: key.bucket().is_empty() && key.key().is_empty() }
}

#[cfg(test)]
mod tests;
