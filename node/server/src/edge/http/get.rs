//! Responses to reads: one raw value, or siblings as a JSON list, a multipart body or a 409.
//!
//! Every response except a failed read carries the causal context, even if there is no value,
//! because a write after a delete must supersede the tombstone. Several live values yield 300, with
//! a JSON or multipart body. A client that accepts neither format gets 409, so that it cannot
//! mistake the list for the value if it only checks for a status below 400.

use std::hash::{DefaultHasher, Hash, Hasher};

use bytes::{BufMut, Bytes, BytesMut};
use hyper::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, ETAG, HeaderValue, LAST_MODIFIED, VARY,
    X_CONTENT_TYPE_OPTIONS,
};
use hyper::{HeaderMap, Response, StatusCode};
use kvasir_core::ring::AtomicMode;
use kvasir_core::version::{Etag, Group, View, Vtag};
use serde::Serialize;

use super::content::{HttpResponse, ResponseBody};
use super::headers::{
    ATOMIC, CONTEXT, EXPIRES, MODE, REPLICAS, SiblingFormat, TTL, fraction, set_owners,
};
use super::json;
use super::problem::{Code, Problem};
use crate::coordinator::{ConditionResult, Conditions, ConflictMode, GetOutcome};
use kvasir_core::date::{http_date, rfc3339};

/// Number of headers in a single-value response.
const HEADER_CAPACITY: usize = 16;
const OCTET_STREAM: &str = "application/octet-stream";
/// Appended to the ETag of a sibling list, so that each format has its own ETag.
const JSON_ETAG_SUFFIX: &str = "-json";
const MULTIPART_ETAG_SUFFIX: &str = "-multipart";

#[derive(Debug, Clone)]
pub struct ReadOptions {
    /// Selects one of several siblings.
    pub vtag: Option<Vtag>,
    pub conditions: Conditions,
    /// Chosen by `Accept`.
    pub format: SiblingFormat,
}

pub fn response(outcome: &GetOutcome, options: &ReadOptions) -> HttpResponse {
    let view = outcome.view();
    let mut response = match select_response(&view, options, outcome) {
        Ok(response) => response,
        Err(problem) => problem.to_response(),
    };
    add_read_headers(response.headers_mut(), outcome, &view);
    response
}

/// Returns the error for a read that found no live value.
pub fn not_found(outcome: &GetOutcome) -> Problem {
    if outcome.responders.fallbacks == 0 {
        return Problem::new(Code::NotFound, "no live value is stored under the key");
    }
    let detail = "no live value was found, but too few owners responded; the key may exist";
    Problem::new(Code::NotFound, detail)
        .hint("Read again when the owners are back. Without sloppy=true, this is an error.")
}

/// Adds the settings by which a client chooses a safe way to change the key.
pub fn with_settings(
    mut response: HttpResponse,
    mode: ConflictMode,
    atomic: AtomicMode,
) -> HttpResponse {
    let mode = match mode {
        ConflictMode::Siblings => "siblings",
        ConflictMode::LastWriteWins => "lastWriteWins",
    };
    let atomic = match atomic {
        AtomicMode::Off => "off",
        AtomicMode::Conditional => "conditional",
        AtomicMode::All => "all",
    };
    response.headers_mut().insert(MODE, HeaderValue::from_static(mode));
    response.headers_mut().insert(ATOMIC, HeaderValue::from_static(atomic));
    response
}

