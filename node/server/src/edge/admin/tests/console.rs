//! Tests of the console's files, and of data access through the admin port.

use hyper::Response;
use kvasir_admin_api::top::{HotKey, KeyName, LargeKey, SlowRequest, TopReport};
use kvasir_core::access::token::SecretHash;
use kvasir_core::access::{AccessRules, ClusterRole, Grant, Rights, User};
use tokio::sync::mpsc;

use super::*;
use crate::edge::admin::console::FILES;
use crate::edge::http::gateway::{GatewayJob, IN_FLIGHT_MAX};
use crate::remote::PeerIdentity;

const DATA_ROUTES: [(&str, &str); 6] = [
    ("GET", "/v1/owners?bucket=cart&key=k"),
    ("GET", "/v1/data/buckets"),
    ("GET", "/v1/data/usage"),
    ("GET", "/v1/data/kv/cart"),
    ("POST", "/v1/data/batch"),
    ("GET", "/v1/top"),
];

/// A fake worker that echoes each request.
pub(super) async fn echo(mut inbox: mpsc::Receiver<GatewayJob>) {
    while let Some(job) = inbox.recv().await {
        let request = &job.request;
        let (method, target) = (request.method(), request.uri());
        let echoed = format!("{method} {target} {:?} {:?}", request.headers(), request.body());
        let caller = describe(&job.caller());
        job.finish(Ok(Response::builder().header("caller", caller).body(echoed.into()).unwrap()));
    }
}

fn describe(remote: &RemoteClient) -> String {
    format!("{} {} {:?}", remote.address, remote.is_encrypted(), remote.names())
}

/// Every user may read `cart`, and `anonymous` may do everything on the client port.
fn with_users(anonymous: ClusterRole) -> Harness {
    let user = |name: &str, cluster| User {
        name: name.into(),
        tokens: vec![SecretHash::from_secret("s")],
        grants: vec![Grant::new("cart", Rights::READ)],
        cluster,
        ..User::default()
    };
    let users = [
        user("ops", ClusterRole::Operate),
        user("eye", ClusterRole::View),
        user("app", ClusterRole::None),
    ];
    let rules =
        AccessRules::new(users, User { cluster: anonymous, ..User::superuser("anonymous") });
    let access = Access::new(true, Some(rules), true).for_listener(Port::Admin, "127.0.0.1:9098");
    access.authenticator().replace_admin_token("t0ken");
    Harness::new(access)
}

async fn send(
    harness: &Harness,
    (method, target): (&str, &str),
    headers: &[(&str, &str)],
    remote: &RemoteClient,
) -> crate::edge::http::HttpResponse {
    let request = Request::builder().method(method).uri(target);
    let request =
        headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
    harness.admin.respond(request.body(Full::new(Bytes::from("[]"))).unwrap(), remote).await
}

/// Returns the status of the data routes, and asserts that they all agree.
async fn data_status(harness: &Harness, headers: &[(&str, &str)], remote: &RemoteClient) -> u16 {
    let mut statuses = Vec::new();
    for route in DATA_ROUTES {
        statuses.push(send(harness, route, headers, remote).await.status().as_u16());
    }
    statuses.dedup();
    assert_eq!(statuses.len(), 1, "{headers:?}: {statuses:?}");
    statuses[0]
}

#[tokio::test]
async fn console_files_are_public_and_have_a_csp() {
    let folder = std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../console/src")).unwrap();
    let mut names =
        Vec::from_iter(folder.map(|file| file.unwrap().file_name().into_string().unwrap()));
    // Type declarations are only for the type checker.
    names.retain(|name| !name.ends_with(".d.ts"));
    names.sort();
    assert_eq!(names, Vec::from_iter(FILES.iter().map(|(name, _)| *name)));
    let harness = with_users(ClusterRole::None);
    for (name, text) in FILES {
        let file = harness.get(&format!("/ui/{name}")).await;
        assert_eq!((file.status, file.text.as_str()), (200, *text), "{name}");
        let policy = file.headers["content-security-policy"].to_str().unwrap();
        assert!(policy.starts_with("default-src 'none'; script-src 'self';"), "{policy}");
        assert!(policy.contains("frame-ancestors 'none'") && !policy.contains("unsafe"));
        assert_eq!(file.headers["x-content-type-options"], "nosniff");
    }
    assert_eq!(harness.get("/ui/").await.headers["content-type"], "text/html; charset=utf-8");
    assert_eq!(harness.get("/ui").await.headers["location"], "ui/");
    for path in ["/ui/absent.js", "/ui/../Cargo.toml", "/ui/..%2Fpackage.json"] {
        assert_eq!(harness.get(path).await.problem(), (404, "unknown_route".into()), "{path}");
    }
}

