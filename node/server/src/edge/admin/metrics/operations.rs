//! The metrics of cluster operations and of this node's rebuild.

use super::MetricsPage;
use crate::edge::admin::OperationMetrics;

impl MetricsPage {
    pub fn operations(&mut self, metrics: &OperationMetrics) {
        let OperationMetrics { running, waiting, failed, .. } = *metrics;
        let states = [("running", running), ("waiting", waiting), ("failed", failed)];
        let help = "Operations in the cluster document, by state.";
        self.gauges_by("state", "operations", help, states);
        let stages = ["waiting", "moving", "done"].into_iter().zip(metrics.rebuilt);
        let help = "Replicas being rebuilt on this node, by stage.";
        self.gauges_by("stage", "rebuild_copies", help, stages);
        let bytes_help = "Bytes of keys and records in the replicas rebuilt so far.";
        self.gauge("rebuild_bytes", bytes_help, metrics.rebuilt_bytes as f64);
    }
}
