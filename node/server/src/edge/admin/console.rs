//! The files of the web console (`node/console/src`). They hold no data, so anyone may load them.

use hyper::StatusCode;
use hyper::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, HeaderMap, HeaderValue, LOCATION,
    REFERRER_POLICY, X_CONTENT_TYPE_OPTIONS,
};
use kvasir_admin_api::problem::code;
use kvasir_admin_api::{ApiResult, Problem};

use crate::edge::http::HttpResponse;
use crate::edge::http::content::ResponseBody;

/// The Content Security Policy: only the node's own files run, no string can become markup, and no
/// other site can frame the page.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
    connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
    require-trusted-types-for 'script'; trusted-types 'none'";

macro_rules! embed {
    ($($name:literal),* $(,)?) => {
        &[$(($name, include_str!(concat!("../../../../console/src/", $name)))),*]
    };
}

/// Each file's name and content.
pub(super) const FILES: &[(&str, &str)] = embed![
    "api.js",
    "buckets.js",
    "chart.js",
    "cluster.js",
    "collection.js",
    "diff.js",
    "dom.js",
    "format.js",
    "icon.svg",
    "index.html",
    "key.js",
    "main.js",
    "marks.js",
    "memory.js",
    "messages.js",
    "overview.js",
    "progress.js",
    "replicas.js",
    "resolution.js",
    "ring-drawing.js",
    "ring.js",
    "session.js",
    "stream.js",
    "style.css",
    "top.js",
    "value.js",
];

/// The response to `/ui`, `/ui/` or `/ui/{file}`.
pub(super) fn file(path: &str) -> ApiResult<HttpResponse> {
    let Some(name) = path.strip_prefix("/ui/") else {
        let mut response = HttpResponse::default();
        *response.status_mut() = StatusCode::FOUND;
        // Relative, so that it also works behind a proxy that adds a prefix.
        response.headers_mut().insert(LOCATION, HeaderValue::from_static("ui/"));
        return Ok(response);
    };
    let name = if name.is_empty() { "index.html" } else { name };
    let Some((_, text)) = FILES.iter().find(|(file_name, _)| *file_name == name) else {
        let problem = Problem::new(code::UNKNOWN_ROUTE, "the console has no such file");
        return Err(Box::new(problem.hint("open /ui/")));
    };
    let content_type = match name.rsplit('.').next() {
        Some("html") => "text/html; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("svg") => "image/svg+xml",
        _ => "text/javascript; charset=utf-8",
    };
    let mut response = HttpResponse::new(ResponseBody::from(*text));
    let headers = response.headers_mut();
    add_security_headers(headers);
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    headers.insert(CONTENT_SECURITY_POLICY, HeaderValue::from_static(POLICY));
    headers.insert(REFERRER_POLICY, HeaderValue::from_static("no-referrer"));
    Ok(response)
}

/// Keeps a response out of caches and out of the pages of other sites.
pub(super) fn add_security_headers(headers: &mut HeaderMap) {
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    headers.insert("cross-origin-resource-policy", HeaderValue::from_static("same-origin"));
}
