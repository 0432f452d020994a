//! Checks that the API server itself rejects invalid specs and impossible changes, with a message
//! that explains the fix. Tests the generated CRD on a real API server, without an operator.

use kvasir_tests::kube::{Kvc, Scenario, command, kubectl, repo_root, wait_until};
use serde_json::{Value, json};
use std::time::Duration;

/// Returns invalid specs as `(description, manifest, text expected in the error)`.
fn bad_specs() -> Vec<(&'static str, Value, &'static str)> {
    let with = |key: &str, value: Value| {
        let mut manifest = Kvc::manifest("bad");
        manifest["spec"][key] = value;
        manifest
    };
    let named = |name: &str| {
        let mut manifest = Kvc::manifest("bad");
        manifest["metadata"]["name"] = json!(name);
        manifest
    };
    let long = "a".repeat(41);
    vec![
        ("r over N", with("replication", json!({"readQuorum": 4})), "readQuorum"),
        ("w over N", with("replication", json!({"writeQuorum": 4})), "writeQuorum"),
        (
            "weak",
            with("replication", json!({"readQuorum": 1, "writeQuorum": 1})),
            "allowWeakQuorum",
        ),
        (
            "a level that is none",
            with("replication", json!({"readQuorum": "local_all"})),
            "local_quorum",
        ),
        (
            "a level of 0",
            with("replication", json!({"readQuorum": 0})),
            "greater than or equal to 1",
        ),
        ("a count in quotes", with("replication", json!({"readQuorum": "2"})), "local_quorum"),
        (
            "a weak level",
            with("replication", json!({"readQuorum": "one", "writeQuorum": "local_quorum"})),
            "allowWeakQuorum",
        ),
        ("fewer nodes than N", with("nodes", json!(2)), "nodes must be at least"),
        ("zero nodes", with("nodes", json!(0)), "greater than or equal to 1"),
        ("2^31 nodes", with("nodes", json!(2_147_483_648_i64)), "less than or equal to 512"),
        ("an unknown field", with("nodez", json!(3)), "nodez"),
        ("an over-long name", named(&long), "40 characters"),
        (
            "a label that no object could have",
            with("objectMetadata", json!({"labels": {"owner": "team@example.org"}})),
            "spec.objectMetadata.labels.owner",
        ),
        (
            "a key with a space",
            with("objectMetadata", json!({"annotations": {"a b": ""}})),
            "a key must be",
        ),
        ("an open Redis port", with("clientService", json!({"redis": true})), "access control"),
        ("no size", with("storage", json!({})), "size"),
    ]
}

fn check_invalid_specs(scenario: &Scenario) {
    for (case, manifest, expected) in bad_specs() {
        let output = scenario.try_apply(&manifest.to_string());
        assert!(!output.ok, "{case} was accepted: {}", output.out);
        assert!(
            output.err.contains(expected),
            "{case}: the error does not contain `{expected}`: {}",
            output.err
        );
    }
}

fn check_invalid_changes(kvc: &Kvc<'_>) {
    for (case, spec, expected) in [
        ("shrinking storage", json!({"storage": {"size": "512Mi"}}), "shrink"),
        ("another clusterName", json!({"clusterName": "other"}), "clusterName cannot change"),
        (
            "N above the nodes",
            json!({"replication": {"factors": [{"datacenter": "dc1", "factor": 7}]}}),
            "raise nodes",
        ),
        (
            "another zone",
            json!({"topology": {"racks": [{"name": "default", "zone": "z"}]}}),
            "replace it with a rack of a different name",
        ),
    ] {
        let output = kvc.patch(&spec);
        assert!(!output.ok, "{case} was accepted");
        assert!(
            output.err.contains(expected),
            "{case}: the error does not contain `{expected}`: {}",
            output.err
        );
    }
}

/// A resource amount has no type in the schema, yet only numbers and quantities may pass.
fn check_resource_amounts(kvc: &Kvc<'_>) {
    let patch = |cpu: &Value| {
        let resources = json!({"requests": {"cpu": cpu}});
        let rack = json!({"name": "default", "resources": resources});
        let specs = [
            json!({"resources": resources}),
            json!({"jobs": {"resources": resources}}),
            json!({"topology": {"racks": [rack]}}),
        ];
        specs.map(|spec| kvc.patch(&spec).ok)
    };
    for bad in
        [json!(true), json!([]), json!([1]), json!({}), json!({"a": 1}), json!("x"), json!(-1)]
    {
        assert_eq!(patch(&bad), [false; 3], "{bad}");
    }
    for good in [json!(0.5), json!(2), json!("500m")] {
        assert_eq!(patch(&good), [true; 3], "{good}");
    }
}

fn check_access_removal(kvc: &Kvc<'_>) {
    kvc.change(&json!({"access": {}, "unauthenticated": false}));
    let output = kvc.patch(&json!({"access": null}));
    assert!(!output.ok && output.err.contains("unauthenticated: true"), "{output:?}");
    kvc.change(&json!({"access": null, "unauthenticated": true}));
}

fn check_helm_waits_for_readiness(scenario: &Scenario) {
    let chart = repo_root().join("charts/kvasir-cluster");
    let chart = chart.to_str().expect("a path in UTF-8");
    let output = command(
        "helm",
        &["install", "alone", chart, "-n", &scenario.namespace, "--wait", "--timeout=4s"],
        "",
    );
    assert!(!output.ok && output.err.contains("not ready"), "{output:?}");
}

#[test]
#[ignore = "needs a Kubernetes: tests/run kube"]
fn admission_rejects_invalid_resources_with_advice() {
    let crds = repo_root().join("crds");
    kubectl(&[
        "apply",
        "--server-side",
        "--force-conflicts",
        "-f",
        crds.to_str().expect("a path in UTF-8"),
    ]);
    let scenario = Scenario::new("kvasir-admission");
    wait_until("the CRD is established", Duration::from_secs(60), || {
        let output = scenario.try_kubectl(&["get", "kvc"]);
        if output.ok { Ok(()) } else { Err(output.err) }
    });
    check_invalid_specs(&scenario);
    let kvc = Kvc::apply(&scenario, &Kvc::manifest("good"));
    check_invalid_changes(&kvc);
    check_resource_amounts(&kvc);
    check_access_removal(&kvc);
    check_helm_waits_for_readiness(&scenario);
    kvc.change(&json!({"storage": {"size": "2Gi"}}));
    // Racks can be added and removed, and quorums can be named consistency levels.
    kvc.change(&json!({"topology": {"racks": [{"name": "r1"}, {"name": "r2"}]}}));
    kvc.change(&json!({"topology": {"racks": [{"name": "r3", "zone": "z"}]}}));
    let mut named = Kvc::manifest("named");
    named["spec"]["replication"] =
        json!({"readQuorum": "local_quorum", "writeQuorum": "each_quorum"});
    Kvc::apply(&scenario, &named);
    // The scale subresource reads and writes `nodes`.
    scenario.kubectl(&["scale", "kvc/good", "--replicas=4"]);
    assert_eq!(kvc.object()["spec"]["nodes"], 4);
    let refused = scenario.try_kubectl(&["scale", "kvc/good", "--replicas=1"]);
    assert!(!refused.ok && refused.err.contains("nodes must be at least"), "{refused:?}");
    // Defaults are stored in the object, so that a later version cannot change them silently.
    let spec = &kvc.object()["spec"];
    assert_eq!(
        spec["replication"]["factors"],
        json!([{"datacenter": "dc1", "factor": 3}]),
        "{spec}"
    );
    scenario.kubectl(&["delete", "kvc", "good", "named"]);
    scenario.remove();
}
