//! The TLS metrics.

use super::{Labels, MetricsPage};
use crate::tls::{PORTS, Report};

impl MetricsPage {
    pub fn tls(&mut self, tls: Option<&Report>) {
        let Some(Report { summary, handshakes, open_plaintext: plain, reload_failed }) = tls else {
            return;
        };
        let expiries = [("own", summary.expires), ("authority", summary.authority_expires)];
        let help =
            "Expiry of this node's certificate and of its earliest-expiring CA, in Unix time.";
        self.gauges_by("kind", "tls_expiry_timestamp_seconds", help, expiries);
        let help =
            "1 while the certificate files cannot be loaded and the previous ones stay in use.";
        self.gauge("tls_reload_failed", help, u8::from(*reload_failed));
        let handshakes = handshakes
            .iter()
            .map(|(port, result, count)| ([("port", *port), ("result", *result)], *count));
        let handshakes: Vec<_> = handshakes.collect();
        let counts: Vec<(Labels<'_>, u64)> =
            handshakes.iter().map(|(labels, count)| (&labels[..], *count)).collect();
        let help = "TLS handshakes and rejected plaintext connections, by result.";
        self.counters("tls_handshakes_total", help, &counts);
        let open = PORTS.iter().zip(plain).map(|(port, count)| (port.name(), *count));
        let help = "Open connections that are plaintext or have an unauthenticated peer.";
        self.gauges_by("port", "plain_connections", help, open);
    }
}
