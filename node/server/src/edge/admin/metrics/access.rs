//! The metrics of denied and anonymous requests.

use std::sync::atomic::Ordering::Relaxed;

use super::{Labels, MetricsPage};
use crate::edge::access::Access;
use crate::edge::access::failures::Port;
use crate::edge::access::refusal::DenialReason;

impl MetricsPage {
    pub fn access(&mut self, access: &Access) {
        let refused: Vec<_> = Port::ALL
            .into_iter()
            .flat_map(|port| DenialReason::ALL.map(|reason| (port, reason)))
            .map(|(port, reason)| {
                let count = access.failures().count(port, reason);
                ([("api", port.name()), ("reason", reason.name())], count)
            })
            .collect();
        let rows: Vec<(Labels<'_>, u64)> = refused.iter().map(|(l, n)| (&l[..], *n)).collect();
        let help = "Requests denied by access control, by reason.";
        self.counters("access_refused_total", help, &rows);
        let rows =
            Port::ALL.map(|api| (api.name(), access.failures().anonymous(api).load(Relaxed)));
        let help = "Requests allowed by the permissions of the anonymous user.";
        self.counters_by("api", "requests_anonymous_total", help, rows);
        let help = "1 while the access file cannot be loaded and the previous one stays in effect.";
        self.gauge("access_file_stale", help, u8::from(access.authenticator().is_stale()));
    }
}
