//! The access file: read at the start, and again every few seconds, since people and Secrets change it under the running
//! node. One that cannot be used changes nothing: the log says so once, and a metric as long as it lasts.

use std::path::{Path, PathBuf};
use std::time::Duration;

use kvasir_core::access::Rules;

use crate::config::{ConfigError, parse_users, read_users};
use crate::edge::access::Access;

/// How often the file is read again.
const EVERY: Duration = Duration::from_secs(2);

/// The rules in the file. Blocks on the disk.
///
/// # Errors
/// It cannot be read, or says something that cannot be.
pub fn rules(path: &Path) -> Result<Rules, ConfigError> {
    parse_users(path, &read_users(path)?)
}

/// Puts a changed file in force, for ever.
pub async fn follow(path: PathBuf, access: Access) {
    let (mut last, mut told) = (None, None);
    loop {
        let file = path.clone();
        let before = last.clone();
        // A file of ten thousand users takes a while to parse, and most of the time it is the same.
        let look = move || {
            let text = read_users(&file).map_err(|error| error.to_string())?;
            if before.as_ref() == Some(&text) {
                return Ok(None);
            }
            let rules = parse_users(&file, &text).map_err(|error| error.to_string())?;
            Ok(Some((text, rules)))
        };
        let read = tokio::task::spawn_blocking(look).await;
        let failed = match read.unwrap_or_else(|error| Err(error.to_string())) {
            Ok(None) => None,
            Ok(Some((text, rules))) => {
                if last.replace(text).is_some() {
                    tracing::info!(path = %path.display(), "the access file changed");
                }
                access.proofs().replace_rules(rules);
                None
            }
            Err(error) => Some(error),
        };
        access.proofs().set_stale(failed.is_some());
        if let Some(error) = failed.as_ref().filter(|_| told != failed) {
            tracing::warn!(%error, "cannot reload the access file; keeping the previous one");
        }
        told = failed;
        tokio::time::sleep(EVERY).await;
    }
}
