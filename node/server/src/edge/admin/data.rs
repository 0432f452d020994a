//! The routes under `/v1/data`: a part of the client API, passed to a worker.
//!
//! Values travel only inside JSON, in batches. Stored bytes are never a whole response body, so a
//! browser cannot run them as a page or script of the console's origin.

use bytes::Bytes;
use hyper::Request;
use hyper::http::request::Parts;
use kvasir_admin_api::problem::code;
use kvasir_admin_api::{ApiResult, Problem};

use crate::edge::http::gateway::GatewayError;

/// The headers that are passed to the client API, most of them only so that it can reject them.
/// Headers that would select streaming or bypass restore locks are deliberately left out.
const FORWARDED_HEADERS: [&str; 9] = [
    "authorization",
    "content-encoding",
    "content-range",
    "if-match",
    "if-none-match",
    "if-unmodified-since",
    "x-kvasir-context",
    "x-kvasir-repeats",
    "x-kvasir-ttl",
];

/// Rewrites an admin request as a request to the client API.
pub(super) fn client_request(head: &Parts, body: Bytes) -> ApiResult<Request<Bytes>> {
    let target = head.uri.path_and_query().map_or("", |target| target.as_str());
    let mut request =
        Request::builder().method(&head.method).uri(target.replacen("/v1/data/", "/v1/", 1));
    for (name, value) in
        head.headers.iter().filter(|(name, _)| FORWARDED_HEADERS.contains(&name.as_str()))
    {
        request = request.header(name, value);
    }
    request.body(body).map_err(|error| Box::new(Problem::new(code::BAD_PATH, error.to_string())))
}

pub(super) fn problem(error: GatewayError) -> Box<Problem> {
    let (code, hint) = match error {
        GatewayError::Busy => (code::UNAVAILABLE, "try again, or use the client port"),
        GatewayError::Stopping => (code::UNAVAILABLE, "use another node"),
        GatewayError::TooLarge => (code::BODY_TOO_LARGE, "use the client port"),
    };
    Box::new(Problem::new(code, error.to_string()).hint(hint))
}
