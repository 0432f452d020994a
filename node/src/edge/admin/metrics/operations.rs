//! The families of operations and of this node's rebuild.

use super::{Labels, Page};
use crate::edge::admin::OperationMetrics;

impl Page {
    pub(super) fn operations(&mut self, figures: &OperationMetrics) {
        let states: [(Labels<'_>, f64); 3] = [
            (&[("state", "running")], figures.running as f64),
            (&[("state", "waiting")], figures.waiting as f64),
            (&[("state", "failed")], figures.failed as f64),
        ];
        self.gauges("operations", "Operations in the cluster document, by state.", &states);
        let [waiting, moving, done] = figures.rebuilt.map(|count| count as f64);
        let stages: [(Labels<'_>, f64); 3] = [
            (&[("stage", "waiting")], waiting),
            (&[("stage", "moving")], moving),
            (&[("stage", "done")], done),
        ];
        let copies = "Replicas being rebuilt on this node, by stage.";
        self.gauges("rebuild_copies", copies, &stages);
        let bytes = "Bytes of keys and records in the replicas rebuilt so far.";
        self.gauge("rebuild_bytes", bytes, figures.rebuilt_bytes as f64);
    }
}
