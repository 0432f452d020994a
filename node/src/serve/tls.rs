//! The certificates of the process: read at its start, and again while it runs.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use super::net::SystemClock;
use super::node::StartError;
use crate::config::{TlsConfig, TlsLevel};
use crate::tls::{PORTS, Tls};
use crate::world::Clock;

/// How often the folder is read again.
const EVERY: Duration = Duration::from_secs(2);

fn now() -> SystemTime {
    UNIX_EPOCH + Duration::from_millis(SystemClock.wall_ms())
}

/// What encrypts the connections of this node, if anything does.
///
/// # Errors
/// The certificates cannot be used.
pub fn open(config: &TlsConfig) -> Result<Option<Arc<Tls>>, StartError> {
    let tls = Tls::open(config, now())?;
    if let Some(tls) = &tls {
        tell(tls);
    }
    Ok(tls)
}

/// Whether a node would start with these certificates.
///
/// # Errors
/// Why it would not.
pub fn check(config: &TlsConfig) -> Result<(), String> {
    Tls::open(config, now()).map(drop).map_err(|error| error.to_string())
}

fn tell(tls: &Tls) {
    let about = tls.summary();
    let levels = PORTS.iter().zip(about.levels);
    let levels: Vec<_> = levels.map(|(port, level)| format!("{}={level}", port.name())).collect();
    let days = about.expires.saturating_sub(SystemClock.wall_ms() / 1_000) / 86_400;
    tracing::info!(levels = levels.join(" "), issuer = about.issuer, days, "certificates loaded");
    if about.levels[0] != TlsLevel::Require {
        tracing::warn!(
            "peers can connect without a certificate. try: tls.peers=require once all nodes have \
             one"
        );
    }
}

/// Puts changed files in force, for ever.
pub async fn follow(tls: Arc<Tls>) {
    let (mut last, mut told) = (None, false);
    loop {
        tokio::time::sleep(EVERY).await;
        let reading = tls.clone();
        let read = tokio::task::spawn_blocking(move || reading.look_again(now())).await;
        let failed = match read {
            Ok(Ok(changed)) => {
                if changed {
                    tell(&tls);
                }
                None
            }
            Ok(Err(error)) => Some(error.to_string()),
            Err(error) => Some(error.to_string()),
        };
        tls.figures.reload_failed.store(failed.is_some(), Relaxed);
        // Files that are being replaced do not fit together for a moment: only what lasts is told, and once.
        if failed != last {
            told = false;
        } else if let Some(error) = failed.as_ref().filter(|_| !told) {
            tracing::error!(error, "cannot reload the certificates; keeping the previous ones");
            told = true;
        }
        last = failed;
    }
}

#[cfg(test)]
mod tests;
