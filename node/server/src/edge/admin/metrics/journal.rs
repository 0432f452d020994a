//! The metrics of the journal that serves the Redis databases of mode `serial`.

use std::sync::atomic::Ordering::Relaxed;

use kvasir_shard::Status;

use super::MetricsPage;
use crate::shard::Cleanup;

impl MetricsPage {
    pub fn journal(&mut self, status: Status, cleanup: &Cleanup) {
        let leading = status.leading.unwrap_or_default();
        for (name, help, value) in [
            ("leader", "1 if this node leads the journal.", status.leading.is_some().into()),
            ("bytes", "Size of the journal, at its leader.", leading.backlog.journal_bytes),
            (
                "unstored_keys",
                "Keys and pages whose last change is not yet on a majority of their owners, at the leader.",
                leading.backlog.unstored_keys,
            ),
            ("cached_keys", "Keys and pages in the leader's cache.", leading.cached_keys),
            ("cached_bytes", "Estimated memory of the leader's cache.", leading.cached_bytes),
            (
                "waiting_requests",
                "Requests that wait at the leader, for a key or for room in the journal.",
                leading.waiting_requests,
            ),
            (
                "blocked_requests",
                "Blocking commands of all nodes that wait at the leader for an element.",
                leading.blocked_requests,
            ),
        ] {
            self.gauge(&format!("journal_{name}"), help, value as f64);
        }
        let help = "How long the leader may be silent before this node tries to take over.";
        self.gauge("journal_leader_timeout_seconds", help, status.leader_timeout_ms as f64 / 1e3);
        let help = "Trees whose pages this node has yet to remove.";
        self.gauge("journal_dead_trees", help, cleanup.dead_roots.load(Relaxed) as f64);
        for (name, help, value) in [
            (
                "takeovers",
                "Times that this node has taken over the journal from another leader.",
                status.takeovers,
            ),
            (
                "loads",
                "Keys and pages that the leader has loaded from their owners.",
                leading.loads,
            ),
            (
                "stored_bytes",
                "Size of the records that the leader has sent to their owners, counted once.",
                leading.stored_bytes,
            ),
            (
                "incomplete_runs",
                "Runs of requests that did not count, since they met something unloaded.",
                leading.incomplete_runs,
            ),
            (
                "rehearsed_runs",
                "Those of the incomplete runs that were rehearsals.",
                leading.rehearsed_runs,
            ),
            (
                "swept_keys",
                "Expired keys that this node's sweeper has reported.",
                cleanup.swept_keys.load(Relaxed),
            ),
            (
                "swept_trees",
                "Dead trees that this node's sweeper has reported.",
                cleanup.swept_roots.load(Relaxed),
            ),
        ] {
            self.counter(&format!("journal_{name}_total"), help, value);
        }
    }
}
