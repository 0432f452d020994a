//! Authorization of the client API with an access file.

use hyper::Request;
use kvasir_core::access::token::SecretHash;
use kvasir_core::access::{AccessRules, Grant, Rights, User};

use super::*;
use crate::edge::access::refusal::DenialReason;
use crate::remote::PeerIdentity;

const CART: &str = "/v1/kv/cart/a";

/// `shop` reads and writes `cart`, `log` only writes it, `boss` changes its settings.
fn rules(secret: &str, anonymous: Rights) -> AccessRules {
    let user = |name: &str, rights| User {
        name: name.into(),
        tokens: vec![SecretHash::from_secret(secret)],
        certificate: true,
        grants: vec![Grant::new("cart", rights)],
        ..User::default()
    };
    let users = [
        user("shop", Rights::READ | Rights::WRITE),
        user("log", Rights::WRITE),
        user("boss", Rights::ADMIN),
    ];
    AccessRules::new(users, User { grants: vec![Grant::new("*", anonymous)], ..User::default() })
}

fn harness(anonymous: Rights) -> (Harness, Access) {
    let access = Access::new(true, Some(rules("s", anonymous)), true);
    let access = access.for_listener(Port::Http, "127.0.0.1:8098");
    access.authenticator().replace_admin_token("t0ken");
    (Harness::with_access(access.clone(), HttpLimits::default(), 8), access)
}

fn bearer(token: &str) -> String {
    if token.is_empty() { String::new() } else { format!("Authorization: Bearer {token}\r\n") }
}

#[test]
fn access_file_grants_are_enforced_per_user() {
    run(async {
        let (harness, _) = harness(Rights::NONE);
        let (shop, log, boss, admin) = ("kv1.shop.s", "kv1.log.s", "kv1.boss.s", "t0ken");
        for (method, target, headers, expected) in [
            ("PUT", CART, "", [401, 204, 204, 403, 204]),
            ("GET", CART, "", [401, 200, 403, 403, 200]),
            ("GET", "/v1/kv/cart", "", [401, 200, 403, 403, 200]),
            ("PUT", "/v1/kv/cart/b?returnbody=true", "", [401, 200, 403, 403, 200]),
            ("PUT", "/v1/kv/cart/c", "If-None-Match: *\r\n", [401, 204, 403, 403, 412]),
            ("DELETE", CART, "", [401, 204, 204, 403, 204]),
            ("GET", "/v1/kv/other/a", "", [401, 403, 403, 403, 404]),
            ("PUT", "/v1/buckets/cart", "", [401, 403, 403, 200, 200]),
            ("GET", "/v1/buckets/cart", "", [401, 200, 403, 403, 200]),
            ("POST", "/v1/buckets/cart/clear", "", [401, 403, 403, 403, 200]),
            ("GET", "/", "", [200; 5]),
        ] {
            for (token, status) in ["", shop, log, boss, admin].into_iter().zip(expected) {
                let headers = format!("{headers}{}", bearer(token));
                let reply = harness.request(method, target, &headers, b"").await;
                assert_eq!(reply.status, status, "{method} {target} by `{token}`: {reply:?}");
            }
        }
        let refused = harness.put("/v1/kv/other/a", &bearer(shop), "x").await;
        assert_eq!(refused.code(), "not_allowed");
        let body = refused.json();
        assert_eq!((&body["right"], &body["bucket"]), (&"write".into(), &"other".into()));
        assert_eq!(body["may_be_stored"], false);
        assert!(body.to_string().contains("KVUser"), "the operator generates the file: {body}");
        let required = harness.get(CART, "").await;
        assert_eq!(
            (required.code().as_str(), required.header("www-authenticate")),
            ("token_required", "Bearer")
        );
        let wrong = harness.get(CART, &bearer("kv1.shop.x")).await;
        assert_eq!((wrong.status, wrong.code().as_str()), (403, "token_refused"));
    });
}

