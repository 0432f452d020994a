//! Adds HTTP requests to the slow log.

use std::time::Duration;

use hyper::http::request::Parts;
use tokio::time::Instant;

use super::Api;
use crate::diagnosis::slow_log::SlowEntry;
use crate::diagnosis::waits;
use crate::edge::http::path::{self, Route};
use crate::edge::stats::Operation;
use crate::remote::RemoteClient;

impl Api {
    pub(super) fn log_if_slow(
        &self,
        head: &Parts,
        remote: &RemoteClient,
        operation: Operation,
        began: Instant,
        duration: Duration,
    ) {
        let log = &self.stats.requests.slow_log;
        if !log.is_slow(duration) || matches!(operation, Operation::Watch | Operation::Other) {
            return;
        }
        let (bucket, key) = match path::route(&head.method, head.uri.path()) {
            Ok(Route::Key { bucket, key, .. }) => (bucket.to_vec(), key.to_vec()),
            Ok(Route::List { bucket }) => (bucket.to_vec(), Vec::new()),
            Ok(Route::Bucket { bucket, .. } | Route::Clear(bucket)) => {
                (bucket.as_bytes().to_vec(), Vec::new())
            }
            _ => Default::default(),
        };
        let (command, client, waits) = (operation.name(), remote.address.clone(), waits::take());
        let (others, client_name) = Default::default();
        log.add(SlowEntry {
            api: "http",
            command,
            others,
            client_name,
            bucket,
            key,
            client,
            began,
            duration,
            waits,
        });
    }
}
