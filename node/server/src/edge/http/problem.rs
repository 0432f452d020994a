//! Client-facing errors: `application/problem+json` (RFC 9457) with a stable `code`.
//!
//! One table lists every code with its status, title and hint. A code never changes its meaning:
//! programs match on it, while `detail` and `hint` are human-readable. Bodies may mention
//! parameters, limits and states, but never keys, values or tokens. The admin port has its own
//! table and shares the body type, [`kvasir_admin_api::Problem`].

use hyper::header::{
    CONNECTION, CONTENT_TYPE, HeaderName, HeaderValue, RETRY_AFTER, WWW_AUTHENTICATE,
};
use hyper::{Response, StatusCode};
use kvasir_admin_api as admin_api;
use serde_json::Value;

use super::content::{HttpResponse, ResponseBody};
use crate::edge::access::refusal::{AccessDenied, DenialReason};
use crate::edge::admission::Rejected;

/// Each row has the variant name, code, status, title and hint.
macro_rules! codes {
    ($($name:ident $code:literal $status:literal $title:literal $next:literal)*) => {
        /// The error codes of the client port.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Code {
            $(#[doc = $title] $name,)*
        }

        impl Code {
            pub const ALL: &[Code] = &[$(Code::$name,)*];

            fn row(self) -> (&'static str, u16, &'static str, &'static str) {
                match self {
                    $(Code::$name => ($code, $status, $title, $next),)*
                }
            }
        }
    };
}

