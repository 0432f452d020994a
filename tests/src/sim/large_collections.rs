//! Runs a simulation with every collection treated as large, and with random evictions.

use std::sync::Arc;
use std::time::Duration;

use kvasir_storage::Store;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

/// The setting that selects this mode.
pub const ALL_LARGE: &str = "redis.large_collection_bytes=0B";

/// `KVASIR_ALL_LARGE=1` selects it for all simulations.
pub(super) fn default_setting() -> Option<&'static str> {
    std::env::var_os("KVASIR_ALL_LARGE").map(|_| ALL_LARGE)
}

/// Evicts some or all of the cache, at times within a request and at times between many.
pub(super) async fn evict_at_random(store: Arc<Store>, seed: u64) {
    let mut rng = SmallRng::seed_from_u64(seed);
    loop {
        tokio::time::sleep(Duration::from_millis(1 << rng.random_range(0..11))).await;
        let stats = store.decoded_stats();
        store.limit_decoded(stats.bytes as usize / 2 * rng.random_range(0..2));
        store.limit_decoded(stats.max_bytes as usize);
    }
}
