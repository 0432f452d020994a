//! Answers to reads: one value raw, several as a list, a multipart body or a refusal.
//!
//! Every answer but an error carries the token of what it shows, also where nothing is shown: a
//! write after a delete must supersede the tombstone. Several live values are 300, or 409 for a
//! client that takes neither form, so that code which only tests for a status below 400 never
//! stores a list as if it were the value.

use std::hash::{DefaultHasher, Hash, Hasher};

use bytes::{BufMut, Bytes, BytesMut};
use hyper::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, ETAG, HeaderValue, LAST_MODIFIED, VARY,
    X_CONTENT_TYPE_OPTIONS,
};
use hyper::{HeaderMap, Response, StatusCode};
use kvasir_core::version::{Etag, Group, View, Vtag};
use serde::Serialize;

use super::content::{Answer, Content};
use super::headers::{CONTEXT, REPLICAS, SiblingForm, TTL, put_owners};
use super::json;
use super::problem::{Code, Problem};
use crate::coordinator::{Conditions, GetOutcome, Verdict};
use kvasir_core::date::{http_date, rfc3339};

/// So many has the answer with one value.
const HEADERS: usize = 13;
const OCTETS: &str = "application/octet-stream";
/// What the tag of a list has behind that of its siblings: each form has one of its own.
const JSON: &str = "-json";
const MULTIPART: &str = "-multipart";

/// How the client wants the answer.
#[derive(Debug, Clone)]
pub struct Wishes {
    /// One sibling of several.
    pub vtag: Option<Vtag>,
    /// `If-Match`, `If-None-Match`.
    pub conditions: Conditions,
    /// By `Accept`.
    pub form: SiblingForm,
}

/// The answer to a read.
pub fn answer(outcome: &GetOutcome, wishes: &Wishes) -> Answer {
    let view = outcome.view();
    let mut answer = match chosen(&view, wishes, outcome) {
        Ok(answer) => answer,
        Err(problem) => problem.answer(),
    };
    dress(answer.headers_mut(), outcome, &view);
    answer
}

/// The problem of a read that shows no value.
pub fn not_found(outcome: &GetOutcome) -> Problem {
    if outcome.responders.owners > 0 {
        return Problem::new(Code::NotFound, "no live value is stored under the key");
    }
    let detail = "no owner of the key responded, and no fallback replica holds a live value; the key may exist";
    Problem::new(Code::NotFound, detail)
        .next("Read again when an owner is back, or set sloppy=false to get an error instead.")
}

fn chosen(view: &View<'_>, wishes: &Wishes, outcome: &GetOutcome) -> Result<Answer, Problem> {
    let (groups, tag) = match wishes.vtag {
        Some(vtag) if !view.groups.is_empty() => {
            let group = view.find(vtag).ok_or_else(|| {
                let detail = format!("none of the {} live values has this vtag", view.groups.len());
                Problem::new(Code::NoSuchSibling, detail)
            })?;
            (std::slice::from_ref(group), Some(vtag.to_string()))
        }
        _ => (view.groups.as_slice(), view.etag().map(|etag: Etag| etag.to_string())),
    };
    // Conditions count for nothing where the answer is no success without them (RFC 9110, 13.2.1): a cache must not
    // be told that the list which it holds is what this client takes.
    let (tag, conditions) = match (groups, wishes.form) {
        ([_], _) => (tag, wishes.conditions.clone()),
        (_, SiblingForm::Multipart) => (tag.map(|tag| tag + MULTIPART), Conditions::default()),
        _ => (tag.map(|tag| tag + JSON), Conditions::default()),
    };
    match conditions.judge(tag.as_deref()) {
        Verdict::Hold => {}
        // 412 would say that the key has changed.
        Verdict::MatchFailed if groups.is_empty() && outcome.responders.owners == 0 => {}
        Verdict::MatchFailed => {
            return Err(Problem::new(
                Code::PreconditionFailed,
                "If-Match does not match the key's current ETag",
            ));
        }
        Verdict::NoneMatchFailed => {
            let mut answer = Response::new(Content::default());
            *answer.status_mut() = StatusCode::NOT_MODIFIED;
            put_tag(answer.headers_mut(), tag.as_deref());
            return Ok(answer);
        }
    }
    let mut answer = match groups {
        [] => return Err(not_found(outcome)),
        [one] => raw(one),
        several => match wishes.form {
            SiblingForm::Json => list(several),
            SiblingForm::Multipart => multipart(several),
            SiblingForm::Refuse => {
                let detail = format!("{} live values are stored under the key", several.len());
                let count = several.len() as u64;
                return Err(Problem::new(Code::Siblings, detail).with("siblings", count));
            }
        },
    };
    put_tag(answer.headers_mut(), tag.as_deref());
    if let Some(newest) = groups.first() {
        // Clocks of nodes differ, and nothing was modified after it was sent.
        let modified = http_date(newest.stamp.millis().min(outcome.now_ms));
        if let Ok(value) = HeaderValue::try_from(modified) {
            answer.headers_mut().insert(LAST_MODIFIED, value);
        }
    }
    Ok(answer)
}