codes! {
    MalformedRequest "malformed_request" 400 "The request is not well-formed HTTP/1.1."
        "Send one well-formed HTTP/1.1 request; this connection was closed."
    BadPercentEncoding "bad_percent_encoding" 400 "The path contains invalid percent-encoding."
        "Write every escape as % and two hexadecimal digits; a literal percent sign is %25."
    EmptyKey "empty_key" 400 "The key is empty."
        "Use /v1/kv/{bucket}/{key} with a key of at least one byte."
    KeyTooLong "key_too_long" 400 "The key is too long."
        "Use a key of at most 4,096 bytes after percent-decoding."
    BadBucket "bad_bucket" 400 "The bucket name is invalid."
        "Use a bucket name of 1 to 255 bytes, for example `default`."
    UnknownQuery "unknown_query" 400 "The query has an unknown parameter."
        "Remove the parameter or correct its name."
    RepeatedQuery "repeated_query" 400 "A query parameter is given twice."
        "Give each parameter once."
    BadQueryValue "bad_query_value" 400 "A query parameter has an invalid value."
        "Correct the value; see `detail`."
    BadHeader "bad_header" 400 "A request header is invalid."
        "Correct the header; see `detail`."
    BadBody "bad_body" 400 "The request body is malformed or incomplete."
        "Send the whole body, framed by Content-Length or chunked coding."
    BadContext "bad_context" 400 "The causal context is not valid for this key."
        "Read the key again and send the X-Kvasir-Context of that response, unchanged."
    ContextRefused "context_refused" 400 "The causal context refers to a write that was never made."
        "Read the key again and send the X-Kvasir-Context of that response."
    BadCursor "bad_cursor" 400 "The cursor is not valid for this listing."
        "Send the cursor exactly as received, with the same bucket and prefix, or restart \
         without one."
    BadBatch "bad_batch" 400 "The body is not a valid batch; nothing was applied."
        "Send a JSON array of items, or one item per line: \
         {\"op\":\"get\",\"bucket\":\"b\",\"key\":\"k\"}."
    BadItem "bad_item" 400 "This batch item is invalid."
        "Correct the item; see `detail`. The other items were processed."
    BadValue "bad_value" 400 "The value does not match its Content-Type."
        "Send a collection in the format that a read returns, or use another Content-Type."
    BadLevel "bad_level" 400 "The consistency level needs more replicas than the key has."
        "Set r and w to one, quorum, all or at most the replication factor; for a local level, \
         use a node in a data center that holds replicas."
    NotFound "not_found" 404 "Nothing is stored under this key."
        "If X-Kvasir-Context is present, send it with the next write."
    NoSuchSibling "no_such_sibling" 404 "No sibling of this key has this vtag."
        "Read the key without vtag to see its current siblings."
    BadSettings "bad_settings" 400 "The settings cannot be parsed."
        "Send a JSON object with any of r, w, durability, sloppy, ttl (seconds or null), mode and atomic."
    TokenRequired "token_required" 401 "A bearer token is required."
        "Send `Authorization: Bearer TOKEN` with a user's token or the one in admin.token_file."
    TokenRefused "token_refused" 403 "The bearer token was refused."
        "Use a token whose hash is in the access file, or the one in admin.token_file."
    TokenExposed "token_exposed" 403 "A token was sent in plaintext from another machine."
        "Use HTTPS and a new token, or set access.allow_plain on the nodes."
    NotAllowed "not_allowed" 403 "Permission denied."
        "Grant the permission in the user's KVUser, or else in the access file of every node."
    ForeignPage "foreign_page" 403 "Cross-site browser requests are not allowed."
        "Add the page's origin to http.origins, or use a non-browser client."
    UnknownRoute "unknown_route" 404 "There is no such route."
        "Keys are under /v1/kv/{bucket}/{key}, settings under /v1/buckets/{bucket}."
    MethodNotAllowed "method_not_allowed" 405 "The route does not support this method."
        "Use one of the methods in Allow."
    RequestTimeout "request_timeout" 408 "Timed out reading the request."
        "Send the whole request at once; this connection was closed."
    Siblings "siblings" 409 "The key has several concurrent values."
        "Read with `Accept: application/json` or `multipart/mixed`, resolve them, and write the result with this X-Kvasir-Context."
    TooManySiblings "too_many_siblings" 409 "The key has reached the sibling limit."
        "Read the key, resolve its siblings, and write the result with the X-Kvasir-Context of that read."
    BucketModeFixed "bucket_mode_fixed" 409 "The bucket was declared with a different mode."
        "Use another bucket; a bucket's mode cannot be changed."
    BucketHasKeys "bucket_has_keys" 409 "Another mode could hide values of this bucket."
        "Resolve its siblings, clear it or use another bucket; force=true sets the mode anyway."
    TooManyBuckets "too_many_buckets" 409 "The limit on declared buckets is reached."
        "Reuse a declared bucket, or use an undeclared one, which has the default settings."
    PreconditionFailed "precondition_failed" 412 "The If-Match or If-None-Match condition failed."
        "Read the key again, and retry if the request still applies."
    ValueTooLarge "value_too_large" 413 "The value is too large."
        "Send a smaller value, or raise http.value_max_bytes (for a Redis database, redis.value_max_bytes) on every node."
    BatchTooLarge "batch_too_large" 413 "The batch is too large."
        "Send at most 1,000 items and 8 MiB; send large values separately with PUT."
    UriTooLong "uri_too_long" 414 "The request target is too long."
        "Use a key of at most 4,096 bytes."
    ImpossibleSettings "impossible_settings" 422 "The settings are not valid for this cluster."
        "Correct the settings; see `detail`."
    Overloaded "overloaded" 503 "The node is overloaded; nothing was applied."
        "Try again after the delay in Retry-After, or use another node."
    TooManyRefused "too_many_refused" 429 "This address sent too many invalid tokens."
        "Wait a second, and check for other clients at this address that use an old token."
    HeaderTooLarge "header_too_large" 431 "The request headers are too large."
        "Keep all headers together under 96 KiB, in at most 100 fields."
    Internal "internal" 500 "An internal error occurred."
        "Report it with the node's log; whether a write was applied is unknown."
    UnsupportedOperation "unsupported_operation" 501 "This operation is not supported."
        "Use GET, HEAD, PUT and DELETE on /v1/kv/{bucket}/{key}, GET on /v1/kv/{bucket}, POST on /v1/batch."
    TooManyConnections "too_many_connections" 503 "The node has reached its connection limit."
        "Use fewer connections, or another node."
    QuorumNotReached "quorum_not_reached" 503 "Too few replicas responded."
        "Try again when nodes are back, or lower r or w."
    OwnersUnreachable "owners_unreachable" 503 "Too few owners responded to tell whether a key exists."
        "Try again when nodes are back, or set sloppy=true to accept an answer that may lack keys."
    NoMajority "no_majority" 503 "Too few members accepted the change in time."
        "Check the settings, then retry when more members are up; the change is idempotent."
    DiskFailed "disk_failed" 503 "This node's disk has failed."
        "Use another node; replace this one's volume."
    NotFormed "not_formed" 503 "The cluster is not formed yet."
        "Form it once with `kvasir init`."
    Restoring "restoring" 503 "A backup is being restored into the bucket; nothing was applied."
        "Retry after the delay in Retry-After; `kvasir status` shows the restore."
    RestoreEnded "restore_ended" 409 "The restore no longer holds its lock."
        "Run `kvasir status` to see whether another command has resumed it."
    RestoreConflict "restore_conflict" 409 "Other restores are unfinished."
        "Finish them, or abandon them with `kvasir backup abandon`."
    NotServing "not_serving" 503 "This node is not serving requests."
        "Use another node."
    StandInsFull "standins_full" 503 "Too few owners are up and the fallback nodes are full; nothing was applied."
        "Try again when nodes are back, or raise handoff.standins_max_bytes on the nodes that are up."
    Deadline "deadline" 504 "The deadline passed before enough replicas responded."
        "Try again, or allow more time with timeout=."
    DiskFull "disk_full" 507 "The disks of the key's replicas are full."
        "Free disk space, expand the volumes or add nodes. Reads still work, and so do deletes \
         while any space remains."
}

