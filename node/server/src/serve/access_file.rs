//! Loads the access file at startup and every few seconds afterwards, because administrators and
//! Kubernetes Secrets change it while the node runs. An unusable file changes nothing. It is logged
//! once, and shown by a metric until it is fixed.

use std::path::{Path, PathBuf};
use std::time::Duration;

use kvasir_core::access::AccessRules;

use crate::config::{ConfigError, parse_users, read_users};
use crate::edge::access::Access;

const RELOAD_INTERVAL: Duration = Duration::from_secs(2);

/// Reads and parses the access file, blocking on the disk.
pub fn load_rules(path: &Path) -> Result<AccessRules, ConfigError> {
    parse_users(path, &read_users(path)?)
}

/// Applies changes to the file as they appear. Never returns.
pub async fn reload_periodically(path: PathBuf, access: Access) {
    let (mut last_text, mut last_error) = (None, None);
    loop {
        let file = path.clone();
        let previous = last_text.clone();
        // Skip parsing if the text is unchanged, because 10,000 users are slow to parse.
        let reload = move || {
            let text = read_users(&file).map_err(|error| error.to_string())?;
            if previous.as_ref() == Some(&text) {
                return Ok(None);
            }
            let rules = parse_users(&file, &text).map_err(|error| error.to_string())?;
            Ok(Some((text, rules)))
        };
        let read = tokio::task::spawn_blocking(reload).await;
        let failure = match read.unwrap_or_else(|error| Err(error.to_string())) {
            Ok(None) => None,
            Ok(Some((text, rules))) => {
                if last_text.replace(text).is_some() {
                    tracing::info!(path = %path.display(), "the access file changed");
                }
                access.authenticator().replace_rules(rules);
                None
            }
            Err(error) => Some(error),
        };
        access.authenticator().set_stale(failure.is_some());
        if let Some(error) = failure.as_ref().filter(|_| last_error != failure) {
            tracing::warn!(%error, "cannot reload the access file; keeping the previous one");
        }
        last_error = failure;
        tokio::time::sleep(RELOAD_INTERVAL).await;
    }
}
