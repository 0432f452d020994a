//! Maps a request's method and path to a route.
//!
//! A path is split at slashes first and then percent-decoded once, so `%2F` is a slash within a
//! bucket or key, never a separator. The key is the rest of the path, slashes included. Nothing is
//! normalised: `..`, `//` and letter case are preserved, and keys are compared byte by byte.

use std::borrow::Cow;

use bytes::Bytes;
use hyper::Method;
use hyper::header::ALLOW;
use kvasir_core::limits::{BUCKET_MAX_BYTES, KEY_MAX_BYTES};
use kvasir_core::ring::BucketName;

use super::problem::{Code, Problem};

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Route {
    /// Returns the server's name and version. Load balancers and users call it as a liveness check.
    Root,
    OpenApi,
    Key {
        /// 1 to 255 bytes.
        bucket: Bytes,
        /// 1 to 4,096 bytes.
        key: Bytes,
        action: KeyAction,
    },
    /// Lists the keys of one bucket, or of all buckets.
    List {
        /// 1 to 255 bytes; empty for all buckets.
        bucket: Bytes,
    },
    Batch,
    /// The restore lock with this ID.
    Restore(u64),
    /// Key and byte counts of all buckets.
    Usage,
    /// Removes all keys of this bucket.
    Clear(BucketName),
    /// The settings of all buckets.
    Buckets,
    /// The settings of one bucket.
    Bucket {
        bucket: BucketName,
        /// True for `PUT`.
        change: bool,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum KeyAction {
    /// `GET` or `HEAD`. Hyper omits the body for `HEAD`.
    Get,
    Put,
    Delete,
}

const KEY_METHODS: &str = "GET, HEAD, PUT, DELETE";

pub fn route(method: &Method, path: &str) -> Result<Route, Problem> {
    if path == "/" {
        return match *method {
            Method::GET | Method::HEAD => Ok(Route::Root),
            _ => Err(method_not_allowed(method, "GET, HEAD")),
        };
    }
    let Some(rest) = path.strip_prefix("/v1/") else { return Err(unknown_route()) };
    if let Some(rest) = rest.strip_prefix("kv/") {
        return key_route(method, rest);
    }
    match rest.split('/').next().unwrap_or_default() {
        "kv" if rest == "kv" => all_buckets(method),
        "batch" if rest == "batch" => match *method {
            Method::POST => Ok(Route::Batch),
            _ => Err(method_not_allowed(method, "POST")),
        },
        "openapi.json" if rest == "openapi.json" => match *method {
            Method::GET | Method::HEAD => Ok(Route::OpenApi),
            _ => Err(method_not_allowed(method, "GET, HEAD")),
        },
        "usage" if rest == "usage" => match *method {
            Method::GET | Method::HEAD => Ok(Route::Usage),
            _ => Err(method_not_allowed(method, "GET, HEAD")),
        },
        "restores" => {
            let id = rest
                .strip_prefix("restores/")
                .and_then(|id| id.parse().ok())
                .ok_or_else(unknown_route)?;
            match *method {
                Method::PUT | Method::DELETE => Ok(Route::Restore(id)),
                _ => Err(method_not_allowed(method, "PUT, DELETE")),
            }
        }
        "buckets" => bucket_route(method, &rest["buckets".len()..]),
        _ => Err(unknown_route()),
    }
}

/// Routes the path after `/v1/buckets`. `rest` is empty or starts with a slash. A slash in a bucket
/// name must be escaped, which leaves room for sub-routes.
fn bucket_route(method: &Method, rest: &str) -> Result<Route, Problem> {
    if rest.len() <= 1 {
        return match method.as_str() {
            "GET" | "HEAD" => Ok(Route::Buckets),
            _ => Err(method_not_allowed(method, "GET, HEAD")),
        };
    }
    let (name, clear) =
        rest[1..].strip_suffix("/clear").map_or((&rest[1..], false), |name| (name, true));
    if name.contains('/') {
        return Err(unknown_route());
    }
    let name = decode(name, "bucket")?;
    let bucket = BucketName::new(&name).ok_or_else(|| {
        let detail = format!("the bucket name has {} bytes; 1 to 255 are allowed", name.len());
        Problem::new(Code::BadBucket, detail)
    })?;
    match method.as_str() {
        "POST" if clear => Ok(Route::Clear(bucket)),
        _ if clear => Err(method_not_allowed(method, "POST")),
        "GET" | "HEAD" => Ok(Route::Bucket { bucket, change: false }),
        "PUT" => Ok(Route::Bucket { bucket, change: true }),
        _ => Err(method_not_allowed(method, "GET, HEAD, PUT")),
    }
}

fn key_route(method: &Method, rest: &str) -> Result<Route, Problem> {
    if rest.is_empty() {
        return all_buckets(method);
    }
    let (bucket, key) = match rest.split_once('/') {
        Some((bucket, key)) => (bucket, Some(key)),
        None => (rest, None),
    };
    let bucket = decode(bucket, "bucket")?;
    if bucket.is_empty() || bucket.len() > BUCKET_MAX_BYTES {
        let detail = format!("the bucket name has {} bytes; 1 to 255 are allowed", bucket.len());
        return Err(Problem::new(Code::BadBucket, detail));
    }
    let action = match method.as_str() {
        "GET" | "HEAD" => KeyAction::Get,
        "PUT" => KeyAction::Put,
        "DELETE" => KeyAction::Delete,
        _ => return Err(method_not_allowed(method, KEY_METHODS)),
    };
    let Some(key) = key else {
        return match action {
            KeyAction::Get => Ok(Route::List { bucket }),
            _ => Err(Problem::new(Code::EmptyKey, "the path has a bucket but no key")),
        };
    };
    let key = decode(key, "key")?;
    match key.len() {
        0 => Err(Problem::new(Code::EmptyKey, "nothing follows the slash after the bucket")),
        length if length > KEY_MAX_BYTES => {
            let detail = format!("the key has {length} bytes; at most {KEY_MAX_BYTES} are allowed");
            Err(Problem::new(Code::KeyTooLong, detail))
        }
        _ => Ok(Route::Key { bucket, key, action }),
    }
}

/// Decodes percent escapes once. Fails on `%` without two hexadecimal digits.
fn decode(text: &str, part: &str) -> Result<Bytes, Problem> {
    match unescape(text.as_bytes()) {
        Some(bytes) => Ok(Bytes::from(bytes.into_owned())),
        None => {
            let detail =
                format!("the {part} contains a % that is not followed by two hexadecimal digits");
            Err(Problem::new(Code::BadPercentEncoding, detail))
        }
    }
}

/// Percent-decodes `text`. Returns `None` if an escape is malformed.
pub fn unescape(text: &[u8]) -> Option<Cow<'_, [u8]>> {
    let mut escapes = text.split(|byte| *byte == b'%').skip(1);
    let is_valid =
        escapes.all(|rest| rest.get(..2).is_some_and(|two| two.iter().all(u8::is_ascii_hexdigit)));
    is_valid.then(|| percent_encoding::percent_decode(text).into())
}

fn unknown_route() -> Problem {
    Problem::new(Code::UnknownRoute, "the client API has no such path")
}

pub fn method_not_allowed(method: &Method, allowed: &str) -> Problem {
    let method: String = method.as_str().chars().take(32).collect();
    let detail = format!("{method} is not one of {allowed}");
    Problem::new(Code::MethodNotAllowed, detail).header(ALLOW, allowed)
}

fn all_buckets(method: &Method) -> Result<Route, Problem> {
    match *method {
        Method::GET | Method::HEAD => Ok(Route::List { bucket: Bytes::new() }),
        _ => Err(method_not_allowed(method, "GET, HEAD")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn get(path: &str) -> Result<(Vec<u8>, Vec<u8>), Code> {
        match route(&Method::GET, path).map_err(|problem| problem.code())? {
            Route::Key { bucket, key, .. } => Ok((bucket.to_vec(), key.to_vec())),
            Route::List { bucket } => Ok((bucket.to_vec(), Vec::new())),
            other => panic!("{path} is {other:?}"),
        }
    }

    #[test]
    fn keys_are_the_rest_of_the_path_byte_for_byte() {
        for (path, bucket, key) in [
            ("/v1/kv/b/k", &b"b"[..], &b"k"[..]),
            ("/v1/kv/b/cart/42", b"b", b"cart/42"),
            ("/v1/kv/b/cart%2F42", b"b", b"cart/42"),
            ("/v1/kv/a%2Fb/k", b"a/b", b"k"),
            ("/v1/kv/b//", b"b", b"/"),
            ("/v1/kv/b/../x", b"b", b"../x"),
            ("/v1/kv/b/%2e%2E", b"b", b".."),
            ("/v1/kv/b/%00%0a%FF", b"b", b"\0\n\xff"),
            ("/v1/kv/b/%2500", b"b", b"%00"),
            ("/v1/kv/b/a+b", b"b", b"a+b"),
            ("/v1/kv/b/%F0%9F%8D%AF", b"b", "\u{1F36F}".as_bytes()),
            ("/v1/kv/b/\u{1F36F}", b"b", "\u{1F36F}".as_bytes()),
            ("/v1/kv/b/a?b", b"b", b"a?b"),
        ] {
            assert_eq!(get(path), Ok((bucket.to_vec(), key.to_vec())), "{path}");
        }
        assert_ne!(get("/v1/kv/b/e%CC%81"), get("/v1/kv/b/%C3%A9"), "no Unicode normalisation");
    }

    #[test]
    fn name_length_limits_are_exact() {
        let long = |n: usize| "k".repeat(n);
        assert!(get(&format!("/v1/kv/b/{}", long(4_096))).is_ok());
        assert_eq!(get(&format!("/v1/kv/b/{}", long(4_097))), Err(Code::KeyTooLong));
        assert!(get(&format!("/v1/kv/b/{}", "%41".repeat(4_096))).is_ok());
        assert!(get(&format!("/v1/kv/{}/k", long(255))).is_ok());
        assert_eq!(get(&format!("/v1/kv/{}/k", long(256))), Err(Code::BadBucket));
        assert_eq!(get("/v1/kv//k"), Err(Code::BadBucket));
        assert_eq!(get("/v1/kv/b/"), Err(Code::EmptyKey));
    }

    #[test]
    fn broken_escapes_are_refused_in_bucket_and_key() {
        for path in ["/v1/kv/b/%", "/v1/kv/b/%4", "/v1/kv/b/%zz", "/v1/kv/b/%+1", "/v1/kv/%g0/k"] {
            assert_eq!(get(path), Err(Code::BadPercentEncoding), "{path}");
        }
    }

    #[test]
    fn routes_and_methods_are_matched() {
        let code = |method: Method, path: &str| route(&method, path).unwrap_err().code();
        for path in ["/v1/kv", "/v1/kv/"] {
            assert_eq!(route(&Method::GET, path), Ok(Route::List { bucket: Bytes::new() }));
            assert_eq!(code(Method::PUT, path), Code::MethodNotAllowed, "{path}");
        }
        assert_eq!(route(&Method::POST, "/v1/batch"), Ok(Route::Batch));
        let bucket = Bytes::from_static(b"a/b");
        assert_eq!(route(&Method::GET, "/v1/kv/a%2Fb"), Ok(Route::List { bucket }));
        assert_eq!(code(Method::DELETE, "/v1/kv/b"), Code::EmptyKey);
        assert_eq!(code(Method::GET, "/v1/batch"), Code::MethodNotAllowed);
        assert_eq!(code(Method::POST, "/v1/kv/b/k"), Code::MethodNotAllowed);
        assert_eq!(code(Method::PUT, "/v1/kv/b"), Code::EmptyKey);
        assert_eq!(route(&Method::HEAD, "/"), Ok(Route::Root));
        assert_eq!(route(&Method::GET, "/v1/openapi.json"), Ok(Route::OpenApi));
        assert_eq!(code(Method::PUT, "/v1/openapi.json"), Code::MethodNotAllowed);
        assert_eq!(code(Method::POST, "/"), Code::MethodNotAllowed);
        for path in ["//", "/v1", "/v1/", "/v2/kv/b/k", "/v1/kvx/b/k", "/v1/batch/x", "", "*"] {
            assert_eq!(code(Method::GET, path), Code::UnknownRoute, "{path}");
        }
        let response = route(&Method::PATCH, "/v1/kv/b/k").unwrap_err().to_response();
        assert_eq!(response.headers()["allow"], KEY_METHODS);
    }

    #[test]
    fn buckets_are_named_by_one_segment() {
        let route_of = |method: Method, path: &str| route(&method, path).map_err(|p| p.code());
        for path in ["/v1/buckets", "/v1/buckets/"] {
            assert_eq!(route_of(Method::GET, path), Ok(Route::Buckets), "{path}");
            assert_eq!(route_of(Method::PUT, path), Err(Code::MethodNotAllowed), "{path}");
        }
        let bucket = BucketName::new(b"a/b\xff").unwrap();
        for (method, change) in [(Method::GET, false), (Method::HEAD, false), (Method::PUT, true)] {
            let found = route_of(method, "/v1/buckets/a%2fb%FF");
            assert_eq!(found, Ok(Route::Bucket { bucket: bucket.clone(), change }));
        }
        assert_eq!(route_of(Method::DELETE, "/v1/buckets/b"), Err(Code::MethodNotAllowed));
        for path in ["/v1/buckets/a/b", "/v1/buckets//", "/v1/buckets//b", "/v1/bucketsx"] {
            assert_eq!(route_of(Method::GET, path), Err(Code::UnknownRoute), "{path}");
        }
        let long = format!("/v1/buckets/{}", "b".repeat(256));
        assert_eq!(route_of(Method::GET, &long), Err(Code::BadBucket));
        assert_eq!(route_of(Method::PUT, "/v1/buckets/%g0"), Err(Code::BadPercentEncoding));
    }

    proptest! {
        #[test]
        fn percent_encoding_round_trips_any_key(key in prop::collection::vec(any::<u8>(), 1..200)) {
            let path: String = key.iter().map(|b| format!("%{b:02x}")).collect();
            prop_assert_eq!(get(&format!("/v1/kv/b/{path}")), Ok((b"b".to_vec(), key)));
        }

        #[test]
        fn random_paths_never_panic(path in ".{0,200}") {
            let _ = route(&Method::GET, &path);
            let _ = route(&Method::PUT, &format!("/v1/kv/{path}"));
        }
    }
}
