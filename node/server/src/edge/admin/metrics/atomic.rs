//! The metrics of atomic operations, key leases and scripts.

use std::sync::atomic::Ordering::Relaxed;

use super::MetricsPage;
use crate::coordinator::Metrics;

impl MetricsPage {
    pub fn atomic(&mut self, metrics: &Metrics) {
        let outcomes = [
            ("answered", metrics.atomic_decided.load(Relaxed)),
            ("refused", metrics.atomic_rejected.load(Relaxed)),
            ("unknown", metrics.atomic_unknown.load(Relaxed)),
        ];
        let help = "Atomic requests that this node coordinated, by outcome.";
        self.counters_by("outcome", "atomic_requests_total", help, outcomes);
        for (name, help, count) in [
            (
                "atomic_rounds",
                "Rounds of Paxos begun, each for a batch of requests on one key.",
                &metrics.atomic_rounds,
            ),
            (
                "atomic_rounds_preempted",
                "Rounds retried because a higher ballot was promised.",
                &metrics.atomic_preempted,
            ),
            (
                "atomic_rounds_unchanged",
                "Rounds that changed nothing and needed no write.",
                &metrics.atomic_shortcuts,
            ),
            (
                "lease_waits",
                "Batches that waited for another batch on the same key.",
                &metrics.lease_waits,
            ),
            (
                "lease_fallbacks",
                "Times a key's lease was not granted in time, or was taken from its holder.",
                &metrics.lease_fallbacks,
            ),
            (
                "scripts_aborted",
                "Script runs that exceeded a limit or used a second key.",
                &metrics.scripts_aborted,
            ),
        ] {
            self.counter(&format!("{name}_total"), help, count.load(Relaxed));
        }
    }
}
