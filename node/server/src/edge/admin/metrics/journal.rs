//! The metrics of the journal that serves the Redis databases of mode `serial`.

use kvasir_shard::Status;

use super::MetricsPage;

impl MetricsPage {
    pub fn journal(&mut self, status: Status) {
        let leading = status.leading.unwrap_or_default();
        for (name, help, value) in [
            ("leader", "1 if this node leads the journal.", status.leading.is_some().into()),
            ("bytes", "Size of the journal, at its leader.", leading.backlog.journal_bytes),
            (
                "unstored_keys",
                "Keys whose last change is not yet on a majority of their owners, at the leader.",
                leading.backlog.unstored_keys,
            ),
            ("cached_keys", "Keys in the leader's cache.", leading.cached_keys),
            ("cached_bytes", "Estimated memory of the leader's cache.", leading.cached_bytes),
            (
                "waiting_requests",
                "Requests that wait at the leader, for a key or for room in the journal.",
                leading.waiting_requests,
            ),
        ] {
            self.gauge(&format!("journal_{name}"), help, value as f64);
        }
        let help = "Times that this node has taken over the journal from another leader.";
        self.counter("journal_takeovers_total", help, status.takeovers);
    }
}
