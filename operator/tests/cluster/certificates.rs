//! Certificates that the operator keeps: made, renewed and replaced while every node goes on reaching every other one.

use std::sync::Arc;

use k8s_openapi::ByteString;
use kvasir_certificates::{Authority, DAYS, Holder};
use serde_json::{Value, json};

use crate::api::key;
use crate::api::store::Store;
use crate::operator::{Bench, Life, NAME, NS};

/// Certificates of another Secret of the cluster.
fn held(bench: &Bench, name: &str, file: &str) -> String {
    let secret = bench.object("secrets", name).unwrap_or_else(|| panic!("no Secret {name}"));
    let bytes: ByteString = serde_json::from_value(secret["data"][file].clone()).expect(file);
    String::from_utf8(bytes.0).expect("a text")
}

fn authorities(bench: &Bench) -> usize {
    held(bench, "demo-tls", "ca.crt").matches("BEGIN CERTIFICATE").count()
}

/// The levels between nodes and for clients, and what a change waits for.
fn told(bench: &Bench) -> (String, String, String) {
    let tls = &bench.status()["tls"];
    let text = |field: &str| tls[field].as_str().unwrap_or_default().to_owned();
    (text("peers"), text("clients"), text("waitsFor"))
}

fn levels(bench: &Bench) -> [String; 2] {
    let (peers, clients, waits_for) = told(bench);
    assert_eq!(waits_for, "", "a change is not over");
    [peers, clients]
}

/// Passes in which files reach one node after the other, each some passes after they were written.
async fn slowly(bench: &Bench, life: &mut Life, passes: usize) {
    for pass in 0..passes {
        let sees = format!("demo-default-{}", pass / 2 % 3);
        let all = (0..3).map(|ordinal| format!("demo-default-{ordinal}"));
        bench.world.holds().blind = all.filter(|pod| *pod != sees).collect();
        bench.pass(life).await;
        bench.world.turn();
    }
    bench.world.holds().blind.clear();
    bench.rest(life).await;
}

fn nothing_went_wrong(bench: &Bench) {
    assert_eq!(bench.world.nodes().apart, Vec::<String>::new());
    assert_eq!(bench.harm(), Vec::<String>::new());
    assert_eq!(bench.condition("Ready").0, "True");
}

