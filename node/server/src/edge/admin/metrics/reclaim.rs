//! The metrics of reclaim.

use std::sync::atomic::Ordering::Relaxed;

use kvasir_admin_api::ReclaimLoad;

use super::{Labels, MetricsPage};
use crate::background::ReclaimMetrics;

impl MetricsPage {
    pub fn reclaim(&mut self, reclaim: &ReclaimLoad, metrics: &ReclaimMetrics) {
        for (name, help, value) in [
            ("generation", "This node's current reclaim generation.", reclaim.generation),
            (
                "tombstones",
                "Tombstones seen by the last pass over the partitions that this node led.",
                reclaim.tombstones,
            ),
            ("waiting", "Keys confirmed by all owners and awaiting reclaim.", reclaim.waiting),
            (
                "backlog_keys",
                "Deleted and expired keys that are not erased yet, in the partitions that this node leads.",
                reclaim.backlog,
            ),
            (
                "backlog_bytes",
                "Estimated size of the keys in the reclaim backlog.",
                reclaim.backlog_bytes,
            ),
        ] {
            self.gauge(&format!("reclaim_{name}"), help, value as f64);
        }
        self.counter("reclaim_erased_total", "Tombstones erased on this node.", reclaim.erased);
        let help = "How long each write through this node waits because reclaim is falling behind.";
        self.gauge("reclaim_write_delay_seconds", help, reclaim.write_delay_ms as f64 / 1_000.0);
        let help = "Expired keys whose values this node freed while reclaim was blocked.";
        self.counter("reclaim_freed_total", help, metrics.freed.load(Relaxed));
        let help = "Entries of retired writers pruned from causal contexts on this node.";
        self.counter("reclaim_folded_rows_total", help, reclaim.folded_rows);
        let help = "Counter entries of earlier node starts that this node has folded into sums.";
        self.counter(
            "reclaim_folded_increments_total",
            help,
            metrics.folded_increments.load(Relaxed),
        );
        let help = "Tombstone batches whose reclaim was aborted and will be retried.";
        self.counter("reclaim_void_total", help, metrics.aborted.load(Relaxed));
        let ids: Vec<(String, &str)> =
            reclaim.held_up_by.iter().map(|h| (h.node.to_string(), h.why.as_str())).collect();
        let labels: Vec<[(&str, &str); 2]> =
            ids.iter().map(|(node, reason)| [("node", node.as_str()), ("why", *reason)]).collect();
        let values: Vec<(Labels<'_>, f64)> = labels.iter().map(|l| (&l[..], 1.0)).collect();
        let help = "1 for each member that is blocking tombstone reclaim.";
        self.gauges("reclaim_held_up", help, &values);
    }
}
