//! Merges `spec.podTemplate` into the template that the operator renders.
//!
//! `k8s_openapi::DeepMerge` would change users' pods. It replaces `nodeSelector` as a whole, which
//! drops a rack's zone, and merges ports by number instead of by name. Its types also discard the
//! fields of a newer Kubernetes, and misspelt ones, before the API server can judge them.

use serde_json::Value;

/// Merges `patch` into `base`: objects by field, lists by [`merge_key`]. Other values are replaced.
pub fn overlay(base: &mut Value, patch: &Value) {
    match (base, patch) {
        (Value::Object(base), Value::Object(patch)) => {
            for (key, value) in patch {
                match base.get_mut(key) {
                    Some(existing) => overlay_field(key, existing, value),
                    None => {
                        base.insert(key.clone(), value.clone());
                    }
                }
            }
        }
        (base, patch) => *base = patch.clone(),
    }
}

fn overlay_field(field: &str, base: &mut Value, patch: &Value) {
    let (Value::Array(existing), Value::Array(overrides)) = (&mut *base, patch) else {
        return overlay(base, patch);
    };
    let key = merge_key(field);
    let has_keys = |list: &[Value]| list.iter().all(|item| item.get(key).is_some());
    if !has_keys(existing) || !has_keys(overrides) {
        *base = patch.clone();
        return;
    }
    for item in overrides {
        match existing.iter_mut().find(|old| old[key] == item[key]) {
            Some(old) => overlay(old, item),
            None => existing.push(item.clone()),
        }
    }
}

/// Returns the field that identifies the elements of the list `field` in Kubernetes.
pub fn merge_key(field: &str) -> &'static str {
    match field {
        "volumeMounts" => "mountPath",
        "ownerReferences" => "uid",
        _ => "name",
    }
}
