//! Counts denied and anonymous requests by port and reason, and rate-limits both the audit log and
//! addresses that keep sending invalid tokens.
//!
//! Memory is bounded: addresses are kept for one second, and those beyond a limit share a counter.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

use super::refusal::DenialReason;

/// Invalid tokens that one address may send per second before further ones are rejected unchecked.
pub const MAX_INVALID_TOKENS: u32 = 10;
/// Denials that are logged per second.
const MAX_LOGGED_DENIALS: u32 = 10;
/// The most addresses that are counted individually.
const ADDRESSES_MAX: usize = 4_096;
const SECOND: Duration = Duration::from_secs(1);

/// A port that authenticates its clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Port {
    /// The client API.
    Http,
    /// Probes, metrics, cluster administration.
    Admin,
    Redis,
}

impl Port {
    pub const ALL: [Self; 3] = [Self::Http, Self::Admin, Self::Redis];

    /// The port's label in metrics and logs.
    pub fn name(self) -> &'static str {
        match self {
            Self::Http => "http",
            Self::Admin => "admin",
            Self::Redis => "redis",
        }
    }
}

/// A node's counters, over all its listeners.
#[derive(Debug, Default)]
pub struct Failures {
    counts: [[AtomicU64; DenialReason::ALL.len()]; Port::ALL.len()],
    anonymous: [AtomicU64; Port::ALL.len()],
    window: Mutex<Window>,
}

/// The counters of the current one-second window.
#[derive(Debug, Default)]
struct Window {
    began: Option<Instant>,
    invalid_tokens: BTreeMap<Box<str>, u32>,
    /// The shared count of the addresses that did not fit in `invalid_tokens`.
    others: u32,
    logged: u32,
}

impl Window {
    fn advance_to(&mut self, now: Instant) -> &mut Self {
        if self.began.is_none_or(|began| now - began >= SECOND) {
            *self = Self { began: Some(now), ..Self::default() };
        }
        self
    }

    fn invalid_count(&self, host: &str) -> u32 {
        let full = self.invalid_tokens.len() >= ADDRESSES_MAX;
        self.invalid_tokens.get(host).copied().unwrap_or(if full { self.others } else { 0 })
    }
}

/// Strips the port from an address, since a client's retries come from other ports.
fn host(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host)
}

impl Failures {
    fn window<T>(&self, f: impl FnOnce(&mut Window) -> T) -> T {
        let mut window = self.window.lock().unwrap_or_else(PoisonError::into_inner);
        f(window.advance_to(Instant::now()))
    }

    pub fn is_rate_limited(&self, address: &str) -> bool {
        self.window(|window| window.invalid_count(host(address)) >= MAX_INVALID_TOKENS)
    }

    /// Counts a denial, and returns whether to log it.
    pub fn record(&self, port: Port, reason: DenialReason, address: &str) -> bool {
        self.counts[port as usize][reason as usize].fetch_add(1, Relaxed);
        self.window(|window| {
            if reason == DenialReason::TokenRefused {
                let (host, full) = (host(address), window.invalid_tokens.len() >= ADDRESSES_MAX);
                match window.invalid_tokens.get_mut(host) {
                    Some(count) => *count += 1,
                    None if full => window.others += 1,
                    None => {
                        window.invalid_tokens.insert(host.into(), 1);
                    }
                }
            }
            window.logged += 1;
            window.logged <= MAX_LOGGED_DENIALS
        })
    }

    /// The counter of requests on a port that were allowed without authentication.
    pub fn anonymous(&self, port: Port) -> &AtomicU64 {
        &self.anonymous[port as usize]
    }

    pub fn count(&self, port: Port, reason: DenialReason) -> u64 {
        self.counts[port as usize][reason as usize].load(Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn rate_limit_applies_per_address_for_one_second() {
        let failures = Failures::default();
        let deny = |address: &str| failures.record(Port::Http, DenialReason::TokenRefused, address);
        for port in 1..=MAX_INVALID_TOKENS {
            assert!(!failures.is_rate_limited("10.0.0.1:9"));
            assert!(deny(&format!("10.0.0.1:{port}")), "the first denials are logged");
        }
        assert!(failures.is_rate_limited("10.0.0.1:9") && !failures.is_rate_limited("10.0.0.2:9"));
        assert!(!deny("10.0.0.3:1"), "the log is rate-limited");
        tokio::time::advance(SECOND).await;
        assert!(!failures.is_rate_limited("10.0.0.1:9") && deny("10.0.0.3:1"));
        assert_eq!(
            failures.count(Port::Http, DenialReason::TokenRefused),
            u64::from(MAX_INVALID_TOKENS) + 2
        );
        assert_eq!(failures.count(Port::Admin, DenialReason::TokenRefused), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn rate_limit_memory_is_bounded_for_many_addresses() {
        let failures = Failures::default();
        for number in 0..2 * ADDRESSES_MAX {
            failures.record(Port::Redis, DenialReason::TokenRefused, &format!("host-{number}:1"));
        }
        assert_eq!(failures.window(|window| window.invalid_tokens.len()), ADDRESSES_MAX);
        assert!(!failures.is_rate_limited("host-0:1"), "the address failed only once");
        assert!(failures.is_rate_limited("host-99999:1"), "further addresses share one counter");
    }
}
