//! The metrics of the memory that requests reserve for values.

use std::sync::atomic::Ordering::Relaxed;

use super::MetricsPage;
use crate::coordinator::{MemoryPool, MemoryPools};

impl MetricsPage {
    pub fn memory_pools(&mut self, pools: &MemoryPools) {
        let each =
            |value: fn(&MemoryPool) -> u64| pools.all().map(|(name, pool)| (name, value(pool)));
        let help = "Memory that requests have reserved for values.";
        self.gauges_by(
            "pool",
            "memory_pool_bytes",
            help,
            each(|pool| pool.reserved_bytes() as u64),
        );
        let help = "Limit on the memory that requests reserve for values.";
        self.gauges_by("pool", "memory_pool_max_bytes", help, each(|pool| pool.max_bytes() as u64));
        let help = "Times that a request waited for memory.";
        self.counters_by(
            "pool",
            "memory_pool_waits_total",
            help,
            each(|pool| pool.waits.load(Relaxed)),
        );
        let help = "Requests that were refused because they got no memory in time.";
        self.counters_by(
            "pool",
            "memory_pool_refusals_total",
            help,
            each(|pool| pool.refusals.load(Relaxed)),
        );
    }
}
