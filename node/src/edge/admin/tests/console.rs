//! The console's files, and who reaches data through the admin port.

use hyper::Response;
use kvasir_core::access::token::SecretHash;
use kvasir_core::access::{Cluster, Grant, Rights, Rules, User};
use tokio::sync::mpsc;

use super::*;
use crate::edge::admin::console::FILES;
use crate::edge::http::gateway::{IN_FLIGHT_MAX, Job};
use crate::remote::Shown;

const DATA: [(&str, &str); 5] = [
    ("GET", "/v1/owners?bucket=cart&key=k"),
    ("GET", "/v1/data/buckets"),
    ("GET", "/v1/data/usage"),
    ("GET", "/v1/data/kv/cart"),
    ("POST", "/v1/data/batch"),
];

/// Takes the place of the worker, and responds with the request that it got.
pub(super) async fn echo(mut inbox: mpsc::Receiver<Job>) {
    while let Some(job) = inbox.recv().await {
        let request = &job.request;
        let (method, target) = (request.method(), request.uri());
        let seen = format!("{method} {target} {:?} {:?}", request.headers(), request.body());
        let caller = describe(&job.caller());
        job.finish(Ok(Response::builder().header("caller", caller).body(seen.into()).unwrap()));
    }
}

fn describe(remote: &Remote) -> String {
    format!("{} {} {:?}", remote.address, remote.is_encrypted(), remote.names())
}

/// Every user may read `cart`, and `anonymous` may do everything on the client port.
fn with_users(anonymous: Cluster) -> Bench {
    let user = |name: &str, cluster| User {
        name: name.into(),
        tokens: vec![SecretHash::of("s")],
        grants: vec![Grant::new("cart", Rights::READ)],
        cluster,
        ..User::default()
    };
    let users =
        [user("ops", Cluster::Operate), user("eye", Cluster::View), user("app", Cluster::None)];
    let rules = Rules::new(users, User { cluster: anonymous, ..User::almighty("anonymous") });
    let access = Access::new(true, Some(rules), true).on(Port::Admin, "127.0.0.1:9098");
    access.proofs().replace_admin_token("t0ken");
    Bench::new(access)
}

async fn send(
    bench: &Bench,
    (method, target): (&str, &str),
    headers: &[(&str, &str)],
    remote: &Remote,
) -> crate::edge::http::Answer {
    let request = Request::builder().method(method).uri(target);
    let request =
        headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
    bench.admin.answer(request.body(Full::new(Bytes::from("[]"))).unwrap(), remote).await
}

/// The status of all data routes, which must agree.
async fn data_status(bench: &Bench, headers: &[(&str, &str)], remote: &Remote) -> u16 {
    let mut statuses = Vec::new();
    for route in DATA {
        statuses.push(send(bench, route, headers, remote).await.status().as_u16());
    }
    statuses.dedup();
    assert_eq!(statuses.len(), 1, "{headers:?}: {statuses:?}");
    statuses[0]
}

#[tokio::test]
async fn every_source_file_is_served_under_the_policy_even_when_locked() {
    let folder = std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/console/src")).unwrap();
    let mut names =
        Vec::from_iter(folder.map(|file| file.unwrap().file_name().into_string().unwrap()));
    // Type declarations are only for the checker.
    names.retain(|name| !name.ends_with(".d.ts"));
    names.sort();
    assert_eq!(names, Vec::from_iter(FILES.iter().map(|(name, _)| *name)));
    let bench = with_users(Cluster::None);
    for (name, text) in FILES {
        let file = bench.get(&format!("/ui/{name}")).await;
        assert_eq!((file.status, file.text.as_str()), (200, *text), "{name}");
        let policy = file.headers["content-security-policy"].to_str().unwrap();
        assert!(policy.starts_with("default-src 'none'; script-src 'self';"), "{policy}");
        assert!(policy.contains("frame-ancestors 'none'") && !policy.contains("unsafe"));
        assert_eq!(file.headers["x-content-type-options"], "nosniff");
    }
    assert_eq!(bench.get("/ui/").await.headers["content-type"], "text/html; charset=utf-8");
    assert_eq!(bench.get("/ui").await.headers["location"], "ui/");
    for path in ["/ui/absent.js", "/ui/../Cargo.toml", "/ui/..%2Fpackage.json"] {
        assert_eq!(bench.get(path).await.problem(), (404, "unknown_route".into()), "{path}");
    }
}

#[tokio::test]
async fn grants_alone_reach_no_data_through_the_admin_port() {
    assert_eq!(DATA.len(), ROUTES.iter().filter(|route| route.access == By::Data).count());
    for (anonymous, token, expected) in [
        (Cluster::None, "", 401),
        (Cluster::View, "", 401),
        (Cluster::Operate, "", 200),
        (Cluster::View, "kv1.app.s", 403),
        (Cluster::View, "kv1.eye.wrong", 403),
        (Cluster::Operate, "wrong", 403),
        (Cluster::None, "kv1.eye.s", 200),
        (Cluster::None, "kv1.ops.s", 200),
        (Cluster::None, "t0ken", 200),
    ] {
        let (bench, bearer) = (with_users(anonymous), format!("Bearer {token}"));
        let headers = Vec::from_iter((!token.is_empty()).then_some(("authorization", &*bearer)));
        let status = data_status(&bench, &headers, &Remote::at("127.0.0.1:7")).await;
        assert_eq!(status, expected, "{anonymous:?} {token}");
    }
    assert_eq!(with_users(Cluster::None).get("/v1/activity").await.status, 401);
}

