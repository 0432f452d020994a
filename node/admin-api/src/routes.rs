//! The routes of the admin port, in one table.
//!
//! The node's router matches on these constants, and clients substitute path parameters with
//! [`fill`]. A test checks that `docs/reference/admin.md` lists every route.

/// Liveness of the process; never depends on peers.
pub const LIVEZ: &str = "/livez";
/// Whether this node should get requests; `?verbose` names each check.
pub const READYZ: &str = "/readyz";
/// Whether recovery and the first check for a newer cluster document have finished; `?verbose`.
pub const STARTUPZ: &str = "/startupz";
/// Prometheus text.
pub const METRICS: &str = "/metrics";
/// The cluster as this node sees it.
pub const STATUS: &str = "/v1/status";
/// Makes a node that is cut off take clients again.
pub const STAY_READY: &str = "/v1/stay-ready";
/// The cluster document: read it, or propose the next one.
pub const DOCUMENT: &str = "/v1/cluster/document";
/// Forms the cluster, once.
pub const INIT: &str = "/v1/cluster/init";
/// Goes on without lost members; `?dryRun=true` returns the plan.
pub const RECOVER: &str = "/v1/cluster/recover";
/// Posts an operation; `?dryRun=true` returns the plan.
pub const OPERATIONS: &str = "/v1/operations";
/// Reads an operation's progress, or cancels it.
pub const OPERATION: &str = "/v1/operations/{id}";
/// Reads the progress of anti-entropy, or starts it now.
pub const REPAIR: &str = "/v1/repair";
/// This node's own record for a key.
pub const REPLICA: &str = "/v1/replica/{bucket}/{key}";
/// Recent requests of the cluster, and each member's disk and background work; `?step=SECONDS`.
pub const ACTIVITY: &str = "/v1/activity";
/// Slow nodes and requests, and the hottest and largest keys; `?limit=N`.
pub const TOP: &str = "/v1/top";
/// The caller's identity and permissions; `?bucket=NAME`.
pub const WHOAMI: &str = "/v1/whoami";
/// The owners of a key and their replicas; `?bucket=NAME&key=KEY`.
pub const OWNERS: &str = "/v1/owners";
/// `GET /v1/buckets` of the client API.
pub const DATA_BUCKETS: &str = "/v1/data/buckets";
/// `GET /v1/usage` of the client API.
pub const DATA_USAGE: &str = "/v1/data/usage";
/// `GET /v1/kv/{bucket}` of the client API.
pub const DATA_LIST: &str = "/v1/data/kv/{bucket}";
/// `POST /v1/batch` of the client API.
pub const DATA_BATCH: &str = "/v1/data/batch";
/// The web console.
pub const UI: &str = "/ui/";
/// Redirects to [`UI`].
pub const UI_REDIRECT: &str = "/ui";
/// A script, style sheet or icon of the web console.
pub const UI_FILE: &str = "/ui/{file}";

/// The authorization that a route requires.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RouteAccess {
    /// Anyone who reaches the port.
    Open,
    /// `Authorization: Bearer TOKEN`, unless the listener is bound to a loopback address.
    Token,
    /// Like `Token`, but also admits a user with `cluster: view`, subject to their bucket grants.
    Data,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Route {
    pub method: &'static str,
    /// A parameter in braces matches one segment, except `{key}`, which matches the rest.
    pub path: &'static str,
    pub access: RouteAccess,
    /// An unimplemented route responds with 501 `unsupported_operation`.
    pub implemented: bool,
}

const fn route(
    method: &'static str,
    path: &'static str,
    access: RouteAccess,
    implemented: bool,
) -> Route {
    Route { method, path, access, implemented }
}

