//! The metrics of the node's identity, clock and volume.

use kvasir_core::id::NodeId;

use super::{Labels, MetricsPage};
use crate::cluster::NotServingReason;
use crate::config::NodeConfig;

impl MetricsPage {
    pub fn node(&mut self, id: NodeId, config: &NodeConfig, not_serving: Option<&str>) {
        let labels: Labels<'_> = &[
            ("node", &id.to_string()),
            ("version", env!("CARGO_PKG_VERSION")),
            ("datacenter", &config.datacenter),
            ("zone", &config.zone),
            ("rack", &config.rack),
        ];
        let help = "Node identity and location as labels; always 1.";
        self.gauges("node_info", help, &[(labels, 1.0)]);
        let row = |code| (code, u64::from(not_serving == Some(code)));
        let help = "1 while the node is not serving data, by reason.";
        self.gauges_by("reason", "node_unfit", help, NotServingReason::CODES.map(row));
    }

    pub fn cut_off(&mut self, is_cut_off: bool) {
        let help = "1 while the node sends its clients away because it has lost its peers.";
        self.gauge("node_cut_off", help, is_cut_off);
    }

    pub fn clock(&mut self, (timestamps_ahead, lead_ms): (u64, u64)) {
        let help = "Timestamps received that were too far ahead to advance this node's.";
        self.counter("clock_stamps_ahead_total", help, timestamps_ahead);
        let help = "Lead of this node's timestamps over the cluster time.";
        self.gauge("clock_lead_seconds", help, lead_ms as f64 / 1_000.0);
    }

    pub fn cluster_time(&mut self, offset_ms: i64, is_agreed: bool) {
        let help = "How far this machine's clock is ahead of the cluster time; negative if behind.";
        self.gauge("clock_offset_seconds", help, offset_ms as f64 / 1_000.0);
        let help = "1 once this node has the cluster time of a majority of the members.";
        self.gauge("clock_agreed", help, is_agreed);
    }

    pub fn disk(&mut self, free_bytes: Option<u64>, size_bytes: Option<u64>, is_full: bool) {
        if let Some(free) = free_bytes {
            self.gauge("disk_free_bytes", "Bytes free on the volume.", free as f64);
        }
        if let Some(size) = size_bytes {
            self.gauge("disk_size_bytes", "Size of the volume in bytes.", size as f64);
        }
        let help = "1 while the disk is full: deletes are accepted, new values go to other nodes.";
        self.gauge("disk_full", help, u8::from(is_full));
    }

    pub fn disk_reserve(&mut self, bytes: u64) {
        let help = "Bytes that are set aside for getting out of a full disk.";
        self.gauge("disk_reserve_bytes", help, bytes as f64);
    }

    pub fn disk_failures(&mut self, has_failed: bool, failures: u64) {
        let help = "1 after a failed fsync stopped the node from acknowledging writes.";
        self.gauge("storage_failed", help, u8::from(has_failed));
        let help = "Storage failures on this volume, across all restarts.";
        self.counter("storage_failures_total", help, failures);
    }
}
