//! CORS and other browser protections, for listed and unlisted origins.

use super::*;

const KEY: &str = "/v1/kv/default/cart/42";

const SHOP: &str = "Origin: https://shop.example\r\n";
const PREFLIGHT: &str =
    "Access-Control-Request-Method: PUT\r\nAccess-Control-Request-Headers: x-kvasir-context\r\n";

#[test]
fn cors_allows_listed_origins() {
    run(async {
        let origins = vec!["https://shop.example".to_owned()];
        let harness = Harness::with_limits(HttpLimits { origins, ..HttpLimits::default() });
        let preflight = harness.request("OPTIONS", KEY, &format!("{SHOP}{PREFLIGHT}"), b"").await;
        assert_eq!(preflight.status, 204);
        assert!(preflight.header("access-control-allow-methods").contains("PUT"));
        assert_eq!(preflight.header("access-control-allow-headers"), "x-kvasir-context");
        let put = harness.put(KEY, SHOP, "milk").await;
        assert_eq!(
            (put.status, put.header("access-control-allow-origin")),
            (204, "https://shop.example")
        );
        let read = harness.get(KEY, SHOP).await;
        assert!(read.header("access-control-expose-headers").contains("X-Kvasir-Context"));
        // Errors carry CORS headers too, so that the page can read them.
        let none = harness.get("/v1/kv/default/none", SHOP).await;
        assert_eq!(
            (none.status, none.header("access-control-allow-origin")),
            (404, "https://shop.example")
        );
    });
}

#[test]
fn cross_site_post_requires_a_listed_origin() {
    run(async {
        let item = br#"[{"op":"delete","bucket":"b","key":"k"}]"#;
        let browser_headers = format!("{SHOP}Sec-Fetch-Site: cross-site\r\n");
        let harness = Harness::new();
        let refused = harness.request("POST", "/v1/batch", &browser_headers, item).await;
        assert_eq!((refused.status, refused.code().as_str()), (403, "foreign_page"));
        assert!(harness.memory.deletes.borrow().is_empty());
        let origins = vec!["https://shop.example".to_owned()];
        let listed = Harness::with_limits(HttpLimits { origins, ..HttpLimits::default() });
        assert_eq!(listed.request("POST", "/v1/batch", &browser_headers, item).await.status, 200);
        assert_eq!(harness.request("POST", "/v1/batch", "", item).await.status, 200, "no browser");
    });
}

#[test]
fn stored_html_is_served_sandboxed() {
    run(async {
        let harness = Harness::new();
        harness.put(KEY, "Content-Type: text/html\r\n", "<script>alert(1)</script>").await;
        let read = harness.get(KEY, "").await;
        assert_eq!(read.header("content-type"), "text/html");
        assert_eq!(read.header("content-security-policy"), "sandbox");
        assert_eq!(read.header("x-content-type-options"), "nosniff");
    });
}

#[test]
fn cors_headers_are_omitted_for_unlisted_origins() {
    run(async {
        let listed = HttpLimits {
            origins: vec!["https://other.example".to_owned()],
            ..HttpLimits::default()
        };
        for limits in [listed, HttpLimits::default()] {
            let harness = Harness::with_limits(limits);
            let preflight =
                harness.request("OPTIONS", KEY, &format!("{SHOP}{PREFLIGHT}"), b"").await;
            let read = harness.get(KEY, SHOP).await;
            assert_eq!(preflight.status, 405);
            assert!(
                ![preflight, read]
                    .iter()
                    .any(|r| r.headers.contains_key("access-control-allow-origin"))
            );
        }
    });
}