#[test]
fn batch_items_and_listed_buckets_are_authorized_individually() {
    run(async {
        let (harness, _) = harness(Rights::NONE);
        let item = |op: &str, bucket: &str, rest: &str| {
            format!(r#"{{"op":"{op}","bucket":"{bucket}","key":"k"{rest}}}"#)
        };
        let value = r#","value":"v""#;
        let items = [
            item("put", "cart", value),
            item("get", "cart", ""),
            item("put", "other", value),
            item("delete", "cart", ""),
            // A condition needs the read right too.
            item("put", "cart", r#","value":"v","if_none_match":"*""#),
            item("delete", "cart", r#","if_match":"*""#),
        ];
        let body = format!("[{}]", items.join(","));
        let reply =
            harness.request("POST", "/v1/batch", &bearer("kv1.log.s"), body.as_bytes()).await;
        let results = reply.json();
        let statuses: Vec<_> = results
            .as_array()
            .unwrap()
            .iter()
            .map(|result| result["status"].as_u64().unwrap())
            .collect();
        assert_eq!(statuses, [204, 403, 403, 204, 403, 403]);
        for bucket in ["cart", "other"] {
            let created =
                harness.put(&format!("/v1/buckets/{bucket}"), &bearer("t0ken"), "{}").await;
            assert_eq!(created.status, 200);
        }
        let listed = harness.get("/v1/buckets", &bearer("kv1.shop.s")).await.json();
        assert_eq!(listed["buckets"].as_object().unwrap().keys().collect::<Vec<_>>(), ["cart"]);
    });
}

#[test]
fn anonymous_requests_are_allowed_and_counted() {
    run(async {
        let (harness, access) = harness(Rights::READ | Rights::WRITE);
        let anonymous_count =
            || access.failures().anonymous(Port::Http).load(std::sync::atomic::Ordering::Relaxed);
        assert_eq!(harness.put(CART, "", "x").await.status, 204);
        assert_eq!(
            harness.put(CART, "Authorization: Basic cHJveHk6eA==\r\n", "x").await.status,
            204
        );
        assert_eq!(
            harness.get(CART, &bearer("of-another-server")).await.status,
            200,
            "a foreign token counts as anonymous"
        );
        assert_eq!(anonymous_count(), 3);
        assert_eq!(harness.get(CART, &bearer("kv1.shop.s")).await.status, 200);
        assert_eq!(
            harness.get(CART, &bearer("kv1.shop.old")).await.status,
            403,
            "a revoked token is not anonymous"
        );
        assert_eq!(anonymous_count(), 3);
    });
}

#[test]
fn cached_authentication_follows_token_and_rule_changes() {
    run(async {
        let (harness, access) = harness(Rights::NONE);
        let remote = RemoteClient::new("10.0.0.1:7");
        let get = async |token: &str| {
            let request = Request::get(CART).header("authorization", format!("Bearer {token}"));
            let request = request.body(http_body_util::Full::new(Bytes::new())).unwrap();
            harness.api.respond(request, &remote).await.status().as_u16()
        };
        assert_eq!((get("kv1.shop.s").await, get("kv1.shop.s").await), (404, 404));
        assert_eq!(get("kv1.shop.x").await, 403, "another token on the same connection");
        assert_eq!(get("kv1.shop.s").await, 404);
        access.authenticator().replace_rules(rules("new", Rights::NONE));
        assert_eq!((get("kv1.shop.s").await, get("kv1.shop.new").await), (403, 404));
        assert_eq!(access.failures().count(Port::Http, DenialReason::TokenRefused), 2);
    });
}

#[test]
fn certificates_authenticate_and_remote_plaintext_tokens_are_rejected() {
    run(async {
        let access = Access::new(true, Some(rules("s", Rights::NONE)), false);
        let access = access.for_listener(Port::Http, "0.0.0.0:8098");
        let harness = Harness::with_access(access, HttpLimits::default(), 8);
        let get = async |remote: &Rc<RemoteClient>, token: Option<&str>| {
            let mut request = Request::get(CART);
            if let Some(token) = token {
                request = request.header("authorization", format!("Bearer {token}"));
            }
            let request = request.body(http_body_util::Full::new(Bytes::new())).unwrap();
            let response = harness.api.respond(request, remote).await;
            (
                response.status().as_u16(),
                response.extensions().get::<super::super::problem::Code>().map(|code| code.name()),
            )
        };
        let (remote_client, local_client) =
            (RemoteClient::new("10.0.0.1:7"), RemoteClient::new("127.0.0.1:7"));
        assert_eq!(get(&remote_client, Some("kv1.shop.s")).await, (403, Some("token_exposed")));
        assert_eq!(get(&local_client, Some("kv1.shop.s")).await, (404, Some("not_found")));
        remote_client.set_identity(PeerIdentity::default());
        assert_eq!(
            get(&remote_client, Some("kv1.shop.s")).await,
            (404, Some("not_found")),
            "encrypted"
        );
        let certified = RemoteClient::new("10.0.0.1:7");
        certified.set_identity(PeerIdentity { names: vec!["kvasir:user:shop".into()] });
        assert_eq!(get(&certified, None).await, (404, Some("not_found")));
        assert_eq!(
            get(&certified, Some("kv1.log.s")).await,
            (403, Some("not_allowed")),
            "a token takes precedence"
        );
    });
}