impl Code {
    /// Returns the stable string form of the code.
    pub fn name(self) -> &'static str {
        self.row().0
    }

    pub fn status(self) -> StatusCode {
        StatusCode::from_u16(self.row().1).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR)
    }

    /// The table as rows of (code, status, title), for documentation tests.
    pub fn table() -> impl Iterator<Item = (&'static str, u16, &'static str)> {
        Self::ALL.iter().map(|code| (code.row().0, code.row().1, code.row().2))
    }
}

/// An error response: the body that all ports share, plus its HTTP headers.
#[derive(Debug, Clone, PartialEq)]
pub struct Problem {
    code: Code,
    close: bool,
    started: bool,
    // Boxed to keep `Result<_, Problem>` small.
    body: Box<admin_api::Problem>,
    headers: Vec<(HeaderName, HeaderValue)>,
}

impl Problem {
    pub fn new(code: Code, detail: impl Into<String>) -> Self {
        let (name, status, title, hint) = code.row();
        let body = admin_api::Problem::new(name, detail).with_status(status, title).hint(hint);
        Self { code, close: false, started: true, body: Box::new(body), headers: Vec::new() }
    }

    /// Replaces the code's default hint.
    #[must_use]
    pub fn hint(mut self, hint: impl Into<String>) -> Self {
        *self.body = self.body.hint(hint);
        self
    }

    /// Adds a field to the body.
    #[must_use]
    pub fn with(mut self, name: &str, value: impl Into<Value>) -> Self {
        *self.body = self.body.fact(name, value);
        self
    }

    /// Adds `may_be_stored: false` unless already set, because every failed write must report it.
    #[must_use]
    pub fn for_write(mut self) -> Self {
        self.body.facts.entry("may_be_stored".to_owned()).or_insert(false.into());
        self
    }

    /// Adds a header, unless `value` is not a valid header value.
    #[must_use]
    pub fn header(mut self, name: HeaderName, value: &str) -> Self {
        if let Ok(value) = HeaderValue::from_str(value) {
            self.headers.push((name, value));
        }
        self
    }

    /// Adds `Retry-After`, in whole seconds of at least 1.
    #[must_use]
    pub fn retry_after_ms(self, pause_ms: u64) -> Self {
        let seconds = pause_ms.div_ceil(1_000).max(1);
        self.header(RETRY_AFTER, &seconds.to_string())
    }

    /// Closes the connection after the response, for when the remaining input is unusable.
    #[must_use]
    pub fn close(mut self) -> Self {
        self.close = true;
        self
    }

    /// Marks the request as rejected before any work on it started.
    #[must_use]
    pub fn rejected_early(mut self) -> Self {
        self.started = false;
        self
    }

    pub fn was_started(&self) -> bool {
        self.started
    }

    pub fn code(&self) -> Code {
        self.code
    }

    /// Returns the body alone, for embedding in another response.
    pub fn body(&self) -> &admin_api::Problem {
        &self.body
    }

    pub fn header_value(&self, name: &HeaderName) -> Option<&str> {
        self.headers.iter().find(|(candidate, _)| candidate == name)?.1.to_str().ok()
    }

    pub fn detail(&self) -> &str {
        &self.body.detail
    }

