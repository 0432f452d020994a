//! Detects whether a live object differs from the rendered one, to avoid needless writes.
//!
//! Equality does not work, because the API server fills in defaults and other controllers add
//! fields. Instead, an object is unchanged if either of these holds:
//! - It contains every rendered value.
//! - `managedFields` shows that the operator still owns every rendered field; any other writer
//!   would have taken ownership. This covers values that the API server normalizes, such as an
//!   omitted `readOnly: false`.
//!
//! Neither detects a field that is no longer rendered, so the hash annotation must match too.

use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use serde_json::Value;

use super::{names, overlay};
use crate::crd::KVCluster;

/// Whether the object must be applied again.
pub fn differs(live: &Value, rendered: &Value) -> bool {
    let hash = |object: &Value| object["metadata"]["annotations"][names::RENDERED].clone();
    hash(live) != hash(rendered)
        || !(contains_all("", live, rendered) || owns_all_fields(live, rendered))
}

pub fn controller_uid(object: &Value) -> Option<&str> {
    let owners = object["metadata"]["ownerReferences"].as_array()?;
    owners.iter().find(|owner| owner["controller"] == true)?["uid"].as_str()
}

/// Whether a live object has a different controller, or has none and lacks the cluster's label.
pub fn has_other_owner(cluster: &KVCluster, live: &Value) -> bool {
    match controller_uid(live) {
        Some(uid) => cluster.metadata.uid.as_deref() != Some(uid),
        None => live["metadata"]["labels"][names::CLUSTER] != names::cluster(cluster),
    }
}

/// Whether a `managedFields` entry records the operator's apply of the main resource.
pub fn is_operator_entry(entry: &Value) -> bool {
    let subresource = entry["subresource"].as_str().unwrap_or_default();
    entry["manager"] == names::MANAGER && entry["operation"] == "Apply" && subresource.is_empty()
}

fn owns_all_fields(live: &Value, rendered: &Value) -> bool {
    let entries = live["metadata"]["managedFields"].as_array();
    let Some(own_entry) = entries.into_iter().flatten().find(|entry| is_operator_entry(entry))
    else {
        return false;
    };
    let mut wanted = rendered.clone();
    // The fields that identify an object have no manager.
    for (pointer, names) in [("", ["apiVersion", "kind"]), ("/metadata", ["name", "namespace"])] {
        if let Some(fields) = wanted.pointer_mut(pointer).and_then(Value::as_object_mut) {
            fields.retain(|field, _| !names.contains(&field.as_str()));
        }
    }
    owns(&own_entry["fieldsV1"], &wanted)
}

/// Whether the `fieldsV1` tree `fields` covers all of `wanted`. A leaf covers its whole value.
fn owns(fields: &Value, wanted: &Value) -> bool {
    let Some(fields) = fields.as_object() else { return false };
    if fields.is_empty() {
        return true;
    }
    match wanted {
        Value::Object(wanted) => wanted.iter().all(|(name, value)| {
            let children = fields.get(&format!("f:{name}"));
            is_empty(value) || children.is_some_and(|children| owns(children, value))
        }),
        Value::Array(items) => items.iter().all(|item| {
            fields.iter().any(|(name, children)| matches_item(name, item) && owns(children, item))
        }),
        _ => false,
    }
}

/// Whether a `managedFields` key refers to this list item, by key fields (`k:`) or by value (`v:`).
/// A key field may be missing from the item, because the API server defaults it.
fn matches_item(name: &str, item: &Value) -> bool {
    let parsed = |text: &str| serde_json::from_str::<Value>(text).ok();
    if let Some(Value::Object(keys)) = name.strip_prefix("k:").and_then(parsed) {
        return keys.iter().all(|(key, value)| item.get(key).is_none_or(|actual| actual == value));
    }
    name.strip_prefix("v:").and_then(parsed).is_some_and(|value| value == *item)
}

/// Whether `live` contains all of `wanted`, except empty values, which the API server drops.
fn contains_all(field: &str, live: &Value, wanted: &Value) -> bool {
    match (live, wanted) {
        (Value::Object(live), Value::Object(wanted)) => wanted.iter().all(|(key, value)| {
            let is_quantity = matches!(field, "requests" | "limits");
            match live.get(key) {
                Some(actual) if is_quantity => same_quantity(actual, value),
                Some(actual) => contains_all(key, actual, value),
                None => is_empty(value),
            }
        }),
        (Value::Array(live), Value::Array(wanted)) => {
            let key = overlay::merge_key(field);
            if wanted.iter().all(|item| item.get(key).is_some()) {
                wanted.iter().all(|item| {
                    live.iter()
                        .any(|actual| actual[key] == item[key] && contains_all("", actual, item))
                })
            } else {
                live.len() == wanted.len()
                    && live.iter().zip(wanted).all(|(actual, item)| contains_all("", actual, item))
            }
        }
        (live, wanted) => live == wanted || (live.is_null() && is_empty(wanted)),
    }
}

fn is_empty(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::String(text) => text.is_empty(),
        Value::Array(items) => items.is_empty(),
        Value::Object(fields) => fields.values().all(is_empty),
        Value::Bool(_) | Value::Number(_) => false,
    }
}

fn same_quantity(left: &Value, right: &Value) -> bool {
    let text = |value: &Value| match value {
        Value::String(text) => text.clone(),
        right => right.to_string(),
    };
    let (left, right) = (text(left), text(right));
    left == right || parse_quantity(&left).is_some_and(|left| Some(left) == parse_quantity(&right))
}

/// Whether `left` is more than `right`. False if either cannot be parsed.
pub fn exceeds(left: &Quantity, right: &Quantity) -> bool {
    parse_quantity(&left.0).zip(parse_quantity(&right.0)).is_some_and(|(left, right)| left > right)
}

/// Parses a Kubernetes quantity into thousandths. Returns `None` for unsupported formats.
pub fn parse_quantity(text: &str) -> Option<u128> {
    let unit_start = text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len());
    let (number, unit) = text.split_at(unit_start);
    let scale: u128 = match unit {
        "m" => 1,
        "" => 1_000,
        "k" => 1_000_000,
        "M" => 1_000_000_000,
        "G" => 1_000_000_000_000,
        "T" => 1_000_000_000_000_000,
        "P" => 1_000_000_000_000_000_000,
        "E" => 1_000_000_000_000_000_000_000,
        "Ki" => 1_000 << 10,
        "Mi" => 1_000 << 20,
        "Gi" => 1_000 << 30,
        "Ti" => 1_000 << 40,
        "Pi" => 1_000 << 50,
        "Ei" => 1_000 << 60,
        _ => return None,
    };
    let (integer, fraction) = number.split_once('.').unwrap_or((number, ""));
    let mut value = integer.parse::<u128>().ok()?.checked_mul(scale)?;
    let mut digit_scale = scale;
    for digit in fraction.chars() {
        digit_scale /= 10;
        value = value.checked_add(u128::from(digit.to_digit(10)?) * digit_scale)?;
    }
    Some(value)
}
