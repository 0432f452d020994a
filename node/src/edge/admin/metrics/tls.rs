//! The families of encrypted connections.

use super::{Labels, Page};
use crate::tls::{PORTS, Report};

impl Page {
    /// Nothing where the node has no certificates.
    pub(super) fn tls(&mut self, tls: Option<&Report>) {
        let Some(Report { now, begun, plain, reload_failed }) = tls else { return };
        let ends: [(Labels<'_>, f64); 2] = [
            (&[("kind", "own")], now.expires as f64),
            (&[("kind", "authority")], now.authority_expires as f64),
        ];
        let text =
            "Expiry of this node's certificate and of its earliest-expiring CA, in Unix time.";
        self.gauges("tls_expiry_timestamp_seconds", text, &ends);
        let text =
            "1 while the certificate files cannot be loaded and the previous ones stay in use.";
        self.gauge("tls_reload_failed", text, u8::from(*reload_failed));
        let begun =
            begun.iter().map(|(port, end, count)| ([("port", *port), ("result", *end)], *count));
        let begun: Vec<_> = begun.collect();
        let counts: Vec<(Labels<'_>, u64)> =
            begun.iter().map(|(labels, count)| (&labels[..], *count)).collect();
        let text = "TLS handshakes and rejected plaintext connections, by result.";
        self.counters("tls_handshakes_total", text, &counts);
        let named: Vec<_> = PORTS.iter().map(|port| [("port", port.name())]).collect();
        let open: Vec<(Labels<'_>, f64)> =
            named.iter().zip(plain).map(|(labels, count)| (&labels[..], *count as f64)).collect();
        let text = "Open connections that are plaintext or have an unauthenticated peer.";
        self.gauges("plain_connections", text, &open);
    }
}