    /// Builds the HTTP response. Its extensions carry the [`Code`] for metrics.
    pub fn to_response(&self) -> HttpResponse {
        let mut response = problem_response(&self.body);
        response.extensions_mut().insert(self.code);
        let headers = response.headers_mut();
        headers.extend(self.headers.iter().map(|(name, value)| (name.clone(), value.clone())));
        if self.close {
            headers.insert(CONNECTION, HeaderValue::from_static("close"));
        }
        response
    }
}

impl From<Rejected> for Problem {
    fn from(rejected: Rejected) -> Self {
        let problem = Self::new(Code::Overloaded, rejected.to_string());
        let problem = problem.with("may_be_stored", false);
        problem.retry_after_ms(rejected.pause_ms).rejected_early()
    }
}

impl From<AccessDenied> for Problem {
    fn from(denial: AccessDenied) -> Self {
        let code = match denial.reason {
            DenialReason::TokenRequired => Code::TokenRequired,
            DenialReason::TokenRefused => Code::TokenRefused,
            DenialReason::TokenExposed => Code::TokenExposed,
            DenialReason::TooManyRefused => Code::TooManyRefused,
            DenialReason::NotAllowed => Code::NotAllowed,
            DenialReason::ForeignPage => Code::ForeignPage,
        };
        let mut problem = Self::new(code, denial.detail).hint(denial.hint).rejected_early();
        if let Some((right, bucket)) = denial.missing.map(|missing| *missing) {
            problem = problem.with("right", right).with("bucket", bucket);
        }
        match code {
            Code::TokenRequired => problem.header(WWW_AUTHENTICATE, "Bearer"),
            Code::TooManyRefused => problem.retry_after_ms(1_000),
            _ => problem,
        }
    }
}

pub fn problem_response(body: &admin_api::Problem) -> HttpResponse {
    let mut text = serde_json::to_vec(body).unwrap_or_default();
    text.push(b'\n');
    let mut response = Response::new(ResponseBody::from(text));
    let status = StatusCode::from_u16(body.status);
    *response.status_mut() = status.unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    let media_type = HeaderValue::from_static(admin_api::problem::MEDIA_TYPE);
    response.headers_mut().insert(CONTENT_TYPE, media_type);
    response
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn codes_are_unique_and_well_formed() {
        let mut seen = BTreeSet::new();
        for (code, status, title) in Code::table() {
            assert!(seen.insert(code), "{code} appears twice in the table");
            assert!(code.bytes().all(|b| b.is_ascii_lowercase() || b == b'_'), "{code}");
            assert!((400..=511).contains(&status), "{code}: {status}");
            assert!(title.ends_with('.'), "{code}: {title}");
        }
        assert_eq!(seen.len(), Code::ALL.len());
    }

    #[test]
    fn error_codes_are_documented() {
        let page = include_str!("../../../../../docs/reference/http.md");
        for (code, status, title) in Code::table() {
            let row = format!("| `{code}` | {status} | {title} ");
            assert!(page.contains(&row), "docs/reference/http.md lacks: {row}");
        }
        let rows = page.lines().filter(|line| line.starts_with("| `") && line.contains("` | 4"));
        let known = |row: &str| Code::table().any(|(code, ..)| row.contains(&format!("`{code}`")));
        assert_eq!(rows.filter(|row| !known(row)).collect::<Vec<_>>(), Vec::<&str>::new());
        let spec: Value = serde_json::from_str(include_str!("openapi.json")).unwrap();
        let documented = &spec["components"]["schemas"]["Problem"]["properties"]["code"]["enum"];
        let all: Vec<&str> = Code::table().map(|(code, ..)| code).collect();
        assert_eq!(*documented, serde_json::json!(all), "openapi.json");
    }

    #[test]
    fn problem_response_has_status_headers_and_body() {
        let problem = Problem::new(Code::QuorumNotReached, "1 of 2 required replicas responded")
            .with("acks", 1)
            .with("may_be_stored", true)
            .retry_after_ms(1_001)
            .close();
        let response = problem.to_response();
        assert_eq!(response.status(), 503);
        assert_eq!(response.headers()["content-type"], "application/problem+json");
        assert_eq!(response.headers()["retry-after"], "2");
        assert_eq!(response.headers()["connection"], "close");
        let body = serde_json::to_value(&*problem.body).unwrap();
        assert_eq!(body["code"], "quorum_not_reached");
        assert_eq!(body["acks"], 1);
        assert_eq!(body["may_be_stored"], true);
        assert_eq!(body["status"], 503);
        assert!(body["hint"].as_str().unwrap().contains("Try again"));
    }
}