/// Headers of every answer to a read: the token, and how many replicas agreed. Without a word a cache on the way may
/// call a value fresh for a tenth of its age, and show it with a token of then; and a browser would run a stored page
/// as one of this node's, which may read and write everything here.
fn dress(headers: &mut HeaderMap, outcome: &GetOutcome, view: &View<'_>) {
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-cache"));
    headers.insert(VARY, HeaderValue::from_static("Accept"));
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    headers.insert(CONTENT_SECURITY_POLICY, HeaderValue::from_static("sandbox"));
    if let Some(token) = &outcome.token
        && let Ok(value) = HeaderValue::from_str(token)
    {
        headers.insert(CONTEXT, value);
    }
    if let Ok(value) = HeaderValue::try_from(format!("{}/{}", outcome.agreed, outcome.replicas)) {
        headers.insert(REPLICAS, value);
    }
    put_owners(headers, outcome.responders.owners, outcome.replicas);
    // Only a single shown value has one life to speak of.
    if let [one] = view.groups.as_slice()
        && let Some(left) = life(one, outcome.now_ms)
        && let Ok(value) = HeaderValue::try_from(left)
    {
        headers.insert(TTL, value);
    }
}

/// Seconds that a value has left, rounded up, in the form that `ttl=` takes.
fn life(group: &Group<'_>, now_ms: u64) -> Option<String> {
    let expires_ms = group.expires_ms?;
    Some(format!("{}s", expires_ms.saturating_sub(now_ms).div_ceil(1_000)))
}

/// Says by which tag a client may ask whether what it read is still so.
pub fn put_tag(headers: &mut HeaderMap, tag: Option<&str>) {
    if let Some(tag) = tag
        && let Ok(value) = HeaderValue::try_from(["\"", tag, "\""].concat())
    {
        headers.insert(ETAG, value);
    }
}

/// Value and content type of a group; groups are made of values only.
fn parts<'a>(group: &'a Group<'_>) -> (Bytes, Option<&'a str>) {
    let payload = &group.sibling.payload;
    (payload.value().cloned().unwrap_or_default(), payload.content_type())
}

fn raw(group: &Group<'_>) -> Answer {
    let (bytes, content_type) = parts(group);
    let content_type = content_type.and_then(|text| HeaderValue::from_str(text).ok());
    let mut answer = Response::new(Content::from(bytes));
    answer.headers_mut().reserve(HEADERS);
    let fallback = HeaderValue::from_static(OCTETS);
    answer.headers_mut().insert(CONTENT_TYPE, content_type.unwrap_or(fallback));
    answer
}

fn several(content_type: HeaderValue, body: Bytes) -> Answer {
    let mut answer = Response::new(Content::from(body));
    *answer.status_mut() = StatusCode::MULTIPLE_CHOICES;
    answer.headers_mut().insert(CONTENT_TYPE, content_type);
    answer
}

/// One sibling of the JSON list; for `json::to_vec`.
#[derive(Serialize)]
pub struct Listed {
    vtag: String,
    content_type: Option<String>,
    value_b64: Bytes,
    modified: String,
    expires: Option<String>,
    tombstone: bool,
}

/// The values of a view, as a list shows them.
pub fn listed(groups: &[Group<'_>]) -> Vec<Listed> {
    groups
        .iter()
        .map(|group| {
            let (bytes, content_type) = parts(group);
            Listed {
                vtag: group.vtag().to_string(),
                content_type: content_type.map(str::to_owned),
                value_b64: bytes,
                modified: rfc3339(group.stamp.millis()),
                expires: group.expires_ms.map(rfc3339),
                // Tombstones are never shown; the field keeps the list's shape for readers.
                tombstone: false,
            }
        })
        .collect()
}

fn list(groups: &[Group<'_>]) -> Answer {
    let mut body = json::to_vec(&listed(groups));
    body.push(b'\n');
    several(HeaderValue::from_static("application/json"), body.into())
}

fn multipart(groups: &[Group<'_>]) -> Answer {
    let boundary = boundary(groups);
    let mut body = BytesMut::new();
    for group in groups {
        let (bytes, content_type) = parts(group);
        let head = format!(
            "--{boundary}\r\nContent-Type: {}\r\nETag: \"{}\"\r\nLast-Modified: {}\r\n\r\n",
            content_type.filter(|text| HeaderValue::from_str(text).is_ok()).unwrap_or(OCTETS),
            group.vtag(),
            http_date(group.stamp.millis())
        );
        body.put_slice(head.as_bytes());
        body.put_slice(&bytes);
        body.put_slice(b"\r\n");
    }
    body.put_slice(format!("--{boundary}--\r\n").as_bytes());
    let content_type = HeaderValue::try_from(format!("multipart/mixed; boundary={boundary}"));
    several(content_type.unwrap_or(HeaderValue::from_static(OCTETS)), body.freeze())
}

/// A boundary that no value contains: derived from the tags, and from the values where one holds that.
fn boundary(groups: &[Group<'_>]) -> String {
    let tags: String = groups.iter().take(2).map(|group| group.vtag().to_string()).collect();
    let mut number = 0u64;
    loop {
        let boundary = format!("kvasir-{tags}-{number}");
        let inside = |group: &Group<'_>| {
            memchr::memmem::find(&parts(group).0, boundary.as_bytes()).is_some()
        };
        if !groups.iter().any(inside) {
            return boundary;
        }
        // Counting up would search all values again for each number that one of them lists.
        let mut hasher = DefaultHasher::new();
        groups.iter().for_each(|group| (number, parts(group).0).hash(&mut hasher));
        number = hasher.finish();
    }
}
