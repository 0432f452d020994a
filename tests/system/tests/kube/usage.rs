//! Compares the operator's RBAC permissions with the ones that it used. The API server of
//! `tests/kube/up` logs every call by a service account. After the other scenarios, the operator's
//! calls must match its chart's rules.
//!
//! Tests run in alphabetical order, so these are last. They fail without that audit log.

use std::collections::{BTreeMap, BTreeSet};

use kvasir_tests::kube::{OPERATOR, command, helm, operator_calls, repo_root};
use serde_json::Value;

/// Group, resource with subresource, verb.
type Permission = (String, String, String);

/// Permissions that the Role may grant although the suite does not use them: resource, verb, and
/// when they are needed.
const RARELY_USED: &[(&str, &str, &str)] = &[
    ("certificates", "create", "certificates come from cert-manager"),
    ("certificates", "delete", "they did until now"),
    ("certificates", "get", "certificates come from cert-manager"),
    ("certificates", "list", "the operator keeps certificates"),
    ("certificates", "patch", "certificates come from cert-manager"),
    ("configmaps", "delete", "something optional is switched off"),
    ("jobs", "delete", "a restore is not wanted any more"),
    ("leases", "create", "the chart makes it; without the chart the operator does"),
    ("networkpolicies", "delete", "the policy is switched off"),
    ("persistentvolumeclaims", "delete", "a member left, and its volume is not kept"),
    ("persistentvolumeclaims", "get", "a volume is looked at again before it is deleted"),
    ("persistentvolumeclaims", "patch", "volumes grow, where the storage class lets them"),
    ("poddisruptionbudgets", "delete", "the cluster has one node only"),
    ("podmonitors", "create", "the cluster has the PodMonitor kind"),
    ("podmonitors", "delete", "monitoring is switched off"),
    ("podmonitors", "get", "the cluster has the PodMonitor kind"),
    ("podmonitors", "list", "the cluster has the PodMonitor kind"),
    ("podmonitors", "patch", "the cluster has the PodMonitor kind"),
    ("pods", "delete", "an eviction cannot be had"),
    ("services", "delete", "a data center is removed"),
];

/// Granted because OwnerReferencesPermissionEnforcement requires it for changing an owner. The
/// operator must never make this call.
fn is_only_for_admission((_, resource, verb): &Permission) -> bool {
    ["secrets", "serviceaccounts"].contains(&resource.as_str()) && verb == "delete"
}

fn as_string(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_string()
}

fn as_strings(value: &Value) -> Vec<String> {
    value.as_array().into_iter().flatten().map(as_string).collect()
}

/// Returns whether a role is for the users of a namespace rather than for the operator.
fn is_user_role(role: &Value) -> bool {
    let labels = role["metadata"]["labels"].as_object();
    labels.is_some_and(|labels| labels.keys().any(|label| label.contains("/aggregate-to-")))
}

/// Returns the permissions that the chart grants the operator in all its Roles and ClusterRoles.
fn granted_permissions() -> BTreeSet<Permission> {
    let chart = repo_root().join("charts/kvasir-operator");
    let rendered = helm(&["template", OPERATOR, chart.to_str().expect("a path in UTF-8")]).out;
    let dry = ["create", "--dry-run=client", "--validate=false", "-o", "json", "-f", "-"];
    let output = command("kubectl", &dry, &rendered);
    assert!(output.ok, "{}", output.err);
    let objects = serde_json::Deserializer::from_str(&output.out).into_iter::<Value>();
    let objects: Vec<Value> = objects.map(|o| o.expect("JSON")).collect();
    let all = objects.iter().flat_map(|o| match o["items"].as_array() {
        Some(items) => items.clone(),
        None => vec![o.clone()],
    });
    let mut permissions = BTreeSet::new();
    for role in all.filter(|o| as_string(&o["kind"]).ends_with("Role") && !is_user_role(o)) {
        for rule in role["rules"].as_array().into_iter().flatten() {
            for group in as_strings(&rule["apiGroups"]) {
                for resource in as_strings(&rule["resources"]) {
                    for verb in as_strings(&rule["verbs"]) {
                        permissions.insert((group.clone(), resource.clone(), verb));
                    }
                }
            }
        }
    }
    assert!(!permissions.is_empty(), "the chart renders no Role");
    permissions
}

/// Returns the number of calls per permission, and the permissions whose calls were forbidden.
fn used_permissions() -> (BTreeMap<Permission, usize>, BTreeSet<Permission>) {
    let audit_log =
        operator_calls().expect("only the API server of tests/kube/up has an audit log");
    let (mut calls, mut forbidden) = (BTreeMap::new(), BTreeSet::new());
    for call in audit_log {
        let object = &call["objectRef"];
        let mut resource = as_string(&object["resource"]);
        if let Some(sub) = object["subresource"].as_str() {
            resource = format!("{resource}/{sub}");
        }
        let permission = (as_string(&object["apiGroup"]), resource, as_string(&call["verb"]));
        if call["responseStatus"]["code"] == 403 {
            forbidden.insert(permission.clone());
        }
        if permission.2 == "patch" {
            // Applying a new object needs both `patch` and `create`, but is logged only as a patch.
            calls
                .entry((permission.0.clone(), permission.1.clone(), "create".to_string()))
                .or_insert(0);
        }
        *calls.entry(permission).or_insert(0) += 1;
    }
    (calls, forbidden)
}

#[test]
#[ignore = "needs the other scenarios to have run: tests/run kube"]
fn role_covers_every_call() {
    let granted = granted_permissions();
    let (calls, forbidden) = used_permissions();
    for ((group, resource, verb), times) in &calls {
        println!("{times:>6}  {verb} {resource}.{group}");
    }
    assert!(!calls.is_empty(), "no call of the operator is on record");
    assert!(!calls.keys().any(is_only_for_admission), "the operator deleted a Secret");
    // A granted call can also be forbidden, if Helm deletes the Role before the operator's pod.
    let uncovered: Vec<&Permission> = forbidden.difference(&granted).collect();
    assert!(uncovered.is_empty(), "calls that its Role does not cover: {uncovered:?}");
}

#[test]
#[ignore = "needs lifecycle, gitops, gone and guide to have run: tests/run kube"]
fn role_grants_nothing_unused() {
    let (granted, (calls, _)) = (granted_permissions(), used_permissions());
    let excused = |permission: &&Permission| {
        is_only_for_admission(permission)
            || RARELY_USED
                .iter()
                .any(|(name, verb, _)| *name == permission.1 && *verb == permission.2)
    };
    let unused: Vec<&Permission> =
        granted.iter().filter(|r| !calls.contains_key(*r)).filter(|r| !excused(r)).collect();
    assert!(unused.is_empty(), "rights that no call uses: {unused:?}");
}
