//! Metrics of TLS and plaintext connections.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Port {
    Peers,
    /// The client API.
    Http,
    /// Administration, probes, metrics.
    Admin,
    Redis,
}

/// All ports, in the order of their counters.
pub const PORTS: [Port; 4] = [Port::Peers, Port::Http, Port::Admin, Port::Redis];

impl Port {
    /// Returns the name used in metrics and logs.
    pub fn name(self) -> &'static str {
        match self {
            Self::Peers => "peers",
            Self::Http => "http",
            Self::Admin => "admin",
            Self::Redis => "redis",
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HandshakeOutcome {
    Succeeded,
    /// The handshake was aborted, or a certificate was rejected.
    Failed,
    /// A plaintext connection arrived on a port that requires TLS.
    PlaintextRefused,
}

/// All outcomes, in the order of their counters.
pub const OUTCOMES: [HandshakeOutcome; 3] =
    [HandshakeOutcome::Succeeded, HandshakeOutcome::Failed, HandshakeOutcome::PlaintextRefused];

impl HandshakeOutcome {
    /// Returns the name used in metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::Succeeded => "good",
            Self::Failed => "failed",
            Self::PlaintextRefused => "plain_refused",
        }
    }
}

/// Connection counters since the process started.
#[derive(Debug, Default)]
pub struct Metrics {
    accepted: [[AtomicU64; OUTCOMES.len()]; PORTS.len()],
    dialed: [AtomicU64; OUTCOMES.len()],
    plain: [AtomicU64; PORTS.len()],
    /// Whether the last reload was rejected because the files were invalid.
    pub reload_failed: std::sync::atomic::AtomicBool,
}

impl Metrics {
    pub fn accepted(&self, port: Port, outcome: HandshakeOutcome) {
        self.accepted[port as usize][outcome as usize].fetch_add(1, Relaxed);
    }

    pub fn dialed(&self, outcome: HandshakeOutcome) {
        self.dialed[outcome as usize].fetch_add(1, Relaxed);
    }

    /// Records that a plaintext or unauthenticated peer connection was opened or closed.
    pub(super) fn plain(&self, port: Port, opened: bool) {
        match opened {
            true => self.plain[port as usize].fetch_add(1, Relaxed),
            false => self.plain[port as usize].fetch_sub(1, Relaxed),
        };
    }

    /// Returns the number of open connections that are plaintext or from an unauthenticated peer.
    pub fn open_plaintext(&self, port: Port) -> u64 {
        self.plain[port as usize].load(Relaxed)
    }

    /// Returns the counts of inbound connections by port and outcome, then those of outbound peer
    /// connections.
    pub fn all(&self) -> impl Iterator<Item = (&'static str, &'static str, u64)> + '_ {
        let accepted = PORTS.iter().flat_map(move |port| {
            let counters = &self.accepted[*port as usize];
            OUTCOMES.iter().map(move |outcome| {
                (port.name(), outcome.name(), counters[*outcome as usize].load(Relaxed))
            })
        });
        let outcomes = OUTCOMES.iter().take(2);
        accepted.chain(outcomes.map(|outcome| {
            ("dialed", outcome.name(), self.dialed[*outcome as usize].load(Relaxed))
        }))
    }
}
