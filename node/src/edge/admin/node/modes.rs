//! Keeps a hand-written cluster document from giving a bucket that has keys another mode.
//!
//! The control thread lists no keys, so it refuses any such bucket. The client port can tell
//! whether values would be hidden.

use std::collections::BTreeMap;
use std::time::Duration;

use kvasir_core::admin_api::problem::code;
use kvasir_core::admin_api::{Answered, DocumentPut, Problem};
use kvasir_core::ring::{BucketName, BucketSettings, Mode};
use kvasir_core::usage::{Selection, combine};
use serde::Deserialize;
use tokio::time::Instant;

use crate::cluster::Control;
use crate::coordinator::survey;
use crate::shared::Shared;

/// How long the members' counts are waited for.
const COUNT_TIME: Duration = Duration::from_secs(2);

/// Refuses a document that declares a bucket with keys in another mode than the default.
pub(super) async fn check(shared: &Shared, control: &Control, put: &DocumentPut) -> Answered<()> {
    let view = shared.views.load();
    let buckets = BTreeMap::<BucketName, BucketSettings>::deserialize(&put.document["buckets"]);
    // The proposal itself reports a missing cluster or a malformed document.
    let (Some(formed), Ok(mut buckets)) = (&view.formed, buckets) else { return Ok(()) };
    let current = formed.ring.document();
    let keeps_siblings = current.defaults.mode == Mode::Siblings;
    buckets.retain(|name, settings| {
        !current.buckets.contains_key(name) && (settings.mode == Mode::Siblings) != keeps_siblings
    });
    let Some(first) = buckets.keys().next() else { return Ok(()) };
    let selection = Selection::Buckets(buckets.keys().cloned().collect());
    let deadline = Instant::now() + COUNT_TIME;
    let others = survey((&control.peers, &view), selection.clone(), 0, deadline).await;
    let own = shared.replica.usage_report(&view, &shared.standins, &selection);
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
