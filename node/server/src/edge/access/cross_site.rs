//! Protection against cross-site request forgery (CSRF) and DNS rebinding.
//!
//! A web page can make a browser POST to any reachable address, and can point its own host name at
//! 127.0.0.1. So only same-origin pages and those in `http.origins` may POST, and a loopback port
//! rejects browsers that address it by a non-local name. `PUT` and `DELETE` need no check, because
//! browsers preflight them. Other clients send no browser headers and are let through.

use std::net::IpAddr;

use hyper::header::{HOST, HeaderName, ORIGIN, USER_AGENT};
use hyper::{HeaderMap, Method};

use super::refusal::{AccessDenied, DenialReason};

const FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");
/// Domain suffixes that cannot be registered on the internet.
const LOCAL_SUFFIXES: [&str; 5] = [".localhost", ".local", ".internal", ".test", ".home.arpa"];

/// Rejects cross-site browser requests. `port` is set for a loopback listener.
pub fn check(
    method: &Method,
    headers: &HeaderMap,
    origins: &[String],
    port: Option<u16>,
) -> Result<(), AccessDenied> {
    let text = |name: HeaderName| headers.get(name).and_then(|value| value.to_str().ok());
    let is_allowed =
        |origin: &str| origins.iter().any(|allowed| allowed == "*" || allowed == origin);
    let origin = || text(ORIGIN);
    if method == Method::POST && !origin().is_some_and(is_allowed) {
        let host = text(HOST).unwrap_or_default();
        let foreign = match text(FETCH_SITE) {
            Some(site) => matches!(site, "cross-site" | "same-site"),
            None => origin().is_some_and(|origin| authority(origin) != host),
        };
        if foreign {
            return Err(refusal("cross-site browser requests are not allowed"));
        }
    }
    if let Some(port) = port
        && (headers.contains_key(ORIGIN)
            || text(USER_AGENT).is_some_and(|agent| agent.starts_with("Mozilla/")))
        && let Some(host) = text(HOST)
        && is_foreign(host, port)
        && !origins.iter().any(|allowed| allowed == "*" || authority(allowed) == host)
    {
        return Err(refusal("a browser addressed this loopback port by a non-local host name"));
    }
    Ok(())
}

/// Applies the stricter rule for data on the admin port, where `http.origins` does not apply.
/// Cross-site requests are rejected for every method. A caller without credentials must use a host
/// that DNS cannot rebind. The host's port is ignored, since a tunnel may have changed it.
pub fn check_data(headers: &HeaderMap, has_credentials: bool) -> Result<(), AccessDenied> {
    let refuse = |detail, hint| Err(AccessDenied::new(DenialReason::ForeignPage, detail, hint));
    if headers.get(FETCH_SITE).is_some_and(|site| site != "same-origin" && site != "none") {
        return refuse("cross-site browser requests are not allowed", "use the console at /ui/");
    }
    let cannot_be_rebound = |host: &str| {
        let name = host.rsplit_once(':').map_or(host, |(name, _)| name);
        name.starts_with('[')
            || name.parse::<IpAddr>().is_ok()
            || name.eq_ignore_ascii_case("localhost")
    };
    if !has_credentials
        && headers.get(HOST).is_some_and(|host| !host.to_str().is_ok_and(cannot_be_rebound))
    {
        return refuse(
            "without a token, data is served only under an IP address or `localhost`",
            "open 127.0.0.1; behind a proxy, set access.trust_loopback to false and use a token",
        );
    }
    Ok(())
}

fn refusal(detail: &str) -> AccessDenied {
    let hint = "add the page's origin to http.origins, open 127.0.0.1 directly, or use a non-browser \
         client";
    AccessDenied::new(DenialReason::ForeignPage, detail, hint)
}

/// Host and port of an origin.
fn authority(origin: &str) -> &str {
    origin.split_once("://").map_or(origin, |(_, authority)| authority)
}

/// Whether `host` is a public name that an attacker may have rebound to this port. Requests through
/// a proxy pass, because they carry the proxy's port.
fn is_foreign(host: &str, port: u16) -> bool {
    let (name, host_port) = host.rsplit_once(':').unwrap_or((host, "80"));
    let name = name.trim_end_matches('.');
    host_port.parse() == Ok(port)
        && !name.starts_with('[')
        && name.parse::<IpAddr>().is_err()
        && name.contains('.')
        && !LOCAL_SUFFIXES.iter().any(|suffix| {
            let start = name.len().saturating_sub(suffix.len());
            name.as_bytes()[start..].eq_ignore_ascii_case(suffix.as_bytes())
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn passes(method: &str, lines: &[(&'static str, &str)], port: Option<u16>) -> bool {
        let mut headers = HeaderMap::new();
        for (name, value) in lines {
            headers.append(*name, value.parse().unwrap());
        }
        let origins = ["https://shop.example".to_owned(), "http://kv.example:8100".to_owned()];
        check(&method.parse().unwrap(), &headers, &origins, port).is_ok()
    }

    #[test]
    fn cross_site_posts_are_rejected() {
        let host = ("host", "127.0.0.1:8100");
        for (lines, expected) in [
            (&[host][..], true),
            (&[host, ("origin", "http://127.0.0.1:8100")], true),
            (&[host, ("origin", "https://shop.example"), ("sec-fetch-site", "cross-site")], true),
            (&[host, ("origin", "https://a.example"), ("sec-fetch-site", "same-origin")], true),
            (&[host, ("origin", "https://a.example"), ("sec-fetch-site", "cross-site")], false),
            (&[host, ("origin", "https://a.example")], false),
            (&[host, ("origin", "null")], false),
            (&[host, ("sec-fetch-site", "same-site")], false),
        ] {
            assert_eq!(passes("POST", lines, None), expected, "{lines:?}");
            assert!(passes("GET", lines, None), "{lines:?}");
        }
    }

    #[test]
    fn loopback_rejects_browsers_using_public_host_names() {
        let browser = ("user-agent", "Mozilla/5.0 (X11; Linux x86_64)");
        for (host, expected) in [
            ("127.0.0.1:8100", true),
            ("[::1]:8100", true),
            ("localhost:8100", true),
            ("box:8100", true),
            ("box.LOCAL:8100", true),
            ("kv.example:8100", true),
            ("kv.example", true),
            ("a.example:8100", false),
            ("a.example.:8100", false),
        ] {
            assert_eq!(passes("GET", &[browser, ("host", host)], Some(8100)), expected, "{host}");
            assert!(
                passes("GET", &[browser, ("host", host)], None),
                "{host}: not a loopback listener"
            );
            assert!(passes("GET", &[("host", host)], Some(8100)), "{host}: no browser");
        }
        let page = [("origin", "http://a.example:8100"), ("host", "a.example:8100")];
        assert!(!passes("PUT", &page, Some(8100)));
    }
}
