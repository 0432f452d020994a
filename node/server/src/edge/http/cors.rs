//! Cross-origin resource sharing (CORS) for the origins in `http.origins`.
//!
//! Responses to other origins get no CORS headers, so the browser hides them from the page.

use hyper::header::{
    ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS, ACCESS_CONTROL_ALLOW_ORIGIN,
    ACCESS_CONTROL_EXPOSE_HEADERS, ACCESS_CONTROL_MAX_AGE, ACCESS_CONTROL_REQUEST_HEADERS,
    ACCESS_CONTROL_REQUEST_METHOD, HeaderValue, ORIGIN, VARY,
};
use hyper::{HeaderMap, Method, Response, StatusCode};

use super::content::{HttpResponse, ResponseBody};

const METHODS: HeaderValue = HeaderValue::from_static("GET, HEAD, PUT, DELETE, POST");
/// Response headers that a page may read.
const EXPOSED_HEADERS: HeaderValue = HeaderValue::from_static(
    "ETag, Last-Modified, Retry-After, X-Kvasir-Context, X-Kvasir-Replicas, X-Kvasir-Owners, X-Kvasir-TTL, X-Kvasir-Acks, X-Kvasir-Expires-Ms, X-Kvasir-Fence, X-Kvasir-Mode, X-Kvasir-Atomic",
);
/// How long a browser may cache a preflight response, in seconds.
const MAX_AGE: HeaderValue = HeaderValue::from_static("600");

/// Returns the request's origin header if `origins` lists it or contains `*`.
pub fn allowed_origin(origins: &[String], headers: &HeaderMap) -> Option<HeaderValue> {
    let origin = headers.get(ORIGIN)?;
    let is_match = |entry: &String| entry == "*" || entry.as_bytes() == origin.as_bytes();
    origins.iter().any(is_match).then(|| origin.clone())
}

/// Returns the response to a preflight request, or `None` for any other request.
pub fn preflight(method: &Method, headers: &HeaderMap) -> Option<HttpResponse> {
    if method != Method::OPTIONS || !headers.contains_key(ACCESS_CONTROL_REQUEST_METHOD) {
        return None;
    }
    let mut response = Response::new(ResponseBody::default());
    *response.status_mut() = StatusCode::NO_CONTENT;
    response.headers_mut().insert(ACCESS_CONTROL_ALLOW_METHODS, METHODS);
    if let Some(requested) = headers.get(ACCESS_CONTROL_REQUEST_HEADERS) {
        response.headers_mut().insert(ACCESS_CONTROL_ALLOW_HEADERS, requested.clone());
    }
    response.headers_mut().insert(ACCESS_CONTROL_MAX_AGE, MAX_AGE);
    Some(response)
}

/// Adds the headers that let a page from `origin` read the response.
pub fn add_headers(response: &mut HttpResponse, origin: HeaderValue) {
    let headers = response.headers_mut();
    headers.insert(ACCESS_CONTROL_ALLOW_ORIGIN, origin);
    headers.insert(ACCESS_CONTROL_EXPOSE_HEADERS, EXPOSED_HEADERS);
    headers.append(VARY, HeaderValue::from_static("Origin"));
}
