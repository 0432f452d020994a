//! The client API with an access file: who may do what, and what the others are told.

use hyper::Request;
use kvasir_core::access::token::SecretHash;
use kvasir_core::access::{Grant, Rights, Rules, User};

use super::*;
use crate::edge::access::refusal::Reason;
use crate::remote::Shown;

const CART: &str = "/v1/kv/cart/a";

/// `shop` reads and writes `cart`, `log` only writes it, `boss` changes its settings.
fn rules(secret: &str, anonymous: Rights) -> Rules {
    let user = |name: &str, may| User {
        name: name.into(),
        tokens: vec![SecretHash::of(secret)],
        certificate: true,
        grants: vec![Grant::new("cart", may)],
        ..User::default()
    };
    let users = [
        user("shop", Rights::READ | Rights::WRITE),
        user("log", Rights::WRITE),
        user("boss", Rights::ADMIN),
    ];
    Rules::new(users, User { grants: vec![Grant::new("*", anonymous)], ..User::default() })
}

fn bench(anonymous: Rights) -> (Bench, Access) {
    let access = Access::new(true, Some(rules("s", anonymous)), true);
    let access = access.on(Port::Http, "127.0.0.1:8098");
    access.proofs().replace_admin_token("t0ken");
    (Bench::of(access.clone(), HttpLimits::default(), 8), access)
}

fn by(token: &str) -> String {
    if token.is_empty() { String::new() } else { format!("Authorization: Bearer {token}\r\n") }
}

#[test]
fn each_user_does_what_the_file_says() {
    run(async {
        let (bench, _) = bench(Rights::NONE);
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
                let headers = format!("{headers}{}", by(token));
                let reply = bench.ask(method, target, &headers, b"").await;
                assert_eq!(reply.status, status, "{method} {target} by `{token}`: {reply:?}");
            }
        }
        let refused = bench.put("/v1/kv/other/a", &by(shop), "x").await;
        assert_eq!(refused.code(), "not_allowed");
        let said = refused.json();
        assert_eq!((&said["right"], &said["bucket"]), (&"write".into(), &"other".into()));
        assert_eq!(said["may_be_stored"], false);
        assert!(said.to_string().contains("KVUser"), "the operator generates the file: {said}");
        let required = bench.get(CART, "").await;
        assert_eq!(
            (required.code().as_str(), required.header("www-authenticate")),
            ("token_required", "Bearer")
        );
        let wrong = bench.get(CART, &by("kv1.shop.x")).await;
        assert_eq!((wrong.status, wrong.code().as_str()), (403, "token_refused"));
    });
}

#[test]
fn items_of_a_batch_and_buckets_of_a_list_are_judged_one_by_one() {
    run(async {
        let (bench, _) = bench(Rights::NONE);
        let item = |op: &str, bucket: &str, rest: &str| {
            format!(r#"{{"op":"{op}","bucket":"{bucket}","key":"k"{rest}}}"#)
        };
        let value = r#","value":"v""#;
        let items = [
            item("put", "cart", value),
            item("get", "cart", ""),
            item("put", "other", value),
            item("delete", "cart", ""),
        ];
        let body = format!("[{}]", items.join(","));
        let reply = bench.ask("POST", "/v1/batch", &by("kv1.log.s"), body.as_bytes()).await;
        let results = reply.json();
        let statuses: Vec<_> =
            results.as_array().unwrap().iter().map(|one| one["status"].as_u64().unwrap()).collect();
        assert_eq!(statuses, [204, 403, 403, 204]);
        for bucket in ["cart", "other"] {
            let made = bench.put(&format!("/v1/buckets/{bucket}"), &by("t0ken"), "{}").await;
            assert_eq!(made.status, 200);
        }
        let listed = bench.get("/v1/buckets", &by("kv1.shop.s")).await.json();
        assert_eq!(listed["buckets"].as_object().unwrap().keys().collect::<Vec<_>>(), ["cart"]);
    });
}

#[test]
fn whoever_shows_nothing_is_anonymous_and_counted() {
    run(async {
        let (bench, access) = bench(Rights::READ | Rights::WRITE);
        let counted =
            || access.failures().anonymous(Port::Http).load(std::sync::atomic::Ordering::Relaxed);
        assert_eq!(bench.put(CART, "", "x").await.status, 204);
        assert_eq!(bench.put(CART, "Authorization: Basic cHJveHk6eA==\r\n", "x").await.status, 204);
        assert_eq!(bench.get(CART, &by("of-another-server")).await.status, 200, "as before");
        assert_eq!(counted(), 3);
        assert_eq!(bench.get(CART, &by("kv1.shop.s")).await.status, 200);
        assert_eq!(bench.get(CART, &by("kv1.shop.old")).await.status, 403, "a revoked one is none");
        assert_eq!(counted(), 3);
    });
}

#[test]
fn a_verdict_lasts_as_long_as_the_rules_and_the_connection_show_the_same() {
    run(async {
        let (bench, access) = bench(Rights::NONE);
        let remote = Remote::at("10.0.0.1:7");
        let get = async |token: &str| {
            let request = Request::get(CART).header("authorization", format!("Bearer {token}"));
            let request = request.body(http_body_util::Full::new(Bytes::new())).unwrap();
            bench.api.answer(request, &remote).await.status().as_u16()
        };
        assert_eq!((get("kv1.shop.s").await, get("kv1.shop.s").await), (404, 404));
        assert_eq!(get("kv1.shop.x").await, 403, "another token on the same connection");
        assert_eq!(get("kv1.shop.s").await, 404);
        access.proofs().replace_rules(rules("new", Rights::NONE));
        assert_eq!((get("kv1.shop.s").await, get("kv1.shop.new").await), (403, 404));
        assert_eq!(access.failures().count(Port::Http, Reason::TokenRefused), 2);
    });
}

#[test]
fn certificates_prove_and_plain_connections_from_elsewhere_do_not_carry_tokens() {
    run(async {
        let access = Access::new(true, Some(rules("s", Rights::NONE)), false);
        let access = access.on(Port::Http, "0.0.0.0:8098");
        let bench = Bench::of(access, HttpLimits::default(), 8);
        let get = async |remote: &Rc<Remote>, token: Option<&str>| {
            let mut request = Request::get(CART);
            if let Some(token) = token {
                request = request.header("authorization", format!("Bearer {token}"));
            }
            let request = request.body(http_body_util::Full::new(Bytes::new())).unwrap();
            let answer = bench.api.answer(request, remote).await;
            (
                answer.status().as_u16(),
                answer.extensions().get::<super::super::problem::Code>().map(|code| code.name()),
            )
        };
        let (far, near) = (Remote::at("10.0.0.1:7"), Remote::at("127.0.0.1:7"));
        assert_eq!(get(&far, Some("kv1.shop.s")).await, (403, Some("token_exposed")));
        assert_eq!(get(&near, Some("kv1.shop.s")).await, (404, Some("not_found")));
        far.show(Shown::default());
        assert_eq!(get(&far, Some("kv1.shop.s")).await, (404, Some("not_found")), "encrypted");
        let certified = Remote::at("10.0.0.1:7");
        certified.show(Shown { names: vec!["kvasir:user:shop".into()] });
        assert_eq!(get(&certified, None).await, (404, Some("not_found")));
        assert_eq!(
            get(&certified, Some("kv1.log.s")).await,
            (403, Some("not_allowed")),
            "a token counts first"
        );
    });
}
