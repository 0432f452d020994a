//! Manages the labels and annotations of Secrets and PVCs.
//!
//! Other objects get theirs by server-side apply. The operator may not patch Secrets, and PVCs are
//! created by their StatefulSet, so here an annotation records which keys came from the spec. Only
//! those keys are removed when the spec drops them; keys that others add are kept.

use serde_json::{Map, Value, json};

use super::{compare, names};
use crate::crd::ObjectMetadata;
use crate::migrate;

const SECTIONS: [&str; 2] = ["labels", "annotations"];

/// Adds labels and annotations to an object and records their keys. Skips invalid ones, because a
/// Secret that cannot be created would block revocations. They are still reported, since the API
/// server rejects them on the other objects.
pub fn add(object: &mut Value, sources: &[&ObjectMetadata]) {
    let mut record = Vec::new();
    for source in sources {
        for (section, entries) in SECTIONS.into_iter().zip([&source.labels, &source.annotations]) {
            for (key, value) in entries {
                if !is_reserved(key) && migrate::is_valid_metadata(section, key, value) {
                    object["metadata"][section][key] = json!(value);
                    record.push(format!("{section}:{key}"));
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

/// Returns the merge patch, if any, that gives `live` the labels and annotations of `wanted`.
pub fn patch(live: &Value, wanted: &Value) -> Option<Value> {
    let (live, wanted) = (&live["metadata"], &wanted["metadata"]);
    let mut patch = Value::Null;
    let record = live["annotations"][names::ADDED_METADATA].as_str().unwrap_or_default();
    let recorded = record.split(',').filter_map(|entry| entry.split_once(':'));
    for (section, key) in recorded.chain([("annotations", names::ADDED_METADATA)]) {
        if live[section][key].is_string() && wanted[section][key].is_null() {
            patch[section][key] = Value::Null;
        }
    }
    for section in SECTIONS {
        for (key, value) in wanted[section].as_object().into_iter().flatten() {
            if live[section][key] != *value {
                patch[section][key] = value.clone();
            }
        }
    }
    (!patch.is_null()).then_some(patch)
}

/// Like [`patch`], but also sets or removes a Secret's controller and instance label.
pub fn secret_patch(live: &Value, wanted: &Value) -> Option<Value> {
    let mut patch = patch(live, wanted);
    let instance = |object: &Value| object["metadata"]["labels"][names::INSTANCE].is_string();
    if instance(live) && !instance(wanted) {
        patch.get_or_insert_default()["labels"][names::INSTANCE] = Value::Null;
    }
    if compare::controller_uid(live) != compare::controller_uid(wanted) {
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
