//! Errors as `application/problem+json` (RFC 9457) with a stable `code`.
//!
//! Programs match on `code`. `detail` is human-readable and may change, and `hint` suggests a next
//! step. A problem may have extra top-level fields, called facts, such as the newest cluster
//! document after a lost race.

use std::collections::BTreeMap;

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::Value;

pub const MEDIA_TYPE: &str = "application/problem+json";

/// Stable error codes of the admin API. The number beside each is its HTTP status.
pub mod code {
    /// 400: the body is not the expected JSON, or has an unknown field.
    pub const MALFORMED_BODY: &str = "malformed_body";
    /// 400: an unknown, repeated or unusable query parameter.
    pub const BAD_QUERY: &str = "bad_query";
    /// 400: a path that cannot be decoded, or an empty or over-long bucket, key or id.
    pub const BAD_PATH: &str = "bad_path";
    /// 400: well-formed but invalid, such as a replication factor of 0 or a missing field.
    pub const BAD_REQUEST: &str = "bad_request";
    /// 401: no bearer token, and the listener is not on loopback.
    pub const TOKEN_REQUIRED: &str = "token_required";
    /// 403: the bearer token is not valid on this node.
    pub const TOKEN_REFUSED: &str = "token_refused";
    /// 403: a token arrived over a plaintext connection from another machine.
    pub const TOKEN_EXPOSED: &str = "token_exposed";
    /// 403: the caller is authenticated but lacks permission.
    pub const NOT_ALLOWED: &str = "not_allowed";
    /// 403: a cross-site request from a browser.
    pub const FOREIGN_PAGE: &str = "foreign_page";
    /// 429: too many invalid tokens from this address; see `Retry-After`.
    pub const TOO_MANY_REFUSED: &str = "too_many_refused";
    /// 404: no such route.
    pub const UNKNOWN_ROUTE: &str = "unknown_route";
    /// 404: no operation with this id.
    pub const UNKNOWN_OPERATION: &str = "unknown_operation";
    /// 404: the node is neither in gossip nor in the cluster document.
    pub const UNKNOWN_NODE: &str = "unknown_node";
    /// 405: the route does not support the method; `Allow` lists the supported ones.
    pub const METHOD_NOT_ALLOWED: &str = "method_not_allowed";
    /// 409: the node belongs to no cluster yet.
    pub const NOT_FORMED: &str = "not_formed";
    /// 409: the cluster is already formed; the fact `newest` holds its cluster document.
    pub const ALREADY_FORMED: &str = "already_formed";
    /// 409: the proposal's parent is outdated; the fact `newest` holds the current document.
    pub const STALE_PARENT: &str = "stale_parent";
    /// 409: a different operation already uses this ID.
    pub const OPERATION_CONFLICT: &str = "operation_conflict";
    /// 409: the node holds fallback replicas, which must be delivered before it leaves.
    pub const KEEPS_COPIES: &str = "keeps_copies";
    /// 409: the node's location is not the requested one; the fact `says` holds the actual one.
    pub const PLACE_DIFFERS: &str = "place_differs";
    /// 409: the node to rebuild reports that all its replicas are intact.
    pub const NOTHING_TO_REBUILD: &str = "nothing_to_rebuild";
    /// 409: the operation is past the point where it can be cancelled.
    pub const NOT_CANCELLABLE: &str = "not_cancellable";
    /// 409: a recovery would be unsafe as requested; the fact `rule` says why.
    pub const RECOVERY_REFUSED: &str = "recovery_refused";
    /// 409: the cluster's feature level does not allow the request yet.
    pub const FEATURE_LEVEL_TOO_LOW: &str = "feature_level_too_low";
    /// 413: the body exceeds the route's limit.
    pub const BODY_TOO_LARGE: &str = "body_too_large";
    /// 422: the document is not a legal successor of its parent; no Paxos promise was made.
    pub const ILLEGAL_CHANGE: &str = "illegal_change";
    /// 500: a local read or write failed; the stored state is unknown.
    pub const STORAGE_FAILED: &str = "storage_failed";
    /// 500: a bug in the node.
    pub const INTERNAL: &str = "internal";
    /// 501: this version does not implement the operation.
    pub const UNSUPPORTED_OPERATION: &str = "unsupported_operation";
    /// 503: no majority responded. The change may still take effect (see the fact `mayBeChosen`),
    /// so read the cluster document before retrying.
    pub const NO_MAJORITY: &str = "no_majority";
    /// 503: a node listed in `init` is unreachable or not blank, or a survivor is unreachable.
    pub const NODES_NOT_READY: &str = "nodes_not_ready";
    /// 503: starting, draining or overloaded; see `Retry-After`.
    pub const UNAVAILABLE: &str = "unavailable";

