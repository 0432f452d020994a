//! Tests that certificates are issued, renewed and replaced without breaking any peer connection.

use std::sync::Arc;

use k8s_openapi::ByteString;
use kvasir_certificates::{Authority, CertificateSubject, DAYS};
use serde_json::{Value, json};

use crate::api::key;
use crate::api::store::Store;
use crate::operator::{NAME, NS, OperatorRun, TestBench};

fn secret_file(bench: &TestBench, name: &str, file: &str) -> String {
    let secret = bench.object("secrets", name).unwrap_or_else(|| panic!("no Secret {name}"));
    let bytes: ByteString = serde_json::from_value(secret["data"][file].clone()).expect(file);
    String::from_utf8(bytes.0).expect("UTF-8")
}

fn trusted_ca_count(bench: &TestBench) -> usize {
    secret_file(bench, "demo-tls", "ca.crt").matches("BEGIN CERTIFICATE").count()
}

/// Returns the peer level, the client level, and `waitsFor`.
fn tls_status(bench: &TestBench) -> (String, String, String) {
    let tls = &bench.status()["tls"];
    let text = |field: &str| tls[field].as_str().unwrap_or_default().to_owned();
    (text("peers"), text("clients"), text("waitsFor"))
}

fn levels(bench: &TestBench) -> [String; 2] {
    let (peers, clients, waits_for) = tls_status(bench);
    assert_eq!(waits_for, "", "a change is still pending");
    [peers, clients]
}

/// Reconciles repeatedly while updated Secrets reach only one node at a time.
async fn run_with_slow_propagation(bench: &TestBench, run: &mut OperatorRun, passes: usize) {
    for pass in 0..passes {
        let updated_pod = format!("demo-default-{}", pass / 2 % 3);
        let all = (0..3).map(|ordinal| format!("demo-default-{ordinal}"));
        bench.world.faults().stale_secrets = all.filter(|pod| *pod != updated_pod).collect();
        bench.pass(run).await;
        bench.world.turn();
    }
    bench.world.faults().stale_secrets.clear();
    bench.converge(run).await;
}

fn assert_healthy(bench: &TestBench) {
    assert_eq!(bench.world.nodes().tls_failures, Vec::<String>::new());
    assert_eq!(bench.unrejected_violations(), Vec::<String>::new());
    assert_eq!(bench.condition("Ready").0, "True");
}

