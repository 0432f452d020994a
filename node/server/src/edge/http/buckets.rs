//! Bucket settings: `GET /v1/buckets`, `GET` and `PUT /v1/buckets/{bucket}`.
//!
//! Any client that may read data may read settings. `PUT` follows the admin port's stricter access
//! policy ([`crate::edge::access`]), because a change affects every client of the bucket, declares
//! the bucket permanently, and creates a version of the cluster document that all nodes store.
//! [`kvasir_core::ring::document::buckets`] defines the semantics of a change.

use std::time::Duration;

use bytes::Bytes;
use hyper::body::Body;
use hyper::header::{HeaderValue, WWW_AUTHENTICATE};
use hyper::http::request::Parts;
use kvasir_admin_api::BucketResponse;
use kvasir_core::ring::{
    AtomicMode, BucketError, BucketName, BucketSettings, RestoreRefused, SettingsChange,
};
use kvasir_core::usage::ClusterUsage;
use serde::Serialize;

use super::body;
use super::content::HttpResponse;
use super::content::json;
use super::limits::HttpLimits;
use super::problem::{Code, Problem};
use super::{query, write};
use crate::edge::buckets::{Buckets, SettingsError};
use crate::edge::budget::Budget;

/// Maximum body size of a change, far more than all settings together need.
const BODY_MAX_BYTES: usize = 4 * 1024;

/// Handles `GET /v1/buckets`, listing only the buckets visible to the caller.
pub(super) fn list(
    head: &Parts,
    buckets: &dyn Buckets,
    is_visible: impl Fn(&[u8]) -> bool,
) -> Result<HttpResponse, Problem> {
    reject_query(head)?;
    let mut all = buckets.list().map_err(|error| problem(&error))?;
    let before = (all.buckets.len(), all.restores.0.len());
    all.buckets.retain(|bucket, _| is_visible(bucket.as_bytes()));
    all.restores.0.retain(|_, lock| lock.scope().all(&is_visible));
    Ok(mark_filtered(json(&all), before != (all.buckets.len(), all.restores.0.len())))
}

/// Builds the response to `GET /v1/usage`, with only the buckets visible to the caller.
pub(super) fn usage(mut usage: ClusterUsage, is_visible: impl Fn(&[u8]) -> bool) -> HttpResponse {
    let before = usage.buckets.len();
    usage.buckets.retain(|bucket, _| is_visible(bucket.as_bytes()));
    mark_filtered(json(&usage), usage.buckets.len() < before)
}

fn mark_filtered(mut response: HttpResponse, is_filtered: bool) -> HttpResponse {
    if is_filtered {
        // Signal that credentials might reveal more (RFC 9110, 11.6.1). The CLI sends its token
        // only after such a challenge.
        response.headers_mut().insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
    }
    response
}

pub(super) fn get(
    head: &Parts,
    bucket: BucketName,
    buckets: &dyn Buckets,
) -> Result<HttpResponse, Problem> {
    reject_query(head)?;
    Ok(json(&buckets.settings(bucket).map_err(|error| problem(&error))?))
}

/// Handles `PUT /v1/buckets/{bucket}`. The request must already be authorized.
pub(super) async fn put<B>(
    (head, body): (Parts, B),
    bucket: BucketName,
    buckets: &dyn Buckets,
    (limits, budget): (&HttpLimits, &Budget),
) -> Result<HttpResponse, Problem>
where
    B: Body<Data = Bytes>,
    B::Error: std::fmt::Display,
{
    let (force, timeout) = parse_change_query(&head, limits)?;
    let (text, _reservation) = body::read(body, &head.headers, (limits, BODY_MAX_BYTES), budget)
        .await
        .map_err(|problem| match problem.code() {
            Code::ValueTooLarge => problem.hint("Send one JSON object of at most 4 KiB."),
            _ => problem,
        })?;
    let change = parse_change(&text)?;
    let fixes_mode = change.mode.is_none()
        && !bucket.is_database()
        && buckets.settings(bucket.clone()).is_ok_and(|before| !before.declared);
    let asked = (change.sloppy, change.atomic);
    let changing =
        if force { buckets.force_change(bucket, change) } else { buckets.change(bucket, change) };
    let outcome = tokio::time::timeout(timeout, changing).await;
    let outcome = outcome.unwrap_or(Err(SettingsError::NoMajority { may_be_chosen: true }));
    let answer = outcome.map_err(|error| problem(&error))?;
    let warning = fixes_mode.then(|| {
        let mode = serde_json::to_string(&answer.settings.mode).unwrap_or_default();
        format!(
            "this first change declared the bucket and fixed its mode as {} for good; for another \
             mode, use a new bucket and name the mode in its first change",
            mode.trim_matches('"')
        )
    });
    let warning = warning.or_else(|| without_effect(asked, &answer.settings));
    Ok(json(&ChangeResponse { answer, warning }))
}

/// Returns a warning if a Redis database was asked for weaker settings than it applies.
fn without_effect(
    (sloppy, atomic): (Option<bool>, Option<AtomicMode>),
    settings: &BucketSettings,
) -> Option<String> {
    let is_weaker = sloppy == Some(true) || atomic == Some(AtomicMode::Off);
    (is_weaker && settings.is_exact()).then(|| {
        "a Redis database stays strict and atomic; sloppy=true and atomic=off apply only while its \
         w is local_quorum or local_one"
            .to_owned()
    })
}

