//! Keeps a hand-written cluster document from changing the mode of a bucket that has keys.
//!
//! Another mode may hide stored values. The control thread cannot list keys to check for that, as
//! the client port does, so it rejects the change for any non-empty bucket.

use std::collections::BTreeMap;
use std::time::Duration;

use kvasir_admin_api::problem::code;
use kvasir_admin_api::{ApiResult, DocumentPut, Problem};
use kvasir_core::ring::{BucketName, BucketSettings, Mode};
use kvasir_core::usage::{UsageQuery, combine};
use serde::Deserialize;
use tokio::time::Instant;

use crate::cluster::Control;
use crate::coordinator::survey;
use crate::shared::NodeContext;

const COUNT_TIMEOUT: Duration = Duration::from_secs(2);

/// Rejects a document that newly declares a non-empty bucket with a mode other than the default.
pub(super) async fn check(
    shared: &NodeContext,
    control: &Control,
    put: &DocumentPut,
) -> ApiResult<()> {
    let view = shared.views.load();
    let buckets = BTreeMap::<BucketName, BucketSettings>::deserialize(&put.document["buckets"]);
    // A missing cluster or a malformed document is rejected later, when it is proposed.
    let (Some(formed), Ok(mut buckets)) = (&view.formed, buckets) else { return Ok(()) };
    let current = formed.ring.document();
    let keeps_siblings = current.defaults.mode == Mode::Siblings;
    buckets.retain(|name, settings| {
        !current.buckets.contains_key(name) && (settings.mode == Mode::Siblings) != keeps_siblings
    });
    let Some(first) = buckets.keys().next() else { return Ok(()) };
    let selection = UsageQuery::Buckets(buckets.keys().cloned().collect());
    let deadline = Instant::now() + COUNT_TIMEOUT;
    let others = survey((&control.peers, &view), selection.clone(), 0, deadline).await;
    let own = shared.replica.usage_report(&view, &shared.hint_store, &selection);
    let usage = combine(current.partition_bits, others.values().chain([&own]));
    let used = usage.buckets.iter().find(|(_, counts)| counts.keys > 0);
    let detail = match used {
        Some((name, _)) => format!("bucket {name} has keys, and another mode may hide values"),
        None if usage.complete => return Ok(()),
        None => format!("too few members responded to tell whether bucket {first} has keys"),
    };
    let problem = Problem::new(code::ILLEGAL_CHANGE, detail).fact("rule", "bucket_has_keys");
    Err(Box::new(problem.hint("set the mode with `kvasir bucket set`, which checks the keys")))
}