#[tokio::test]
async fn a_new_cluster_has_certificates_before_its_first_pod_and_requires_them() {
    let names = json!({"extraNames": ["KV.Example.org", "10.9.8.7"]});
    let bench = Bench::formed(|spec| spec["tls"] = names).await;
    assert_eq!(levels(&bench), ["Require", "Prefer"]);
    let nodes =
        kvasir_certificates::Certificate::all_from_pem(&held(&bench, "demo-tls", "tls.crt"));
    let names = nodes.expect("a certificate").remove(0).names;
    for name in ["demo", "*.demo-peers.default.svc", "kv.example.org", "10.9.8.7", "localhost"] {
        assert!(names.iter().any(|there| there == name), "{name} is not in {names:?}");
    }
    let clients = bench.object("configmaps", "demo-ca").expect("for clients");
    assert_eq!(clients["data"]["ca.crt"], held(&bench, "demo-authority", "ca.crt"));
    nothing_went_wrong(&bench);
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn a_plain_cluster_comes_to_require_certificates_and_back() {
    let bench = Bench::formed(|_| {}).await;
    let mut life = bench.life(None);
    bench.edit(|spec| spec["tls"] = json!({"clients": "Require"}));
    slowly(&bench, &mut life, 40).await;
    assert_eq!(levels(&bench), ["Require", "Require"]);
    let pods = bench.world.ready_pods(NS);
    bench.edit(|spec| spec["tls"] = json!({"peers": "Off", "clients": "Off"}));
    let uids = |bench: &Bench| -> Vec<Value> {
        let uid =
            |pod: &String| bench.object("pods", pod).expect("it runs")["metadata"]["uid"].clone();
        pods.iter().map(uid).collect()
    };
    let before = uids(&bench);
    slowly(&bench, &mut life, 40).await;
    assert_eq!(levels(&bench), ["Off", "Off"]);
    assert_eq!(uids(&bench), before, "the way back needs no restart");
    nothing_went_wrong(&bench);
}

#[tokio::test]
async fn an_authority_whose_secret_is_deleted_gives_way_to_a_new_one() {
    let bench = Bench::formed(|spec| spec["tls"] = json!({"caOverlapSeconds": 0})).await;
    let old = held(&bench, "demo-authority", "ca.crt");
    bench.delete("secrets", "demo-authority");
    let mut life = bench.life(None);
    bench.world.holds().blind.insert("demo-default-1".to_owned());
    for _ in 0..20 {
        bench.pass(&mut life).await;
        bench.world.turn();
    }
    assert!(told(&bench).2.contains("demo-default-1"), "{:?}", told(&bench));
    assert_eq!(authorities(&bench), 2, "both are believed until all nodes believe the new one");
    slowly(&bench, &mut life, 40).await;
    let new = held(&bench, "demo-authority", "ca.crt");
    assert_ne!(new, old);
    assert_eq!(held(&bench, "demo-tls", "ca.crt"), new);
    assert_eq!(levels(&bench), ["Require", "Prefer"]);
    nothing_went_wrong(&bench);
}

#[tokio::test]
async fn a_silent_node_holds_a_new_authority_up_and_one_without_a_process_does_not() {
    let bench = Bench::formed(|spec| spec["tls"] = json!({"caOverlapSeconds": 0})).await;
    let mut life = bench.life(None);
    let pod = bench.object("pods", "demo-default-2").expect("it runs");
    let worker = pod["spec"]["nodeName"].as_str().expect("placed").to_owned();
    bench.world.kill_worker(&worker);
    bench.delete("secrets", "demo-authority");
    bench.rest(&mut life).await;
    assert!(told(&bench).2.contains("demo-default-2 to respond"), "{:?}", told(&bench));
    assert_eq!(authorities(&bench), 1, "the old one alone");
    bench.world.remove_worker(&worker);
    let other = (0..5).map(|number| format!("w{number}")).filter(|other| *other != worker);
    // The pod finds no worker: what it reads when it starts is up to date.
    for worker in other {
        bench.world.api.with_store(|store: &mut Store| {
            let key = key("nodes", "", &worker);
            let mut object = store.get(&key).cloned().expect("a worker");
            object["spec"]["unschedulable"] = json!(true);
            store.replace(&key, object).expect("nobody else writes");
        });
    }
    slowly(&bench, &mut life, 40).await;
    assert_eq!(levels(&bench), ["Require", "Prefer"]);
    assert_eq!(held(&bench, "demo-tls", "ca.crt"), held(&bench, "demo-authority", "ca.crt"));
    bench.world.add_worker("w9");
    bench.rest(&mut life).await;
    nothing_went_wrong(&bench);
}

#[tokio::test]
async fn certificates_are_renewed_in_time_and_repaired_when_all_is_expired() {
    let bench = Bench::formed(|spec| spec["tls"] = json!({})).await;
    let first = held(&bench, "demo-tls", "tls.crt");
    let authority = held(&bench, "demo-authority", "ca.crt");
    let mut life = bench.life(None);
    for (now, renewed, replaced) in [
        ("2026-03-01T00:00:00Z", false, false),
        ("2026-03-03T00:00:00Z", true, false),
        ("2041-01-01T00:00:00Z", true, true),
    ] {
        life.operator.clock = Arc::new(move || now.parse().expect("a time"));
        bench.rest(&mut life).await;
        assert_eq!(held(&bench, "demo-tls", "tls.crt") != first, renewed, "{now}");
        assert_eq!(held(&bench, "demo-authority", "ca.crt") != authority, replaced, "{now}");
    }
    assert_eq!(authorities(&bench), 1);
    let expires = bench.status()["tls"]["expiresAt"].as_str().expect("a time").to_owned();
    assert!(expires.starts_with("2041-04-01"), "{expires}");
}

#[tokio::test]
async fn no_pod_mounts_certificates_of_somebody_else() {
    let bench = Bench::new();
    let create = |store: &mut Store| {
        let object =
            json!({"metadata": {"labels": {"app": "theirs"}}, "data": {"tls.crt": "eA=="}});
        store.create(key("secrets", NS, "demo-tls"), object)
    };
    bench.world.api.with_store(create).expect("a new name");
    let theirs = bench.object("secrets", "demo-tls");
    bench.create(|spec| spec["tls"] = json!({}));
    let mut life = bench.life(None);
    for _ in 0..20 {
        bench.pass(&mut life).await;
        bench.world.settle();
    }
    assert_eq!(bench.names("pods"), Vec::<String>::new());
    assert_eq!(bench.condition("Degraded"), ("True".to_owned(), "NameTaken".to_owned()));
    assert_eq!(bench.object("secrets", "demo-tls"), theirs);
    bench.delete("secrets", "demo-tls");
    bench.rest(&mut life).await;
    nothing_went_wrong(&bench);
}

/// What cert-manager does: it keeps the Secret that the Certificate names.
fn issue(bench: &Bench, authority: &Authority) {
    let now = "2026-01-01T01:00:00Z".parse::<k8s_openapi::jiff::Timestamp>().expect("a time");
    let cluster = "default/demo".parse().expect("a name");
    let holder = Holder::node(&cluster, [NAME]).expect("a name");
    let issued = authority.issue(&holder, now.into(), 90 * DAYS).expect("a certificate");
    let data = [
        ("tls.crt", issued.certificate),
        ("tls.key", issued.key),
        ("ca.crt", authority.pem().certificate.clone()),
    ];
    let data: serde_json::Map<String, Value> = data
        .into_iter()
        .map(|(name, text)| (name.to_owned(), json!(ByteString(text.into_bytes()))))
        .collect();
    bench.world.api.with_store(|store| {
        let key = key("secrets", NS, "demo-issued");
        store.remove(&key);
        store.create(key, json!({"data": data})).expect("a new name");
    });
}

#[tokio::test]
async fn what_cert_manager_issues_is_handed_on_once_all_nodes_believe_it() {
    let now = std::time::SystemTime::UNIX_EPOCH + 20_454 * DAYS;
    let cluster = "default/demo".parse().expect("a name");
    let authority = || Authority::create(&cluster, now, 3_650 * DAYS).expect("an authority");
    let (first, second) = (authority(), authority());
    let bench = Bench::new();
    bench
        .create(|spec| spec["tls"] = json!({"issuerRef": {"name": "corp"}, "caOverlapSeconds": 0}));
    let mut life = bench.life(None);
    for _ in 0..10 {
        bench.pass(&mut life).await;
        bench.world.settle();
    }
    assert_eq!(bench.names("pods"), Vec::<String>::new(), "they would have nothing to mount");
    let asked = bench.object("certificates", "demo-issued").expect("a request to cert-manager");
    assert_eq!(asked["spec"]["uris"], json!(["kvasir:peer:default/demo"]));
    assert_eq!(asked["spec"]["issuerRef"]["kind"], "Issuer");
    issue(&bench, &first);
    bench.rest(&mut life).await;
    assert_eq!(levels(&bench), ["Require", "Prefer"]);
    issue(&bench, &second);
    slowly(&bench, &mut life, 40).await;
    assert_eq!(held(&bench, "demo-tls", "ca.crt"), second.pem().certificate);
    assert_eq!(held(&bench, "demo-tls", "tls.crt"), held(&bench, "demo-issued", "tls.crt"));
    nothing_went_wrong(&bench);
}

#[tokio::test]
async fn deleting_the_secret_never_lowers_the_levels() {
    for status_lost in [false, true] {
        let bench = Bench::formed(|spec| spec["tls"] = json!({"clients": "Require"})).await;
        let (before, published) =
            (held(&bench, "demo-tls", "levels"), bench.object("configmaps", "demo-ca"));
        bench.delete("secrets", "demo-tls");
        if status_lost {
            bench.change("kvclusters", NAME, |cluster| cluster["status"] = json!({}));
        }
        bench.pass(&mut bench.life(None)).await;
        assert_eq!(held(&bench, "demo-tls", "levels"), before);
        assert_eq!(bench.object("configmaps", "demo-ca"), published);
    }
}

#[tokio::test]
async fn a_new_ca_is_published_for_a_day_before_it_is_used() {
    let bench = Bench::formed(|spec| spec["tls"] = json!({})).await;
    let old = held(&bench, "demo-tls", "tls.crt");
    bench.delete("secrets", "demo-authority");
    bench.edit(|spec| spec["tls"]["clients"] = json!("Require"));
    for (now, overlaps) in [
        ("2026-01-01T01:00:00Z", true),
        ("2026-01-02T00:59:00Z", true),
        ("2026-01-02T01:01:00Z", false),
    ] {
        let mut life = bench.life(None);
        life.operator.clock = Arc::new(move || now.parse().expect("a time"));
        bench.rest(&mut life).await;
        let published = bench.object("configmaps", "demo-ca").unwrap()["data"].to_string();
        assert_eq!(published.matches("BEGIN").count(), 1 + usize::from(overlaps), "{now}");
        assert_eq!(held(&bench, "demo-tls", "tls.crt") == old, overlaps, "{now}");
        assert_eq!(told(&bench).2.contains("until 2026-01-02T01:00:00Z"), overlaps, "{now}");
        assert_eq!(told(&bench).1, "Require", "the overlap does not delay a level");
    }
    nothing_went_wrong(&bench);
}

#[tokio::test]
async fn a_reinstall_keeps_the_overlap_of_a_ca_and_starts_with_its_own_levels() {
    let bench = Bench::formed(|spec| spec["tls"] = json!({})).await;
    let old = held(&bench, "demo-tls", "tls.crt");
    bench.delete("secrets", "demo-authority");
    bench.rest(&mut bench.life(None)).await;
    bench.delete("kvclusters", NAME);
    bench.world.settle();
    bench.create(|spec| spec["tls"] = json!({"clients": "Require"}));
    bench.pass(&mut bench.life(None)).await;
    assert!(held(&bench, "demo-tls", "levels").contains("http: require"), "before the first pod");
    bench.rest(&mut bench.life(None)).await;
    assert_eq!((held(&bench, "demo-tls", "tls.crt"), authorities(&bench)), (old, 2));
    nothing_went_wrong(&bench);
}

#[tokio::test]
async fn the_ca_and_the_admin_token_last_as_long_as_the_volumes() {
    let policy = |keep: &'static str| {
        move |spec: &mut Value| {
            (spec["tls"], spec["storage"]["retention"]["whenDeleted"]) = (json!({}), json!(keep));
        }
    };
    let bench = Bench::formed(policy("Delete")).await;
    let ca = held(&bench, "demo-tls", "ca.crt");
    for (keep, left) in
        [("Retain", &["demo-admin", "demo-authority", "demo-tls"][..]), ("Delete", &[])]
    {
        bench.edit(policy(keep));
        bench.rest(&mut bench.life(None)).await;
        assert_eq!(held(&bench, "demo-tls", "ca.crt"), ca);
        bench.delete("kvclusters", NAME);
        bench.world.settle();
        assert_eq!(bench.names("secrets"), left);
        bench.create(policy(keep));
    }
}
