//! What a replica keeps for its large collections ([`kvasir_core::collection`]), beside their cache.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use kvasir_core::id::NodeId;
use kvasir_core::version::SiblingSet;
use kvasir_storage::TableKey;
use tokio::sync::{Mutex, OnceCell, OwnedSemaphorePermit, Semaphore};

use super::mirrors::Mirrors;
use super::shared_slots::SharedSlots;

const LOADS_MIN_BYTES: usize = 16 << 20;

/// The memory of a collection that a request has loaded, and holds while it waits for its peers.
pub(super) type LoadPermit = OnceCell<Option<OwnedSemaphorePermit>>;

pub struct Collections {
    /// `redis.large_collection_bytes`.
    pub(super) threshold_bytes: usize,
    /// Half as much as the cache holds. Without it, one pipeline could load any number of keys.
    load_memory: Arc<Semaphore>,
    load_max_bytes: usize,
    loads: SharedSlots<TableKey, LoadPermit>,
    /// Locked during a whole transfer to or from a peer, and then holds that record.
    pub(super) transfers: SharedSlots<(TableKey, NodeId), Mutex<Option<SiblingSet>>>,
    pub mirrors: Mirrors,
    /// Records received as changes, and received whole.
    pub catch_ups: AtomicU64,
    pub whole_records: AtomicU64,
}

impl Collections {
    pub fn new(threshold_bytes: usize, cache_bytes: usize) -> Self {
        let bytes = (cache_bytes / 2).clamp(LOADS_MIN_BYTES, u32::MAX as usize);
        let (loads, transfers, catch_ups, whole_records) = Default::default();
        let (load_memory, load_max_bytes) = (Semaphore::new(bytes).into(), bytes - bytes / 8);
        Self {
            threshold_bytes,
            load_memory,
            load_max_bytes,
            loads,
            transfers,
            mirrors: Mirrors::new(cache_bytes / 8),
            catch_ups,
            whole_records,
        }
    }

    /// Returns the size above which a write marks a collection as large.
    pub fn large_bytes(&self) -> usize {
        self.threshold_bytes
    }

    /// Waits for room. Requests for one key share a permit, so none waits for its own.
    pub(super) async fn admit_load(&self, key: &TableKey, bytes: usize) -> Arc<LoadPermit> {
        let (permit, bytes) = (self.loads.get(key.clone()), bytes.min(self.load_max_bytes) as u32);
        let memory = self.load_memory.clone();
        permit.get_or_init(|| async { memory.acquire_many_owned(bytes).await.ok() }).await;
        permit
    }
}