    /// Every code with its HTTP status and a title.
    pub const ALL: [(&str, u16, &str); 32] = [
        (MALFORMED_BODY, 400, "Malformed request body"),
        (BAD_QUERY, 400, "Invalid query"),
        (BAD_PATH, 400, "Invalid path"),
        (BAD_REQUEST, 400, "Invalid request"),
        (TOKEN_REQUIRED, 401, "A bearer token is required"),
        (TOKEN_REFUSED, 403, "The bearer token was refused"),
        (TOKEN_EXPOSED, 403, "The token was sent in plaintext"),
        (NOT_ALLOWED, 403, "Permission denied"),
        (FOREIGN_PAGE, 403, "Cross-site request refused"),
        (UNKNOWN_ROUTE, 404, "No such route"),
        (UNKNOWN_OPERATION, 404, "No such operation"),
        (UNKNOWN_NODE, 404, "No such node"),
        (METHOD_NOT_ALLOWED, 405, "Method not allowed"),
        (NOT_FORMED, 409, "The cluster is not formed"),
        (ALREADY_FORMED, 409, "The cluster is already formed"),
        (STALE_PARENT, 409, "The parent document is stale"),
        (OPERATION_CONFLICT, 409, "The operation id is taken"),
        (KEEPS_COPIES, 409, "The node holds fallback replicas"),
        (PLACE_DIFFERS, 409, "The node reports a different location"),
        (NOTHING_TO_REBUILD, 409, "The node needs no rebuild"),
        (NOT_CANCELLABLE, 409, "The operation can no longer be cancelled"),
        (RECOVERY_REFUSED, 409, "The recovery was refused"),
        (FEATURE_LEVEL_TOO_LOW, 409, "The feature level is too low"),
        (BODY_TOO_LARGE, 413, "The body is too large"),
        (ILLEGAL_CHANGE, 422, "Illegal change to the cluster document"),
        (TOO_MANY_REFUSED, 429, "Too many invalid tokens from this address"),
        (STORAGE_FAILED, 500, "The store failed"),
        (INTERNAL, 500, "Internal error"),
        (UNSUPPORTED_OPERATION, 501, "Unsupported operation"),
        (NO_MAJORITY, 503, "No majority responded"),
        (NODES_NOT_READY, 503, "Not every node is ready"),
        (UNAVAILABLE, 503, "Temporarily unavailable"),
    ];
}

/// The result of an API request. The problem is boxed because it is large and rare.
pub type ApiResult<T> = Result<T, Box<Problem>>;

/// The body of an error response.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Problem {
    /// The problem type URI. Always `about:blank`, because `code` identifies the problem.
    #[serde(rename = "type", default)]
    pub kind: AboutBlank,
    /// A short summary that depends only on `code`.
    pub title: Box<str>,
    pub status: u16,
    /// A stable identifier for programs: one of [`code`].
    pub code: String,
    pub detail: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hint: Option<String>,
    #[serde(flatten)]
    pub facts: BTreeMap<String, Value>,
}

/// The only value of `type`. Any other string deserializes to it too.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct AboutBlank;

impl Serialize for AboutBlank {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str("about:blank")
    }
}

impl<'de> Deserialize<'de> for AboutBlank {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer).map(|_| Self)
    }
}

impl Problem {
    /// Creates a problem whose status and title come from [`code::ALL`]. Any other code, such as
    /// one of the client API, gets status 500 unless [`Problem::with_status`] overrides it.
    pub fn new(code: &str, detail: impl Into<String>) -> Self {
        let known = code::ALL.iter().find(|(known, _, _)| *known == code);
        let (status, title) = known.map_or((500, code), |&(_, status, title)| (status, title));
        Self {
            kind: AboutBlank,
            title: title.into(),
            status,
            code: code.to_owned(),
            detail: detail.into(),
            hint: None,
            facts: BTreeMap::new(),
        }
    }

    /// Sets the HTTP status and title, for codes of the client API.
    pub fn with_status(mut self, status: u16, title: impl Into<Box<str>>) -> Self {
        self.status = status;
        self.title = title.into();
        self
    }

    pub fn hint(mut self, hint: impl Into<String>) -> Self {
        self.hint = Some(hint.into());
        self
    }

    /// Adds a top-level field, unless a fixed field already has its name.
    pub fn fact(mut self, name: &str, value: impl Into<Value>) -> Self {
        if !["type", "title", "status", "code", "detail", "hint"].contains(&name) {
            self.facts.insert(name.to_owned(), value.into());
        }
        self
    }
}

impl std::fmt::Display for Problem {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} ({}): {}", self.title, self.code, self.detail)
    }
}

impl std::error::Error for Problem {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn codes_are_unique_and_titled() {
        for (index, (code, status, title)) in code::ALL.iter().enumerate() {
            assert!(code::ALL[..index].iter().all(|(other, _, _)| other != code), "{code} twice");
            assert!((400..600).contains(status) && !title.is_empty());
        }
    }

    #[test]
    fn facts_serialize_as_top_level_fields() {
        let problem = Problem::new(code::STALE_PARENT, "epoch 4 is the newest")
            .hint("read the document and try again")
            .fact("epoch", 4)
            .fact("code", "shadowed");
        let json = serde_json::to_value(&problem).unwrap();
        assert_eq!(json["epoch"], 4);
        assert_eq!(json["code"], "stale_parent");
        assert_eq!(json["status"], 409);
        assert_eq!(serde_json::from_value::<Problem>(json).unwrap(), problem);
    }
}
