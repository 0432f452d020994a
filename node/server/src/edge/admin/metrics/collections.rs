//! The metrics of large collections.

use std::sync::atomic::Ordering::Relaxed;

use kvasir_storage::DecodedStats;

use super::MetricsPage;
use crate::replica::Collections;

impl MetricsPage {
    pub fn collections(&mut self, cache: DecodedStats, collections: &Collections) {
        for (name, help, value) in [
            ("keys", "Large collections in the cache.", cache.keys),
            ("bytes", "Estimated memory of the cached collections.", cache.bytes),
            ("max_bytes", "Limit on the memory of the cached collections.", cache.max_bytes),
        ] {
            self.gauge(&format!("collection_cache_{name}"), help, value as f64);
        }
        let [changes, whole] =
            [&collections.catch_ups, &collections.whole_records].map(|one| one.load(Relaxed));
        for (name, help, value) in [
            ("cache_hits", "Lookups that the collection cache served.", cache.hits),
            ("cache_loads", "Collections that were read whole and decoded.", cache.loads),
            ("cache_evictions", "Collections evicted for lack of memory.", cache.evictions),
            ("catch_ups", "Collections that peers sent as their changes.", changes),
            (
                "whole_transfers",
                "Collections and writes above 32 KiB that peers sent whole.",
                whole,
            ),
        ] {
            self.counter(&format!("collection_{name}_total"), help, value);
        }
    }
}
