//! Normalizes objects as the API server does. Built-in kinds pass through Go structs, which omit
//! many zero values and write quantities in canonical form. Custom resources are stored unchanged.

use kvasir_operator::render::compare::parse_quantity;
use serde_json::{Map, Value, json};

use super::kinds::Kind;

/// Numbers and flags that are omitted at zero. Others, such as `runAsUser`, distinguish zero from
/// unset.
const OMITTED_AT_ZERO: &[&str] = &[
    "failureThreshold",
    "hostIPC",
    "hostNetwork",
    "hostPID",
    "hostPort",
    "initialDelaySeconds",
    "minReadySeconds",
    "periodSeconds",
    "publishNotReadyAddresses",
    "readOnly",
    "stdin",
    "stdinOnce",
    "successThreshold",
    "timeoutSeconds",
    "tty",
];
/// String maps, which are stored unchanged.
const STRING_MAPS: &[&str] = &["annotations", "labels", "matchLabels", "nodeSelector"];
const QUANTITY_MAPS: &[&str] = &["capacity", "limits", "requests"];

pub fn normalize(kind: Kind, mut object: Value) -> Value {
    if kind.group != "kvasir.dev"
        && let Some(spec) = object.get_mut("spec")
    {
        *spec = normalize_value("spec", spec);
    }
    object
}

fn normalize_value(name: &str, value: &Value) -> Value {
    match value {
        Value::Object(_) if STRING_MAPS.contains(&name) => value.clone(),
        Value::Object(quantities) if QUANTITY_MAPS.contains(&name) => {
            quantities.iter().map(|(name, value)| (name.clone(), canonical(value))).collect()
        }
        Value::Object(fields) => {
            let fields =
                fields.iter().map(|(name, value)| (name.clone(), normalize_value(name, value)));
            Value::Object(fields.filter(|(name, value)| !is_omitted(name, value)).collect())
        }
        Value::Array(items) => items.iter().map(|item| normalize_value("", item)).collect(),
        value if name == "sizeLimit" => canonical(value),
        value => value.clone(),
    }
}

fn is_omitted(name: &str, value: &Value) -> bool {
    match value {
        Value::Bool(false) => OMITTED_AT_ZERO.contains(&name),
        Value::Number(number) => number.as_i64() == Some(0) && OMITTED_AT_ZERO.contains(&name),
        Value::String(text) => text.is_empty() && name != "storageClassName",
        Value::Array(items) => items.is_empty(),
        Value::Object(fields) => {
            fields.is_empty() && (STRING_MAPS.contains(&name) || QUANTITY_MAPS.contains(&name))
        }
        _ => false,
    }
}

/// Formats a quantity with the largest unit that gives an integer.
fn canonical(value: &Value) -> Value {
    const BINARY: [(&str, u32); 6] =
        [("Ei", 60), ("Pi", 50), ("Ti", 40), ("Gi", 30), ("Mi", 20), ("Ki", 10)];
    const DECIMAL: [(&str, u32); 8] =
        [("E", 21), ("P", 18), ("T", 15), ("G", 12), ("M", 9), ("k", 6), ("", 3), ("m", 0)];
    let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    let Some(amount) = parse_quantity(&text) else { return value.clone() };
    let binary = BINARY.iter().map(|(unit, power)| (*unit, 1_000_u128 << power));
    let decimal = DECIMAL.iter().map(|(unit, power)| (*unit, 10_u128.pow(*power)));
    let mut units = binary.filter(|_| text.ends_with('i')).chain(decimal);
    match units.find(|(_, scale)| amount > 0 && amount.is_multiple_of(*scale)) {
        Some((unit, scale)) => json!(format!("{}{unit}", amount / scale)),
        None => json!("0"),
    }
}

#[test]
fn normalization_matches_kubernetes() {
    let normalized = |field: &str, value: Value| {
        let spec = Map::from_iter([(field.to_owned(), value)]);
        let object = normalize(super::by_plural("statefulsets"), json!({"spec": spec}));
        object["spec"].get(field).cloned()
    };
    assert_eq!(normalized("readOnly", json!(false)), None);
    assert_eq!(normalized("initialDelaySeconds", json!(0)), None);
    assert_eq!(normalized("runAsUser", json!(0)), Some(json!(0)));
    assert_eq!(normalized("enableServiceLinks", json!(false)), Some(json!(false)));
    for (input, canonical) in [
        ("1024Mi", "1Gi"),
        ("1.5Gi", "1536Mi"),
        ("1000m", "1"),
        ("0.5", "500m"),
        ("2500M", "2500M"),
        ("0", "0"),
    ] {
        assert_eq!(normalized("sizeLimit", json!(input)), Some(json!(canonical)), "{input}");
        let limits = normalized("limits", json!({"memory": input}));
        assert_eq!(limits, Some(json!({"memory": canonical})));
    }
}
