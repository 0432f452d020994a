//! Label and field selectors, as far as the operator and the simulated controllers use them.

use serde_json::Value;

/// Whether an object matches a label selector (`a=b,c!=d,e`) and a field selector.
pub fn matches(object: &Value, labels: &str, fields: &str) -> bool {
    let label = |name: &str| object["metadata"]["labels"].get(name).and_then(Value::as_str);
    let field = |name: &str| object.pointer(&format!("/{}", name.replace('.', "/")));
    matches_all(labels, label) && matches_all(fields, |name| field(name).and_then(Value::as_str))
}

fn matches_all<'a>(selector: &str, value: impl Fn(&str) -> Option<&'a str>) -> bool {
    selector.split(',').filter(|term| !term.is_empty()).all(|term| {
        if let Some((name, wanted)) = term.split_once("!=") {
            value(name) != Some(wanted)
        } else if let Some((name, wanted)) = term.split_once('=') {
            value(name) == Some(wanted.trim_start_matches('='))
        } else if term.contains(['(', ' ', '!']) {
            panic!("the fake API server does not know the selector `{term}`")
        } else {
            value(term).is_some()
        }
    })
}

/// Whether an object matches a selector's `matchLabels`. Unlike in Kubernetes, an empty selector
/// matches nothing, so that a malformed disruption budget does not protect all pods by accident.
pub fn matches_object(object: &Value, selector: &Value) -> bool {
    let Some(wanted) = selector.get("matchLabels").and_then(Value::as_object) else { return false };
    let labels = &object["metadata"]["labels"];
    !wanted.is_empty() && wanted.iter().all(|(name, value)| labels.get(name) == Some(value))
}
