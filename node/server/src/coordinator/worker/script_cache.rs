//! An in-memory cache of Lua scripts by SHA-1. On a miss, a node queries its peers (`survey`).

use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use quick_cache::Weighter;
use quick_cache::unsync::Cache;

/// Beyond this size, rarely used scripts are evicted, and their clients get `NOSCRIPT`.
const BYTES_MAX: u64 = 16 << 20;
/// Approximate overhead of an entry, excluding its source.
const ENTRY_BYTES: u64 = 256;

#[derive(Clone)]
struct BySize;

impl Weighter<String, Bytes> for BySize {
    fn weight(&self, _: &String, source: &Bytes) -> u64 {
        ENTRY_BYTES + source.len() as u64
    }
}

/// Shared by the workers of a node.
pub struct ScriptCache(Mutex<Cache<String, Bytes, BySize>>);

impl Default for ScriptCache {
    fn default() -> Self {
        Self(Mutex::new(Cache::with_weighter(BYTES_MAX, BySize)))
    }
}

impl ScriptCache {
    fn lock(&self) -> MutexGuard<'_, Cache<String, Bytes, BySize>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// `sha` is in lower case.
    pub fn get(&self, sha: &str) -> Option<Bytes> {
        self.lock().get(sha).cloned()
    }

    /// The source is copied, since it shares the memory of a connection's buffer.
    pub fn insert(&self, sha: String, source: &[u8]) {
        self.lock().insert(sha, Bytes::copy_from_slice(source));
    }

    pub fn clear(&self) {
        self.lock().clear();
    }
}
