//! The route that empties a bucket.

use std::time::Duration;

use hyper::http::request::Parts;
use kvasir_admin_api::ClearResponse;
use kvasir_core::ring::BucketName;

use super::content::{HttpResponse, json};
use super::limits::HttpLimits;
use super::problem::{Code, Problem};
use super::{buckets, write};
use crate::coordinator::Coordinator;
use crate::coordinator::clear::{ClearError, ClearProgress};
use crate::edge::buckets::{Buckets, clear_step};
use crate::suspension::Overdue;

/// Handles `POST /v1/buckets/{bucket}/clear`. The request must already be authorized.
pub(super) async fn post(
    head: &Parts,
    bucket: &BucketName,
    node: (&dyn Coordinator, &dyn Buckets),
    (limits, check_timely): (&HttpLimits, impl Fn(Duration) -> Result<(), Overdue>),
) -> Result<HttpResponse, Problem> {
    let pairs = head.uri.query().unwrap_or_default().split('&');
    let timeout =
        buckets::parse_timeout(pairs.clone().filter(|pair| !pair.starts_with("cursor=")), limits)
            .map_err(|problem| {
            problem.hint("Send at most one `timeout`, such as 5s, and one `cursor`.")
        })?;
    let from = match Vec::from_iter(pairs.filter_map(|pair| pair.strip_prefix("cursor=")))[..] {
        [] => None,
        [text] => {
            let hash = u64::from_str_radix(text, 16).ok().filter(|hash| cursor(*hash) == text);
            Some(hash.ok_or_else(|| {
                Problem::new(Code::BadCursor, "`cursor` is not the `next` of an earlier response")
            })?)
        }
        _ => return Err(Problem::new(Code::RepeatedQuery, "`cursor` is given more than once")),
    };
    check_timely(timeout)?;
    match clear_step(node, bucket, from, (timeout, || check_timely(timeout))).await {
        Ok(ClearProgress { keys, next, unconfirmed }) => {
            Ok(json(&ClearResponse { keys, next: next.map(cursor), unconfirmed }))
        }
        Err(ClearError::Keys(error)) => {
            let problem = write::problem(&error, true).with("may_be_stored", true);
            // The usual hint names parameters that this route does not take.
            let next = "Some keys remain. Repeat the clear when their owners are back.";
            Err(if error.is_quorum_failure() { problem.hint(next) } else { problem })
        }
        Err(ClearError::Document(error)) => Err(buckets::problem(&error)),
        Err(error @ (ClearError::Unconfirmed | ClearError::PopsMayReturn)) => {
            let problem = Problem::new(Code::NoMajority, error.to_string());
            let hint = "Repeat the clear when more members are up.";
            Err(problem.with("may_be_chosen", true).retry_after_ms(1_000).hint(hint))
        }
    }
}

fn cursor(hash: u64) -> String {
    format!("{hash:016x}")
}
