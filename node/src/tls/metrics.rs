//! Metrics of TLS and plaintext connections.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// What a port is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Port {
    /// Other nodes.
    Peers,
    /// The client API.
    Http,
    /// Administration, probes, metrics.
    Admin,
    /// Redis clients.
    Redis,
}

/// All of them, in the order of their figures.
pub const PORTS: [Port; 4] = [Port::Peers, Port::Http, Port::Admin, Port::Redis];

impl Port {
    /// Its name in metrics and logs.
    pub fn name(self) -> &'static str {
        match self {
            Self::Peers => "peers",
            Self::Http => "http",
            Self::Admin => "admin",
            Self::Redis => "redis",
        }
    }
}

/// How the beginning of a connection went.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum End {
    /// It is encrypted.
    Good,
    /// It broke off, or a certificate was refused.
    Failed,
    /// It is plain, on a port that takes encrypted ones alone.
    Plain,
}

/// All of them, in the order of their figures.
pub const ENDS: [End; 3] = [End::Good, End::Failed, End::Plain];

impl End {
    /// Its name in metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::Good => "good",
            Self::Failed => "failed",
            Self::Plain => "plain_refused",
        }
    }
}

/// Counts since the start.
#[derive(Debug, Default)]
pub struct Metrics {
    accepted: [[AtomicU64; ENDS.len()]; PORTS.len()],
    dialed: [AtomicU64; ENDS.len()],
    plain: [AtomicU64; PORTS.len()],
    /// Whether the last reading of the folder changed nothing because it could not be used.
    pub reload_failed: std::sync::atomic::AtomicBool,
}

impl Metrics {
    /// Counts an accepted connection.
    pub fn accepted(&self, port: Port, end: End) {
        self.accepted[port as usize][end as usize].fetch_add(1, Relaxed);
    }

    /// Counts a connection to another node.
    pub fn dialed(&self, end: End) {
        self.dialed[end as usize].fetch_add(1, Relaxed);
    }

    /// A plain connection, or one between nodes without proof, opened or closed.
    pub(super) fn plain(&self, port: Port, opened: bool) {
        match opened {
            true => self.plain[port as usize].fetch_add(1, Relaxed),
            false => self.plain[port as usize].fetch_sub(1, Relaxed),
        };
    }

    /// Such connections that are open now.
    pub fn plain_now(&self, port: Port) -> u64 {
        self.plain[port as usize].load(Relaxed)
    }

    /// Accepted connections by port and end, then those to other nodes.
    pub fn all(&self) -> impl Iterator<Item = (&'static str, &'static str, u64)> + '_ {
        let accepted = PORTS.iter().flat_map(move |port| {
            let of = &self.accepted[*port as usize];
            ENDS.iter().map(move |end| (port.name(), end.name(), of[*end as usize].load(Relaxed)))
        });
        let ends = ENDS.iter().take(2);
        accepted
            .chain(ends.map(|end| ("dialed", end.name(), self.dialed[*end as usize].load(Relaxed))))
    }
}
