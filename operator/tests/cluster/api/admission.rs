//! What the API server refuses before it stores: the rules of real kinds that an operator can break.

use k8s_openapi::api::apps::v1::StatefulSet;
use serde_json::{Value, json};

use super::failure::{Answer, Failure};
use super::kinds::Kind;

/// Fields of a StatefulSet's spec that may change after its creation.
const MUTABLE: &[&str] = &[
    "replicas",
    "ordinals",
    "template",
    "updateStrategy",
    "persistentVolumeClaimRetentionPolicy",
    "minReadySeconds",
    "revisionHistoryLimit",
];

/// The storage class whose volumes do not grow.
pub const FIXED: &str = "fixed";

/// Refuses what a real API server would.
pub fn admit(kind: Kind, before: Option<&Value>, after: &Value) -> Answer<()> {
    let mut labels = after["metadata"]["labels"].as_object().into_iter().flatten();
    if let Some((_, value)) = labels.find(|(_, value)| value.to_string().contains('@')) {
        return Err(Failure::invalid(format!("metadata.labels: Invalid value: {value}")));
    }
    match kind.name {
        "StatefulSet" => stateful_set(before, after),
        "PersistentVolumeClaim" => claim(before, after),
        _ => Ok(()),
    }
}

/// Refuses an apply with fields that the kind does not have; of StatefulSets, where people may write some.
/// The real one answers 500 and a plain message too.
pub fn typed(kind: Kind, patch: &Value) -> Answer<()> {
    if kind.name != "StatefulSet" {
        return Ok(());
    }
    let read = serde_json::from_value::<StatefulSet>(patch.clone());
    let unknown = match read {
        Ok(read) => undeclared("", patch, &json!(read)),
        Err(error) => Some(error.to_string()),
    };
    let Some(why) = unknown else { return Ok(()) };
    let about = "default/demo-default; apps/v1, Kind=StatefulSet";
    let message = format!("failed to create typed patch object ({about}): {why}");
    Err(Failure::new(500, "", message))
}

/// The first field that was given and not read.
fn undeclared(path: &str, given: &Value, read: &Value) -> Option<String> {
    match (given, read) {
        (Value::Object(given), Value::Object(read)) => given.iter().find_map(|(name, value)| {
            let path = format!("{path}.{name}");
            match read.get(name) {
                Some(read) => undeclared(&path, value, read),
                None if value.is_null() => None,
                None => Some(format!("{path}: field not declared in schema")),
            }
        }),
        (Value::Array(given), Value::Array(read)) => {
            let mut items = given.iter().zip(read).enumerate();
            items.find_map(|(at, (given, read))| undeclared(&format!("{path}[{at}]"), given, read))
        }
        _ => None,
    }
}

fn stateful_set(before: Option<&Value>, after: &Value) -> Answer<()> {
    let spec = &after["spec"];
    let wanted = &spec["selector"]["matchLabels"];
    let labels = &spec["template"]["metadata"]["labels"];
    let selects = wanted.as_object().is_some_and(|wanted| {
        !wanted.is_empty() && wanted.iter().all(|(name, value)| labels.get(name) == Some(value))
    });
    if !selects {
        return Err(Failure::invalid("spec.selector does not match the labels of the template"));
    }
    let Some(before) = before.and_then(|before| before["spec"].as_object()) else { return Ok(()) };
    let fixed = before.iter().filter(|(name, _)| !MUTABLE.contains(&name.as_str()));
    for (name, value) in fixed {
        if spec.get(name) != Some(value) {
            return Err(Failure::invalid(format!("spec.{name} of a StatefulSet is immutable")));
        }
    }
    Ok(())
}

fn claim(before: Option<&Value>, after: &Value) -> Answer<()> {
    let Some(before) = before else { return Ok(()) };
    let field = "storageClassName";
    if before["spec"][field] != after["spec"][field] {
        return Err(Failure::invalid("spec.storageClassName of a claim is immutable"));
    }
    let size = |claim: &Value| claim["spec"]["resources"]["requests"]["storage"].clone();
    if before["spec"][field] == FIXED && size(before) != size(after) {
        let why = "the storageclass that provisions the pvc must support resize";
        return Err(Failure::new(403, "Forbidden", why));
    }
    Ok(())
}