#[derive(Serialize)]
struct ChangeResponse {
    #[serde(flatten)]
    answer: BucketResponse,
    /// Describes a side effect that the client did not request.
    #[serde(skip_serializing_if = "Option::is_none")]
    warning: Option<String>,
}

fn parse_change_query(head: &Parts, limits: &HttpLimits) -> Result<(bool, Duration), Problem> {
    let pairs = head.uri.query().unwrap_or_default().split('&');
    let force = match Vec::from_iter(pairs.clone().filter_map(|pair| pair.strip_prefix("force=")))[..]
    {
        [] | ["false"] => false,
        ["true"] => true,
        [_] => return Err(Problem::new(Code::BadQueryValue, "`force` must be true or false")),
        _ => return Err(Problem::new(Code::RepeatedQuery, "`force` is given more than once")),
    };
    Ok((force, parse_timeout(pairs.filter(|pair| !pair.starts_with("force=")), limits)?))
}

/// Parses the body. An empty body only declares the bucket.
fn parse_change(text: &[u8]) -> Result<SettingsChange, Problem> {
    let text = text.trim_ascii();
    if text.is_empty() {
        return Ok(SettingsChange::default());
    }
    // Serde would accept an array as a struct, field by field, which no client intends.
    if text[0] != b'{' {
        return Err(Problem::new(Code::BadSettings, "the body is not a JSON object"));
    }
    serde_json::from_slice(text).map_err(|error| Problem::new(Code::BadSettings, error.to_string()))
}

fn reject_query(head: &Parts) -> Result<(), Problem> {
    match head.uri.query() {
        None | Some("") => Ok(()),
        Some(_) => Err(Problem::new(Code::UnknownQuery, "this route takes no parameters")),
    }
}

/// Parses the query of a route whose only parameter is `timeout`.
pub(super) fn timeout(head: &Parts, limits: &HttpLimits) -> Result<Duration, Problem> {
    parse_timeout(head.uri.query().unwrap_or_default().split('&'), limits)
}

pub(super) fn parse_timeout<'a>(
    pairs: impl Iterator<Item = &'a str>,
    limits: &HttpLimits,
) -> Result<Duration, Problem> {
    let mut timeout = None;
    for pair in pairs.filter(|pair| !pair.is_empty()) {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        if name != "timeout" {
            let truncated: String = name.chars().take(64).collect();
            let detail = format!("unknown parameter `{truncated}`; allowed: timeout");
            let hint = "Send settings as JSON in the body: {\"ttl\": 60}.";
            return Err(Problem::new(Code::UnknownQuery, detail).hint(hint));
        }
        if timeout.is_some() {
            return Err(Problem::new(Code::RepeatedQuery, "`timeout` is given more than once"));
        }
        timeout = Some(query::timeout(value, limits.timeout_max)?);
    }
    Ok(timeout.unwrap_or(limits.timeout_default))
}

pub(super) fn problem(error: &SettingsError) -> Problem {
    let code = match error {
        SettingsError::NotFormed => Code::NotFormed,
        SettingsError::HasKeys { .. } => Code::BucketHasKeys,
        SettingsError::KeysUnchecked(cause) => write::problem(cause, false).code(),
        SettingsError::Refused(BucketError::ModeFixed { .. }) => Code::BucketModeFixed,
        SettingsError::Refused(BucketError::TooMany) => Code::TooManyBuckets,
        SettingsError::Refused(_) | SettingsError::Illegal { .. } => Code::ImpossibleSettings,
        SettingsError::NoMajority { .. } | SettingsError::Races(_) => Code::NoMajority,
        SettingsError::Restore(RestoreRefused::Locked | RestoreRefused::Behind) => Code::Restoring,
        SettingsError::Restore(RestoreRefused::Ended | RestoreRefused::Outdated) => {
            Code::RestoreEnded
        }
        SettingsError::Restore(_) => Code::RestoreConflict,
        SettingsError::Busy => Code::Overloaded,
        SettingsError::Stopping => Code::NotServing,
        SettingsError::Internal(_) => Code::Internal,
    };
    let problem = Problem::new(code, error.to_string());
    match error {
        SettingsError::Refused(BucketError::ModeFixed { mode, .. }) => {
            problem.with("mode", serde_json::to_value(mode).unwrap_or_default())
        }
        SettingsError::Refused(BucketError::TooMany) => {
            problem.with("limit", kvasir_core::ring::document::check::MAX_BUCKETS as u64)
        }
        SettingsError::KeysUnchecked(_) => {
            problem.hint("Try again in a few seconds; force=true skips the check.")
        }
        SettingsError::Illegal { rule, .. } => problem.with("rule", rule.as_str()),
        SettingsError::NoMajority { may_be_chosen } => {
            problem.with("may_be_chosen", *may_be_chosen).retry_after_ms(1_000)
        }
        SettingsError::Restore(_) if code == Code::Restoring => {
            problem.retry_after_ms(1_000).rejected_early()
        }
        SettingsError::Races(_) => problem.with("may_be_chosen", false).retry_after_ms(1_000),
        SettingsError::Busy | SettingsError::NotFormed | SettingsError::Stopping => {
            problem.retry_after_ms(1_000)
        }
        _ => problem,
    }
}
