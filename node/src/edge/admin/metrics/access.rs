//! Whom the ports refused, and who still shows nothing.

use std::sync::atomic::Ordering::Relaxed;

use super::{Labels, Page};
use crate::edge::access::Access;
use crate::edge::access::failures::Port;
use crate::edge::access::refusal::Reason;

impl Page {
    pub(super) fn access(&mut self, access: &Access) {
        let refused: Vec<_> = Port::ALL
            .into_iter()
            .flat_map(|port| Reason::ALL.map(|reason| (port, reason)))
            .map(|(port, reason)| {
                let count = access.failures().count(port, reason);
                ([("api", port.name()), ("reason", reason.name())], count)
            })
            .collect();
        let rows: Vec<(Labels<'_>, u64)> = refused.iter().map(|(l, n)| (&l[..], *n)).collect();
        let help = "Requests denied by access control, by reason.";
        self.counters("access_refused_total", help, &rows);
        let anonymous = Port::ALL
            .map(|port| ([("api", port.name())], access.failures().anonymous(port).load(Relaxed)));
        let rows = anonymous.each_ref().map(|(label, count)| (&label[..], *count));
        let help = "Requests allowed by the permissions of the anonymous user.";
        self.counters("requests_anonymous_total", help, &rows);
        let help = "1 while the access file cannot be loaded and the previous one stays in effect.";
        self.gauge("access_file_stale", help, u8::from(access.proofs().is_stale()));
    }
}