#[tokio::test]
async fn tls_is_required_from_the_first_pod() {
    let names = json!({"extraNames": ["KV.Example.org", "10.9.8.7"]});
    let bench = TestBench::formed(|spec| spec["tls"] = names).await;
    assert_eq!(levels(&bench), ["Require", "Prefer"]);
    let nodes =
        kvasir_certificates::Certificate::all_from_pem(&secret_file(&bench, "demo-tls", "tls.crt"));
    let names = nodes.expect("a certificate").remove(0).names;
    for name in ["demo", "*.demo-peers.default.svc", "kv.example.org", "10.9.8.7", "localhost"] {
        assert!(names.iter().any(|actual| actual == name), "{name} is not in {names:?}");
    }
    let clients = bench.object("configmaps", "demo-ca").expect("for clients");
    assert_eq!(clients["data"]["ca.crt"], secret_file(&bench, "demo-authority", "ca.crt"));
    assert_healthy(&bench);
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn tls_can_be_enabled_and_disabled_online() {
    let bench = TestBench::formed(|_| {}).await;
    let mut run = bench.new_run(None);
    bench.edit(|spec| spec["tls"] = json!({"clients": "Require"}));
    run_with_slow_propagation(&bench, &mut run, 40).await;
    assert_eq!(levels(&bench), ["Require", "Require"]);
    let pods = bench.world.ready_pods(NS);
    bench.edit(|spec| spec["tls"] = json!({"peers": "Off", "clients": "Off"}));
    let uids = |bench: &TestBench| -> Vec<Value> {
        let uid = |pod: &String| {
            bench.object("pods", pod).expect("the pod exists")["metadata"]["uid"].clone()
        };
        pods.iter().map(uid).collect()
    };
    let before = uids(&bench);
    run_with_slow_propagation(&bench, &mut run, 40).await;
    assert_eq!(levels(&bench), ["Off", "Off"]);
    assert_eq!(uids(&bench), before, "disabling TLS needs no restart");
    assert_healthy(&bench);
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn ca_is_rotated_when_its_secret_is_deleted() {
    let bench = TestBench::formed(|spec| spec["tls"] = json!({"caOverlapSeconds": 0})).await;
    let old = secret_file(&bench, "demo-authority", "ca.crt");
    bench.delete("secrets", "demo-authority");
    let mut run = bench.new_run(None);
    bench.world.faults().stale_secrets.insert("demo-default-1".to_owned());
    for _ in 0..20 {
        bench.pass(&mut run).await;
        bench.world.turn();
    }
    assert!(tls_status(&bench).2.contains("demo-default-1"), "{:?}", tls_status(&bench));
    assert_eq!(
        trusted_ca_count(&bench),
        2,
        "both CAs are trusted until all nodes trust the new one"
    );
    run_with_slow_propagation(&bench, &mut run, 40).await;
    let new = secret_file(&bench, "demo-authority", "ca.crt");
    assert_ne!(new, old);
    assert_eq!(secret_file(&bench, "demo-tls", "ca.crt"), new);
    assert_eq!(levels(&bench), ["Require", "Prefer"]);
    assert_healthy(&bench);
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn ca_rotation_waits_for_unresponsive_but_not_stopped_nodes() {
    let bench = TestBench::formed(|spec| spec["tls"] = json!({"caOverlapSeconds": 0})).await;
    let mut run = bench.new_run(None);
    let pod = bench.object("pods", "demo-default-2").expect("the pod exists");
    let kube_node = pod["spec"]["nodeName"].as_str().expect("placed").to_owned();
    bench.world.kill_kube_node(&kube_node);
    bench.delete("secrets", "demo-authority");
    bench.converge(&mut run).await;
    assert!(tls_status(&bench).2.contains("demo-default-2 to respond"), "{:?}", tls_status(&bench));
    assert_eq!(trusted_ca_count(&bench), 1, "only the old CA");
    bench.world.remove_kube_node(&kube_node);
    let other = (0..5).map(|number| format!("w{number}")).filter(|other| *other != kube_node);
    // Cordon the other Kubernetes nodes, so that the pod stays stopped and cannot delay the
    // rotation.
    for kube_node in other {
        bench.world.api.with_store(|store: &mut Store| {
            let key = key("nodes", "", &kube_node);
            let mut object = store.get(&key).cloned().expect("a Kubernetes node");
            object["spec"]["unschedulable"] = json!(true);
            store.replace(&key, object).expect("no concurrent write");
        });
    }
    run_with_slow_propagation(&bench, &mut run, 40).await;
    assert_eq!(levels(&bench), ["Require", "Prefer"]);
    assert_eq!(
        secret_file(&bench, "demo-tls", "ca.crt"),
        secret_file(&bench, "demo-authority", "ca.crt")
    );
    bench.world.add_kube_node("w9");
    bench.converge(&mut run).await;
    assert_healthy(&bench);
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn certificates_are_renewed_early_and_replaced_after_expiry() {
    let bench = TestBench::formed(|spec| spec["tls"] = json!({})).await;
    let first = secret_file(&bench, "demo-tls", "tls.crt");
    let authority = secret_file(&bench, "demo-authority", "ca.crt");
    let mut run = bench.new_run(None);
    for (now, renewed, replaced) in [
        ("2026-03-01T00:00:00Z", false, false),
        ("2026-03-03T00:00:00Z", true, false),
        ("2041-01-01T00:00:00Z", true, true),
    ] {
        run.operator.clock = Arc::new(move || now.parse().expect("a time"));
        bench.converge(&mut run).await;
        assert_eq!(secret_file(&bench, "demo-tls", "tls.crt") != first, renewed, "{now}");
        assert_eq!(secret_file(&bench, "demo-authority", "ca.crt") != authority, replaced, "{now}");
    }
    assert_eq!(trusted_ca_count(&bench), 1);
    let expires = bench.status()["tls"]["expiresAt"].as_str().expect("a time").to_owned();
    assert!(expires.starts_with("2041-04-01"), "{expires}");
}

#[tokio::test]
async fn tls_secret_of_another_owner_is_never_mounted() {
    let bench = TestBench::new();
    let create = |store: &mut Store| {
        let object =
            json!({"metadata": {"labels": {"app": "theirs"}}, "data": {"tls.crt": "eA=="}});
        store.create(key("secrets", NS, "demo-tls"), object)
    };
    bench.world.api.with_store(create).expect("a new name");
    let foreign = bench.object("secrets", "demo-tls");
    bench.create(|spec| spec["tls"] = json!({}));
    let mut run = bench.new_run(None);
    for _ in 0..20 {
        bench.pass(&mut run).await;
        bench.world.settle();
    }
    assert_eq!(bench.names("pods"), Vec::<String>::new());
    assert_eq!(bench.condition("Degraded"), ("True".to_owned(), "NameTaken".to_owned()));
    assert_eq!(bench.object("secrets", "demo-tls"), foreign);
    bench.delete("secrets", "demo-tls");
    bench.converge(&mut run).await;
    assert_healthy(&bench);
}

/// Imitates cert-manager by writing the Secret that the Certificate names.
fn issue(bench: &TestBench, authority: &Authority) {
    let now = "2026-01-01T01:00:00Z".parse::<k8s_openapi::jiff::Timestamp>().expect("a time");
    let cluster = "default/demo".parse().expect("a name");
    let subject = CertificateSubject::node(&cluster, [NAME]).expect("a name");
    let issued = authority.issue(&subject, now.into(), 90 * DAYS).expect("a certificate");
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
#[ignore = "long simulation: tests/run slow"]
async fn cert_manager_certificate_is_used_once_trusted_everywhere() {
    let now = std::time::SystemTime::UNIX_EPOCH + 20_454 * DAYS;
    let cluster = "default/demo".parse().expect("a name");
    let authority = || Authority::create(&cluster, now, 3_650 * DAYS).expect("an authority");
    let (first, second) = (authority(), authority());
    let bench = TestBench::new();
    bench
        .create(|spec| spec["tls"] = json!({"issuerRef": {"name": "corp"}, "caOverlapSeconds": 0}));
    let mut run = bench.new_run(None);
    for _ in 0..10 {
        bench.pass(&mut run).await;
        bench.world.settle();
    }
    assert_eq!(bench.names("pods"), Vec::<String>::new(), "they would have nothing to mount");
    let request = bench.object("certificates", "demo-issued").expect("a request to cert-manager");
    assert_eq!(request["spec"]["uris"], json!(["kvasir:peer:default/demo"]));
    assert_eq!(request["spec"]["issuerRef"]["kind"], "Issuer");
    issue(&bench, &first);
    bench.converge(&mut run).await;
    assert_eq!(levels(&bench), ["Require", "Prefer"]);
    issue(&bench, &second);
    run_with_slow_propagation(&bench, &mut run, 40).await;
    assert_eq!(secret_file(&bench, "demo-tls", "ca.crt"), second.pem().certificate);
    assert_eq!(
        secret_file(&bench, "demo-tls", "tls.crt"),
        secret_file(&bench, "demo-issued", "tls.crt")
    );
    assert_healthy(&bench);
}

#[tokio::test]
async fn tls_levels_survive_deletion_of_the_secret() {
    for status_lost in [false, true] {
        let bench = TestBench::formed(|spec| spec["tls"] = json!({"clients": "Require"})).await;
        let (before, published) =
            (secret_file(&bench, "demo-tls", "levels"), bench.object("configmaps", "demo-ca"));
        bench.delete("secrets", "demo-tls");
        if status_lost {
            bench.change("kvclusters", NAME, |cluster| cluster["status"] = json!({}));
        }
        bench.pass(&mut bench.new_run(None)).await;
        assert_eq!(secret_file(&bench, "demo-tls", "levels"), before);
        assert_eq!(bench.object("configmaps", "demo-ca"), published);
    }
}

#[tokio::test]
async fn ca_is_published_a_day_before_use() {
    let bench = TestBench::formed(|spec| spec["tls"] = json!({})).await;
    let old = secret_file(&bench, "demo-tls", "tls.crt");
    bench.delete("secrets", "demo-authority");
    bench.edit(|spec| spec["tls"]["clients"] = json!("Require"));
    for (now, overlaps) in [
        ("2026-01-01T01:00:00Z", true),
        ("2026-01-02T00:59:00Z", true),
        ("2026-01-02T01:01:00Z", false),
    ] {
        let mut run = bench.new_run(None);
        run.operator.clock = Arc::new(move || now.parse().expect("a time"));
        bench.converge(&mut run).await;
        let published = bench.object("configmaps", "demo-ca").unwrap()["data"].to_string();
        assert_eq!(published.matches("BEGIN").count(), 1 + usize::from(overlaps), "{now}");
        assert_eq!(secret_file(&bench, "demo-tls", "tls.crt") == old, overlaps, "{now}");
        assert_eq!(tls_status(&bench).2.contains("until 2026-01-02T01:00:00Z"), overlaps, "{now}");
        assert_eq!(tls_status(&bench).1, "Require", "the overlap does not delay a level");
    }
    assert_healthy(&bench);
}

#[tokio::test]
async fn reinstall_keeps_ca_overlap_and_uses_new_levels() {
    let bench = TestBench::formed(|spec| spec["tls"] = json!({})).await;
    let old = secret_file(&bench, "demo-tls", "tls.crt");
    bench.delete("secrets", "demo-authority");
    bench.converge(&mut bench.new_run(None)).await;
    bench.delete("kvclusters", NAME);
    bench.world.settle();
    bench.create(|spec| spec["tls"] = json!({"clients": "Require"}));
    bench.pass(&mut bench.new_run(None)).await;
    assert!(
        secret_file(&bench, "demo-tls", "levels").contains("http: require"),
        "before the first pod"
    );
    bench.converge(&mut bench.new_run(None)).await;
    assert_eq!((secret_file(&bench, "demo-tls", "tls.crt"), trusted_ca_count(&bench)), (old, 2));
    assert_healthy(&bench);
}

#[tokio::test]
async fn ca_and_admin_token_are_retained_with_volumes() {
    let policy = |keep: &'static str| {
        move |spec: &mut Value| {
            (spec["tls"], spec["storage"]["retention"]["whenDeleted"]) = (json!({}), json!(keep));
        }
    };
    let bench = TestBench::formed(policy("Delete")).await;
    let ca = secret_file(&bench, "demo-tls", "ca.crt");
    for (keep, left) in
        [("Retain", &["demo-admin", "demo-authority", "demo-tls"][..]), ("Delete", &[])]
    {
        bench.edit(policy(keep));
        bench.converge(&mut bench.new_run(None)).await;
        assert_eq!(secret_file(&bench, "demo-tls", "ca.crt"), ca);
        bench.delete("kvclusters", NAME);
        bench.world.settle();
        assert_eq!(bench.names("secrets"), left);
        bench.create(policy(keep));
    }
}
