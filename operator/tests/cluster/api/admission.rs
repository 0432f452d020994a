//! Admission checks: the validation rules of built-in kinds that an operator could violate.

use k8s_openapi::api::apps::v1::StatefulSet;
use serde_json::{Value, json};

use super::failure::{ApiError, ApiResult};
use super::kinds::Kind;

/// Fields of a StatefulSet's spec that may change after its creation.
const MUTABLE_FIELDS: &[&str] = &[
    "replicas",
    "ordinals",
    "template",
    "updateStrategy",
    "persistentVolumeClaimRetentionPolicy",
    "minReadySeconds",
    "revisionHistoryLimit",
];

pub const NON_EXPANDABLE_CLASS: &str = "fixed";

/// Rejects an object that a real API server would reject.
pub fn admit(kind: Kind, before: Option<&Value>, after: &Value) -> ApiResult<()> {
    let mut labels = after["metadata"]["labels"].as_object().into_iter().flatten();
    if let Some((_, value)) = labels.find(|(_, value)| value.to_string().contains('@')) {
        return Err(ApiError::invalid(format!("metadata.labels: Invalid value: {value}")));
    }
    match kind.name {
        "StatefulSet" => admit_stateful_set(before, after),
        "PersistentVolumeClaim" => admit_pvc(before, after),
        _ => Ok(()),
    }
}

/// Rejects an apply with unknown fields, with status 500 as the real server does. Only StatefulSets
/// are checked, because `spec.podTemplate` lets users add fields to them.
pub fn check_schema(kind: Kind, patch: &Value) -> ApiResult<()> {
    if kind.name != "StatefulSet" {
        return Ok(());
    }
    let parsed = serde_json::from_value::<StatefulSet>(patch.clone());
    let unknown = match parsed {
        Ok(parsed) => find_undeclared_field("", patch, &json!(parsed)),
        Err(error) => Some(error.to_string()),
    };
    let Some(reason) = unknown else { return Ok(()) };
    let subject = "default/demo-default; apps/v1, Kind=StatefulSet";
    let message = format!("failed to create typed patch object ({subject}): {reason}");
    Err(ApiError::new(500, "", message))
}

/// Finds the first field that is in `submitted` but not in `parsed`.
fn find_undeclared_field(path: &str, submitted: &Value, parsed: &Value) -> Option<String> {
    match (submitted, parsed) {
        (Value::Object(submitted), Value::Object(parsed)) => {
            submitted.iter().find_map(|(name, value)| {
                let path = format!("{path}.{name}");
                match parsed.get(name) {
                    Some(parsed) => find_undeclared_field(&path, value, parsed),
                    None if value.is_null() => None,
                    None => Some(format!("{path}: field not declared in schema")),
                }
            })
        }
        (Value::Array(submitted), Value::Array(parsed)) => {
            let mut items = submitted.iter().zip(parsed).enumerate();
            items.find_map(|(at, (submitted, parsed))| {
                find_undeclared_field(&format!("{path}[{at}]"), submitted, parsed)
            })
        }
        _ => None,
    }
}

fn admit_stateful_set(before: Option<&Value>, after: &Value) -> ApiResult<()> {
    let spec = &after["spec"];
    let wanted = &spec["selector"]["matchLabels"];
    let labels = &spec["template"]["metadata"]["labels"];
    let selects = wanted.as_object().is_some_and(|wanted| {
        !wanted.is_empty() && wanted.iter().all(|(name, value)| labels.get(name) == Some(value))
    });
    if !selects {
        return Err(ApiError::invalid("spec.selector does not match the labels of the template"));
    }
    let Some(before) = before.and_then(|before| before["spec"].as_object()) else { return Ok(()) };
    let fixed = before.iter().filter(|(name, _)| !MUTABLE_FIELDS.contains(&name.as_str()));
    for (name, value) in fixed {
        if spec.get(name) != Some(value) {
            return Err(ApiError::invalid(format!("spec.{name} of a StatefulSet is immutable")));
        }
    }
    Ok(())
}

fn admit_pvc(before: Option<&Value>, after: &Value) -> ApiResult<()> {
    let Some(before) = before else { return Ok(()) };
    let field = "storageClassName";
    if before["spec"][field] != after["spec"][field] {
        return Err(ApiError::invalid("spec.storageClassName of a claim is immutable"));
    }
    let size = |pvc: &Value| pvc["spec"]["resources"]["requests"]["storage"].clone();
    if before["spec"][field] == NON_EXPANDABLE_CLASS && size(before) != size(after) {
        let reason = "the storageclass that provisions the pvc must support resize";
        return Err(ApiError::new(403, "Forbidden", reason));
    }
    Ok(())
}