#[tokio::test]
async fn grants_alone_reach_no_data_through_the_admin_port() {
    assert_eq!(
        DATA_ROUTES.len(),
        ROUTES.iter().filter(|route| route.access == RouteAccess::Data).count()
    );
    for (anonymous, token, expected) in [
        (ClusterRole::None, "", 401),
        (ClusterRole::View, "", 401),
        (ClusterRole::Operate, "", 200),
        (ClusterRole::View, "kv1.app.s", 403),
        (ClusterRole::View, "kv1.eye.wrong", 403),
        (ClusterRole::Operate, "wrong", 403),
        (ClusterRole::None, "kv1.eye.s", 200),
        (ClusterRole::None, "kv1.ops.s", 200),
        (ClusterRole::None, "t0ken", 200),
    ] {
        let (harness, bearer) = (with_users(anonymous), format!("Bearer {token}"));
        let headers = Vec::from_iter((!token.is_empty()).then_some(("authorization", &*bearer)));
        let status = data_status(&harness, &headers, &RemoteClient::new("127.0.0.1:7")).await;
        assert_eq!(status, expected, "{anonymous:?} {token}");
    }
    assert_eq!(with_users(ClusterRole::None).get("/v1/activity").await.status, 401);
}

#[tokio::test]
async fn owners_route_limits_replicas_to_operators_and_owners_to_readers() {
    let harness = with_users(ClusterRole::None);
    let owners = async |token, bucket| {
        harness
            .request("GET", &format!("/v1/owners?bucket={bucket}&key=..%2F+%FF"), token, "")
            .await
            .status
    };
    assert_eq!(owners("kv1.eye.s", "other").await, 403);
    assert_eq!((owners("kv1.eye.s", "cart").await, owners("kv1.ops.s", "other").await), (200, 200));
    assert_eq!(
        harness.calls(),
        [r#"owners b"cart" b"../ \xff" false"#, r#"owners b"other" b"../ \xff" true"#]
    );
}

#[tokio::test]
async fn other_sites_and_rebound_names_reach_no_data() {
    let (harness, local) = (Harness::loopback(), RemoteClient::new("127.0.0.1:7"));
    for (header, expected) in [
        (("host", "127.0.0.1:9098"), 200),
        (("host", "localhost:7000"), 200),
        (("host", "[::1]:9098"), 200),
        (("host", "a.example:7000"), 403),
        (("host", "box.local:9098"), 403),
        (("host", "localhost.a.example"), 403),
        (("sec-fetch-site", "same-origin"), 200),
        (("sec-fetch-site", "same-site"), 403),
        (("sec-fetch-site", "cross-site"), 403),
    ] {
        assert_eq!(data_status(&harness, &[header], &local).await, expected, "{header:?}");
    }
    let named = [("host", "kv.example:9098"), ("authorization", "Bearer t0ken")];
    assert_eq!(
        data_status(&Harness::guarded(), &named, &local).await,
        200,
        "a token is not ambient"
    );
}

#[tokio::test]
async fn data_needs_tls_where_the_client_port_does() {
    let (harness, token) = (Harness::guarded(), [("authorization", "Bearer t0ken")]);
    let remote = RemoteClient::new("10.0.0.1:7");
    assert_eq!(data_status(&harness, &token, &remote).await, 200);
    harness.backend.clients_need_tls.set(true);
    assert_eq!(data_status(&harness, &token, &remote).await, 403);
    assert_eq!(
        data_status(&harness, &token, &RemoteClient::new("127.0.0.1:7")).await,
        200,
        "a forwarded port"
    );
    remote.set_identity(PeerIdentity::default());
    assert_eq!(data_status(&harness, &token, &remote).await, 200);
}

#[tokio::test]
async fn data_routes_forward_only_allowed_headers_and_paths() {
    let harness = Harness::guarded();
    let headers = [
        ("authorization", "Bearer t0ken"),
        ("x-kvasir-restore", "3"),
        ("accept", "application/x-ndjson"),
    ];
    let response =
        send(&harness, ("POST", "/v1/data/batch?w=all"), &headers, &RemoteClient::default()).await;
    assert_eq!(response.headers()["cache-control"], "no-store");
    let echoed = response.into_body().collect().await.unwrap().to_bytes();
    assert_eq!(echoed, r#"POST /v1/batch?w=all {"authorization": "Bearer t0ken"} b"[]""#);
    for (method, target, status) in [
        ("GET", "/v1/data/kv/cart/42", 404),
        ("PUT", "/v1/data/buckets/cart", 404),
        ("POST", "/v1/data/buckets/cart/clear", 404),
        ("DELETE", "/v1/data/kv/cart", 405),
    ] {
        assert_eq!(harness.request(method, target, "t0ken", "").await.status, status, "{target}");
    }
}

#[tokio::test]
async fn data_routes_forward_the_callers_address_and_certificate() {
    let (harness, token) = (Harness::guarded(), [("authorization", "Bearer t0ken")]);
    let (plain, certified) = (RemoteClient::new("10.0.0.1:7"), RemoteClient::new("10.0.0.2:7"));
    certified.set_identity(PeerIdentity { names: vec!["kvasir:user:eye".to_owned()] });
    for remote in [plain, certified] {
        let response = send(&harness, DATA_ROUTES[1], &token, &remote).await;
        assert_eq!(response.headers()["caller"], describe(&remote));
    }
}

#[tokio::test]
async fn unread_responses_and_bodies_are_bounded() {
    let harness = Harness::loopback();
    let mut unread = Vec::new();
    for _ in 0..IN_FLIGHT_MAX {
        unread.push(send(&harness, DATA_ROUTES[1], &[], &RemoteClient::default()).await);
    }
    assert_eq!(harness.get(DATA_ROUTES[1].1).await.problem(), (503, "unavailable".into()));
    assert_eq!(harness.get("/livez").await.status, 200);
    unread.pop();
    assert_eq!(harness.get(DATA_ROUTES[1].1).await.status, 200);
    let large = harness.request("POST", "/v1/data/batch", "", &" ".repeat((8 << 20) + 1)).await;
    assert_eq!(large.problem(), (413, "body_too_large".into()));
}

#[tokio::test]
async fn whoami_matches_the_access_of_other_routes() {
    let whoami = async |harness: &Harness, token| {
        let me = harness.request("GET", "/v1/whoami?bucket=cart", token, "").await.json();
        let may = ["mayView", "mayOperate", "mayRead", "mayWrite"].map(|field| me[field] == true);
        (may, me["dataRefused"]["code"].as_str().unwrap_or_default().to_owned())
    };
    let (users, open) = (with_users(ClusterRole::None), Harness::guarded());
    for (harness, token, may, refused) in [
        (&users, "", [false; 4], "token_required"),
        (&users, "kv1.app.s", [false; 4], "not_allowed"),
        (&users, "kv1.eye.s", [true, false, true, false], ""),
        (&users, "t0ken", [true; 4], ""),
        (&open, "", [true, false, false, false], "token_required"),
        (&open, "t0ken", [true; 4], ""),
    ] {
        assert_eq!(whoami(harness, token).await, (may, refused.to_owned()), "{token}");
    }
    let mut highest_status = 0;
    for _ in 0..30 {
        highest_status =
            highest_status.max(open.request("GET", "/v1/whoami", "guess", "").await.status);
    }
    assert_eq!(highest_status, 429, "token guessing is rate-limited here too");
}

#[tokio::test]
async fn invalid_parameters_are_refused() {
    let harness = Harness::loopback();
    assert_eq!(harness.get("/v1/activity?step=60").await.json()["stepMs"], 60_000);
    let long = format!("/v1/owners?bucket=b&key={}", "k".repeat(4_097));
    for target in [
        "/v1/activity?step=0",
        "/v1/activity?step=61",
        "/v1/activity?step=1&step=1",
        "/v1/whoami?bucket=",
        "/v1/whoami?key=k",
        "/v1/owners?bucket=b",
        "/v1/owners?bucket=b&key=%F",
        &long,
    ] {
        assert_eq!(harness.get(target).await.problem(), (400, "bad_query".into()), "{target}");
    }
    assert!(harness.calls().is_empty());
}

/// A report with a key of `cart` and one of `staff` in each list.
pub(super) fn member_report() -> MemberReport {
    let (id, mut report) = (kvasir_core::id::NodeId::from_bytes([1; 16]), TopReport::default());
    for name in [KeyName::new(b"cart", b"\xff"), KeyName::new(b"staff", b"salary")] {
        report.lists.hot_keys.push(HotKey { name: name.clone(), requests: 1 });
        report.lists.large_keys.push(LargeKey { name: name.clone(), stored_bytes: 1 });
        let (client, (ago_ms, api, command, duration_ms, spent)) =
            (Some(name.bucket.clone()), Default::default());
        report.lists.slow_requests.push(SlowRequest {
            node: id,
            ago_ms,
            api,
            command,
            name,
            client,
            duration_ms,
            spent,
            count: 1,
            other_commands: 0,
        });
    }
    MemberReport { id, machine: String::new(), report: Ok(report) }
}

#[tokio::test]
async fn top_names_only_keys_that_the_caller_may_read() {
    let (harness, remote) = (with_users(ClusterRole::None), RemoteClient::new("127.0.0.1:7"));
    for (bearer, expected) in [("Bearer kv1.eye.s", [3, 0, 0, 2]), ("Bearer t0ken", [3, 3, 4, 2])] {
        let response =
            send(&harness, ("GET", "/v1/top"), &[("authorization", bearer)], &remote).await;
        let body = response.into_body().collect().await.unwrap().to_bytes();
        let count = |word| String::from_utf8_lossy(&body).matches(word).count();
        assert_eq!(["/w==", "salary", "staff", "durationMs"].map(count), expected, "{body:?}");
    }
}