pub const ROUTES: [Route; 27] = [
    route("GET", LIVEZ, RouteAccess::Open, true),
    route("GET", READYZ, RouteAccess::Open, true),
    route("GET", STARTUPZ, RouteAccess::Open, true),
    route("POST", STAY_READY, RouteAccess::Token, true),
    route("GET", METRICS, RouteAccess::Open, true),
    route("GET", STATUS, RouteAccess::Open, true),
    route("GET", DOCUMENT, RouteAccess::Open, true),
    route("PUT", DOCUMENT, RouteAccess::Token, true),
    route("POST", INIT, RouteAccess::Token, true),
    route("POST", RECOVER, RouteAccess::Token, true),
    route("POST", OPERATIONS, RouteAccess::Token, true),
    route("GET", OPERATION, RouteAccess::Open, true),
    route("DELETE", OPERATION, RouteAccess::Token, true),
    route("GET", REPAIR, RouteAccess::Open, true),
    route("POST", REPAIR, RouteAccess::Token, true),
    route("GET", REPLICA, RouteAccess::Token, true),
    route("GET", ACTIVITY, RouteAccess::Open, true),
    route("GET", WHOAMI, RouteAccess::Open, true),
    route("GET", TOP, RouteAccess::Data, true),
    route("GET", OWNERS, RouteAccess::Data, true),
    route("GET", DATA_BUCKETS, RouteAccess::Data, true),
    route("GET", DATA_USAGE, RouteAccess::Data, true),
    route("GET", DATA_LIST, RouteAccess::Data, true),
    route("POST", DATA_BATCH, RouteAccess::Data, true),
    route("GET", UI, RouteAccess::Open, true),
    route("GET", UI_REDIRECT, RouteAccess::Open, true),
    route("GET", UI_FILE, RouteAccess::Open, true),
];

/// Substitutes `values`, in order, for the parameters in braces. Each is percent-encoded so that it
/// stays one segment, except that the last keeps `/`, which keys may contain.
pub fn fill(path: &str, values: &[&[u8]]) -> String {
    let mut out = String::with_capacity(path.len() + 32);
    let (mut rest, mut remaining_values) = (path, values.iter().enumerate());
    while let Some((before, (_, after))) =
        rest.split_once('{').and_then(|(before, tail)| Some((before, tail.split_once('}')?)))
    {
        out.push_str(before);
        if let Some((index, value)) = remaining_values.next() {
            push_encoded(&mut out, value, index + 1 == values.len());
        }
        rest = after;
    }
    out.push_str(rest);
    out
}

fn push_encoded(out: &mut String, value: &[u8], keep_slash: bool) {
    const DIGITS: &[u8; 16] = b"0123456789ABCDEF";
    // URL parsers would normalize away a `.` or `..` segment.
    let is_dot_segment = value == b"." || value == b"..";
    for &byte in value {
        let plain = byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_' | b'~');
        if plain || (byte == b'.' && !is_dot_segment) || (byte == b'/' && keep_slash) {
            out.push(char::from(byte));
        } else {
            out.push('%');
            out.push(char::from(DIGITS[usize::from(byte >> 4)]));
            out.push(char::from(DIGITS[usize::from(byte & 15)]));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fill_substitutes_and_encodes_path_parameters() {
        assert_eq!(fill(STATUS, &[]), "/v1/status");
        assert_eq!(fill(OPERATION, &[b"join-1"]), "/v1/operations/join-1");
        assert_eq!(fill(REPLICA, &[b"a/b c", b"k/1\xff"]), "/v1/replica/a%2Fb%20c/k/1%FF");
        assert_eq!(fill(REPLICA, &[b"..", b"x"]), "/v1/replica/%2E%2E/x");
    }

    #[test]
    fn mutating_routes_require_a_token() {
        for route in ROUTES {
            if route.path.starts_with("/v1/data/") || route.path == OWNERS {
                assert_eq!(route.access, RouteAccess::Data, "{} {}", route.method, route.path);
            } else if route.method != "GET" || route.path == REPLICA {
                assert_eq!(route.access, RouteAccess::Token, "{} {}", route.method, route.path);
            }
        }
    }
}