#[tokio::test]
async fn only_operators_see_replicas_and_only_readers_see_owners() {
    let bench = with_users(Cluster::None);
    let owners = async |token, bucket| {
        bench
            .ask("GET", &format!("/v1/owners?bucket={bucket}&key=..%2F+%FF"), token, "")
            .await
            .status
    };
    assert_eq!(owners("kv1.eye.s", "other").await, 403);
    assert_eq!((owners("kv1.eye.s", "cart").await, owners("kv1.ops.s", "other").await), (200, 200));
    assert_eq!(
        bench.calls(),
        [r#"owners b"cart" b"../ \xff" false"#, r#"owners b"other" b"../ \xff" true"#]
    );
}

#[tokio::test]
async fn other_sites_and_rebound_names_reach_no_data() {
    let (bench, here) = (Bench::loopback(), Remote::at("127.0.0.1:7"));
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
        assert_eq!(data_status(&bench, &[header], &here).await, expected, "{header:?}");
    }
    let named = [("host", "kv.example:9098"), ("authorization", "Bearer t0ken")];
    assert_eq!(data_status(&Bench::guarded(), &named, &here).await, 200, "a token is not ambient");
}

#[tokio::test]
async fn data_needs_tls_where_the_client_port_does() {
    let (bench, token) = (Bench::guarded(), [("authorization", "Bearer t0ken")]);
    let far = Remote::at("10.0.0.1:7");
    assert_eq!(data_status(&bench, &token, &far).await, 200);
    bench.backend.clients_need_tls.set(true);
    assert_eq!(data_status(&bench, &token, &far).await, 403);
    assert_eq!(
        data_status(&bench, &token, &Remote::at("127.0.0.1:7")).await,
        200,
        "a forwarded port"
    );
    far.show(Shown::default());
    assert_eq!(data_status(&bench, &token, &far).await, 200);
}

#[tokio::test]
async fn the_worker_gets_the_token_and_no_other_header_or_route() {
    let bench = Bench::guarded();
    let headers = [
        ("authorization", "Bearer t0ken"),
        ("x-kvasir-restore", "3"),
        ("accept", "application/x-ndjson"),
    ];
    let answer = send(&bench, ("POST", "/v1/data/batch?w=all"), &headers, &Remote::default()).await;
    assert_eq!(answer.headers()["cache-control"], "no-store");
    let seen = answer.into_body().collect().await.unwrap().to_bytes();
    assert_eq!(seen, r#"POST /v1/batch?w=all {"authorization": "Bearer t0ken"} b"[]""#);
    for (method, target, status) in [
        ("GET", "/v1/data/kv/cart/42", 404),
        ("PUT", "/v1/data/buckets/cart", 404),
        ("POST", "/v1/data/buckets/cart/clear", 404),
        ("DELETE", "/v1/data/kv/cart", 405),
    ] {
        assert_eq!(bench.ask(method, target, "t0ken", "").await.status, status, "{target}");
    }
}

#[tokio::test]
async fn the_worker_judges_the_callers_own_address_and_certificate() {
    let (bench, token) = (Bench::guarded(), [("authorization", "Bearer t0ken")]);
    let (plain, certified) = (Remote::at("10.0.0.1:7"), Remote::at("10.0.0.2:7"));
    certified.show(Shown { names: vec!["kvasir:user:eye".to_owned()] });
    for remote in [plain, certified] {
        let answer = send(&bench, DATA[1], &token, &remote).await;
        assert_eq!(answer.headers()["caller"], describe(&remote));
    }
}

#[tokio::test]
async fn unread_responses_and_bodies_are_bounded() {
    let bench = Bench::loopback();
    let mut unread = Vec::new();
    for _ in 0..IN_FLIGHT_MAX {
        unread.push(send(&bench, DATA[1], &[], &Remote::default()).await);
    }
    assert_eq!(bench.get(DATA[1].1).await.problem(), (503, "unavailable".into()));
    assert_eq!(bench.get("/livez").await.status, 200);
    unread.pop();
    assert_eq!(bench.get(DATA[1].1).await.status, 200);
    let large = bench.ask("POST", "/v1/data/batch", "", &" ".repeat((8 << 20) + 1)).await;
    assert_eq!(large.problem(), (413, "body_too_large".into()));
}

#[tokio::test]
async fn whoami_tells_what_the_other_routes_would_do() {
    let whoami = async |bench: &Bench, token| {
        let me = bench.ask("GET", "/v1/whoami?bucket=cart", token, "").await.json();
        let may = ["mayView", "mayOperate", "mayRead", "mayWrite"].map(|field| me[field] == true);
        (may, me["dataRefused"]["code"].as_str().unwrap_or_default().to_owned())
    };
    let (users, open) = (with_users(Cluster::None), Bench::guarded());
    for (bench, token, may, refused) in [
        (&users, "", [false; 4], "token_required"),
        (&users, "kv1.app.s", [false; 4], "not_allowed"),
        (&users, "kv1.eye.s", [true, false, true, false], ""),
        (&users, "t0ken", [true; 4], ""),
        (&open, "", [true, false, false, false], "token_required"),
        (&open, "t0ken", [true; 4], ""),
    ] {
        assert_eq!(whoami(bench, token).await, (may, refused.to_owned()), "{token}");
    }
    let mut last = 0;
    for _ in 0..30 {
        last = last.max(open.ask("GET", "/v1/whoami", "guess", "").await.status);
    }
    assert_eq!(last, 429, "guessing is slowed here too");
}

#[tokio::test]
async fn invalid_parameters_are_refused() {
    let bench = Bench::loopback();
    assert_eq!(bench.get("/v1/activity?step=60").await.json()["stepMs"], 60_000);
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
        assert_eq!(bench.get(target).await.problem(), (400, "bad_query".into()), "{target}");
    }
    assert!(bench.calls().is_empty());
}
