//! Labels and annotations of Secrets and PVCs.
//!
//! Other objects get theirs by server-side apply. The operator may not patch Secrets, and PVCs are
//! created by their StatefulSet, so here an annotation records which keys came from the spec. Only
//! those are removed when they leave it; what others add stays.

use serde_json::{Map, Value, json};

use super::{compare, names};
use crate::crd::ObjectMetadata;

const PARTS: [&str; 2] = ["labels", "annotations"];

/// Adds entries to an object and records their keys. Invalid ones are left out, since a Secret that
/// cannot be created would block revocations; the other objects report them.
pub fn add(object: &mut Value, sources: &[&ObjectMetadata]) {
    let mut record = Vec::new();
    for given in sources {
        for (part, entries) in PARTS.into_iter().zip([&given.labels, &given.annotations]) {
            for (key, value) in entries {
                if !is_reserved(key) && is_valid(part, key, value) {
                    object["metadata"][part][key] = json!(value);
                    record.push(format!("{part}:{key}"));
                }
            }
        }
    }
    if !record.is_empty() {
        object["metadata"]["annotations"][names::ADDED_METADATA] = json!(record.join(","));
    }
}

/// Whether the operator identifies its objects by this key.
pub fn is_reserved(key: &str) -> bool {
    let known = ["name", "instance", "managed-by"];
    key.starts_with("kvasir.dev/")
        || key.strip_prefix("app.kubernetes.io/").is_some_and(|last| known.contains(&last))
}

/// The syntax that Kubernetes requires. The CRDs enforce it, but not on objects stored before 0.8.
fn is_valid(part: &str, key: &str, value: &str) -> bool {
    let is_word = |text: &str, inner: &str| {
        let is_edge = |c: char| c.is_ascii_alphanumeric();
        text.starts_with(is_edge)
            && text.ends_with(is_edge)
            && text.chars().all(|c| is_edge(c) || inner.contains(c))
    };
    let is_name = |text: &str| text.len() <= 63 && is_word(text, "-_.");
    let (prefix, name) = key.split_once('/').unwrap_or(("none", key));
    let is_label_valid =
        !prefix.contains(char::is_uppercase) && (value.is_empty() || is_name(value));
    prefix.len() <= 253
        && prefix.split('.').all(|word| is_word(word, "-"))
        && is_name(name)
        && (part != "labels" || is_label_valid)
}

/// The merge patch that gives a live object the labels and annotations of `wanted`, if it needs one.
pub fn patch(live: &Value, wanted: &Value) -> Option<Value> {
    let (live, wanted) = (&live["metadata"], &wanted["metadata"]);
    let mut patch = Value::Null;
    let record = live["annotations"][names::ADDED_METADATA].as_str().unwrap_or_default();
    let recorded = record.split(',').filter_map(|entry| entry.split_once(':'));
    for (part, key) in recorded.chain([("annotations", names::ADDED_METADATA)]) {
        if live[part][key].is_string() && wanted[part][key].is_null() {
            patch[part][key] = Value::Null;
        }
    }
    for part in PARTS {
        for (key, value) in wanted[part].as_object().into_iter().flatten() {
            if live[part][key] != *value {
                patch[part][key] = value.clone();
            }
        }
    }
    (!patch.is_null()).then_some(patch)
}

/// The same for a Secret, whose controller and instance label are also set or removed.
pub fn secret_patch(live: &Value, wanted: &Value) -> Option<Value> {
    let mut patch = patch(live, wanted);
    let instance = |object: &Value| object["metadata"]["labels"][names::INSTANCE].is_string();
    if instance(live) && !instance(wanted) {
        patch.get_or_insert_default()["labels"][names::INSTANCE] = Value::Null;
    }
    if compare::controller(live) != compare::controller(wanted) {
        let owners = |object: &Value| {
            object["metadata"]["ownerReferences"].as_array().cloned().unwrap_or_default()
        };
        let others = owners(live).into_iter().filter(|owner| owner["controller"] != true);
        patch.get_or_insert_default()["ownerReferences"] = others.chain(owners(wanted)).collect();
    }
    patch
}

/// Applies a JSON merge patch.
pub fn merge(target: &mut Value, patch: &Value) {
    let Some(fields) = patch.as_object() else { return *target = patch.clone() };
    let mut merged = target.as_object_mut().map_or_else(Map::new, std::mem::take);
    for (name, value) in fields {
        match value {
            Value::Null => drop(merged.remove(name)),
            value => merge(merged.entry(name).or_insert(Value::Null), value),
        }
    }
    *target = merged.into();
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn syntax_is_that_of_kubernetes() {
        for (key, value) in [("a", ""), ("example.org/Cost_center", "a.B-1")] {
            assert!(is_valid("labels", key, value), "{key}");
        }
        let long = "a".repeat(64);
        for key in ["", "/a", "a/", "a/b/c", "a b", "a..b/c", "-a", &long] {
            assert!(!is_valid("annotations", key, ""), "{key}");
        }
        for (key, value) in [("a", "team@example.org"), ("a", &long), ("Example.org/a", "")] {
            assert!(
                !is_valid("labels", key, value) && is_valid("annotations", key, value),
                "{key}"
            );
        }
    }
}
