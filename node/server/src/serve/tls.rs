//! Reports the process's certificates, and reloads them while it runs.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use super::net::SystemClock;
use crate::config::TlsLevel;
use crate::tls::{PORTS, Tls};
use crate::world::Clock;

const RELOAD_INTERVAL: Duration = Duration::from_secs(2);

pub fn now() -> SystemTime {
    UNIX_EPOCH + Duration::from_millis(SystemClock.wall_ms())
}

pub fn log_summary(tls: &Tls) {
    let summary = tls.summary();
    let levels = PORTS.iter().zip(summary.levels);
    let levels: Vec<_> = levels.map(|(port, level)| format!("{}={level}", port.name())).collect();
    let days = summary.expires.saturating_sub(SystemClock.wall_ms() / 1_000) / 86_400;
    tracing::info!(levels = levels.join(" "), issuer = summary.issuer, days, "certificates loaded");
    if summary.levels[0] != TlsLevel::Require {
        tracing::warn!(
            "peers can connect without a certificate. try: tls.peers=require once all nodes have \
             one"
        );
    }
}

/// Applies changed certificate files as they appear. Never returns.
pub async fn reload_periodically(tls: Arc<Tls>) {
    let (mut last_failure, mut logged) = (None, false);
    loop {
        tokio::time::sleep(RELOAD_INTERVAL).await;
        let reading = tls.clone();
        let read = tokio::task::spawn_blocking(move || reading.reload(now())).await;
        let failure = match read {
            Ok(Ok(changed)) => {
                if changed {
                    log_summary(&tls);
                }
                None
            }
            Ok(Err(error)) => Some(error.to_string()),
            Err(error) => Some(error.to_string()),
        };
        tls.metrics.reload_failed.store(failure.is_some(), Relaxed);
        // Files can be inconsistent for a moment while they are replaced, so log only an error that
        // persists, and only once.
        if failure != last_failure {
            logged = false;
        } else if let Some(error) = failure.as_ref().filter(|_| !logged) {
            tracing::error!(error, "cannot reload the certificates; keeping the previous ones");
            logged = true;
        }
        last_failure = failure;
    }
}

#[cfg(test)]
mod tests;