fn select_response(
    view: &View<'_>,
    options: &ReadOptions,
    outcome: &GetOutcome,
) -> Result<HttpResponse, Problem> {
    let (groups, tag) = match options.vtag {
        Some(vtag) if !view.groups.is_empty() => {
            let group = view.find(vtag).ok_or_else(|| {
                let detail = format!("none of the {} live values has this vtag", view.groups.len());
                Problem::new(Code::NoSuchSibling, detail)
            })?;
            (std::slice::from_ref(group), Some(vtag.to_string()))
        }
        _ => (view.groups.as_slice(), view.etag().map(|etag: Etag| etag.to_string())),
    };
    // Conditions apply only to a single value, because other responses are not 2xx (RFC 9110,
    // 13.2.1). A 304 for a sibling list could also make a cache serve its stored list in a format
    // that this client does not accept.
    let (tag, conditions) = match (groups, options.format) {
        ([_], _) => (tag, options.conditions.clone()),
        (_, SiblingFormat::Multipart) => {
            (tag.map(|tag| tag + MULTIPART_ETAG_SUFFIX), Conditions::default())
        }
        _ => (tag.map(|tag| tag + JSON_ETAG_SUFFIX), Conditions::default()),
    };
    match conditions.evaluate(tag.as_deref()) {
        ConditionResult::Satisfied => {}
        // Too few owners responded to know the key's state. A 412 would claim that it changed.
        ConditionResult::MatchFailed if groups.is_empty() && outcome.responders.fallbacks > 0 => {}
        ConditionResult::MatchFailed => {
            let detail = "If-Match does not match the key's current ETag";
            return Err(with_etag(Problem::new(Code::PreconditionFailed, detail), tag.as_deref()));
        }
        ConditionResult::NoneMatchFailed => {
            let mut response = Response::new(ResponseBody::default());
            *response.status_mut() = StatusCode::NOT_MODIFIED;
            set_etag(response.headers_mut(), tag.as_deref());
            return Ok(response);
        }
    }
    let mut response = match groups {
        [] => return Err(not_found(outcome)),
        [group] => raw_response(group),
        siblings => match options.format {
            SiblingFormat::Json => json_list(siblings),
            SiblingFormat::Multipart => multipart(siblings),
            SiblingFormat::Refuse => {
                let detail = format!("{} live values are stored under the key", siblings.len());
                let count = siblings.len() as u64;
                return Err(Problem::new(Code::Siblings, detail).with("siblings", count));
            }
        },
    };
    set_etag(response.headers_mut(), tag.as_deref());
    if let Some(newest) = groups.first() {
        // Node clocks differ, and `Last-Modified` must not be in the future.
        let modified = http_date(newest.timestamp.millis().min(outcome.now_ms));
        if let Ok(value) = HeaderValue::try_from(modified) {
            response.headers_mut().insert(LAST_MODIFIED, value);
        }
    }
    Ok(response)
}

/// Adds the headers common to all read responses.
///
/// Without `no-cache`, a proxy may treat a value as fresh for a tenth of its age and serve it with
/// a stale causal context. Without the sandbox, a browser would run a stored HTML page under this
/// node's origin, with access to all data.
fn add_read_headers(headers: &mut HeaderMap, outcome: &GetOutcome, view: &View<'_>) {
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-cache"));
    headers.insert(VARY, HeaderValue::from_static("Accept"));
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    headers.insert(CONTENT_SECURITY_POLICY, HeaderValue::from_static("sandbox"));
    if let Some(token) = &outcome.token
        && let Ok(value) = HeaderValue::from_str(token)
    {
        headers.insert(CONTEXT, value);
    }
    headers.insert(REPLICAS, fraction(outcome.agreed, outcome.replicas));
    set_owners(headers, outcome.responders.owners, outcome.replicas);
    // A TTL is only meaningful for a single value.
    if let [group] = view.groups.as_slice()
        && let Some(expires_ms) = group.expires_ms
        && let Ok(ttl) = HeaderValue::try_from(remaining_ttl(expires_ms, outcome.now_ms))
    {
        headers.insert(TTL, ttl);
        headers.insert(EXPIRES, expires_ms.into());
    }
}

/// Returns the remaining TTL in seconds, rounded up, in the syntax of `ttl=`.
fn remaining_ttl(expires_ms: u64, now_ms: u64) -> String {
    format!("{}s", expires_ms.saturating_sub(now_ms).div_ceil(1_000))
}

pub fn quote_etag(tag: &str) -> String {
    ["\"", tag, "\""].concat()
}

/// Adds the key's current ETag to a failed condition, so that the client can wait for a change.
pub fn with_etag(problem: Problem, tag: Option<&str>) -> Problem {
    tag.into_iter().fold(problem, |problem, tag| problem.header(ETAG, &quote_etag(tag)))
}

pub fn set_etag(headers: &mut HeaderMap, tag: Option<&str>) {
    if let Some(tag) = tag
        && let Ok(value) = HeaderValue::try_from(quote_etag(tag))
    {
        headers.insert(ETAG, value);
    }
}

/// Returns the value and content type of a group of equal siblings, which are never tombstones.
fn value_and_type<'a>(group: &'a Group<'_>) -> (Bytes, Option<&'a str>) {
    let payload = &group.sibling.payload;
    (payload.value().cloned().unwrap_or_default(), payload.content_type())
}

fn raw_response(group: &Group<'_>) -> HttpResponse {
    let (bytes, content_type) = value_and_type(group);
    let content_type = content_type.and_then(|text| HeaderValue::from_str(text).ok());
    let mut response = Response::new(ResponseBody::from(bytes));
    response.headers_mut().reserve(HEADER_CAPACITY);
    let fallback = HeaderValue::from_static(OCTET_STREAM);
    response.headers_mut().insert(CONTENT_TYPE, content_type.unwrap_or(fallback));
    response
}

fn multiple_choices(content_type: HeaderValue, body: Bytes) -> HttpResponse {
    let mut response = Response::new(ResponseBody::from(body));
    *response.status_mut() = StatusCode::MULTIPLE_CHOICES;
    response.headers_mut().insert(CONTENT_TYPE, content_type);
    response
}

/// One sibling in the JSON list. Serialize it with `json::to_vec`.
#[derive(Serialize)]
pub struct SiblingJson {
    vtag: String,
    content_type: Option<String>,
    value_b64: Bytes,
    modified: String,
    expires: Option<String>,
    tombstone: bool,
}

pub fn siblings_json(groups: &[Group<'_>]) -> Vec<SiblingJson> {
    groups
        .iter()
        .map(|group| {
            let (bytes, content_type) = value_and_type(group);
            SiblingJson {
                vtag: group.vtag().to_string(),
                content_type: content_type.map(str::to_owned),
                value_b64: bytes,
                modified: rfc3339(group.timestamp.millis()),
                expires: group.expires_ms.map(rfc3339),
                // Tombstones are never listed; the field keeps the format stable for clients.
                tombstone: false,
            }
        })
        .collect()
}

fn json_list(groups: &[Group<'_>]) -> HttpResponse {
    let mut body = json::to_vec(&siblings_json(groups));
    body.push(b'\n');
    multiple_choices(HeaderValue::from_static("application/json"), body.into())
}

fn multipart(groups: &[Group<'_>]) -> HttpResponse {
    let boundary = boundary(groups);
    let mut body = BytesMut::new();
    for group in groups {
        let (bytes, content_type) = value_and_type(group);
        let head = format!(
            "--{boundary}\r\nContent-Type: {}\r\nETag: \"{}\"\r\nLast-Modified: {}\r\n\r\n",
            content_type.filter(|text| HeaderValue::from_str(text).is_ok()).unwrap_or(OCTET_STREAM),
            group.vtag(),
            http_date(group.timestamp.millis())
        );
        body.put_slice(head.as_bytes());
        body.put_slice(&bytes);
        body.put_slice(b"\r\n");
    }
    body.put_slice(format!("--{boundary}--\r\n").as_bytes());
    let content_type = HeaderValue::try_from(format!("multipart/mixed; boundary={boundary}"));
    multiple_choices(content_type.unwrap_or(HeaderValue::from_static(OCTET_STREAM)), body.freeze())
}

/// Returns a multipart boundary that no value contains. It is derived from the vtags and, after a
/// collision, from the values.
fn boundary(groups: &[Group<'_>]) -> String {
    let tags: String = groups.iter().take(2).map(|group| group.vtag().to_string()).collect();
    let mut number = 0u64;
    loop {
        let boundary = format!("kvasir-{tags}-{number}");
        let contains_boundary = |group: &Group<'_>| {
            memchr::memmem::find(&value_and_type(group).0, boundary.as_bytes()).is_some()
        };
        if !groups.iter().any(contains_boundary) {
            return boundary;
        }
        // Hash the values for the next candidate. With a counter, a crafted value could contain
        // many candidates and force a full search for each.
        let mut hasher = DefaultHasher::new();
        groups.iter().for_each(|group| (number, value_and_type(group).0).hash(&mut hasher));
        number = hasher.finish();
    }
}
