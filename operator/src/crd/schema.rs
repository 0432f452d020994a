//! Hand-written schemas, for types whose derived schemas are too permissive or too large.

use schemars::{Schema, SchemaGenerator, json_schema};
use serde_json::json;

const QUANTITY: &str = r"^[0-9]+(\.[0-9]+)?(m|k|Ki|M|Mi|G|Gi|T|Ti|P|Pi|E|Ei)?$";

/// A quantity such as `20Gi` or `500m`. Replaces the standard schema, whose description is 2 KB.
pub fn quantity(_: &mut SchemaGenerator) -> Schema {
    json_schema!({
        "x-kubernetes-int-or-string": true,
        "maxLength": 32,
        "pattern": QUANTITY,
    })
}

/// Resource quantities by name, such as `{cpu: 0.5, memory: 1Gi}`.
///
/// A CRD has no type for "number or string", so a quantity has none. Bounds that nothing can meet
/// exclude the other types, which the operator could not parse.
pub fn amounts(_: &mut SchemaGenerator) -> Schema {
    let amount = json!({
        "description": "A number, or a quantity such as 500m or 2Gi.",
        "x-kubernetes-preserve-unknown-fields": true,
        "minimum": 0,
        "maxLength": 32,
        "pattern": QUANTITY,
        "not": {"enum": [true, false]},
        "minItems": 1, "maxItems": 0,
        "minProperties": 1, "maxProperties": 0,
    });
    json_schema!({"type": "object", "maxProperties": 8, "additionalProperties": amount})
}

/// A consistency level: a number of replicas or a name.
pub fn level(_: &mut SchemaGenerator) -> Schema {
    json_schema!({
        "x-kubernetes-int-or-string": true,
        "minimum": 1,
        "maximum": 56,
        "maxLength": 12,
        "pattern": "^(one|quorum|all|local_one|local_quorum|each_quorum)$",
    })
}

/// An object whose fields are preserved without validation.
pub fn free_form(_: &mut SchemaGenerator) -> Schema {
    json_schema!({"type": "object", "x-kubernetes-preserve-unknown-fields": true, "default": {}})
}

/// Labels that the API server would accept on any object.
pub fn labels(_: &mut SchemaGenerator) -> Schema {
    let pattern = "^([A-Za-z0-9]([-A-Za-z0-9_.]*[A-Za-z0-9])?)?$";
    metadata_map("a-z", &json_schema!({"type": "string", "maxLength": 63, "pattern": pattern}))
}

/// Annotations that the API server would accept. Unlike labels, they allow capitals in key
/// prefixes.
pub fn annotations(_: &mut SchemaGenerator) -> Schema {
    metadata_map("A-Za-z", &json_schema!({"type": "string"}))
}

fn metadata_map(prefix_letters: &str, value: &Schema) -> Schema {
    let part = format!("[{prefix_letters}0-9]([-{prefix_letters}0-9]*[{prefix_letters}0-9])?");
    let name = "[A-Za-z0-9]([-A-Za-z0-9_.]{0,61}[A-Za-z0-9])?";
    json_schema!({
        "type": "object",
        "maxProperties": 32,
        "default": {},
        "additionalProperties": value,
        "x-kubernetes-validations": [{
            "rule": format!("self.all(key, key.matches('^({part}([.]{part})*/)?{name}$'))"),
            "message": "a key must be a name of up to 63 letters, digits, -, _ and ., with an optional \
                prefix such as example.org/",
        }],
    })
}

/// The `atomic` setting. It has no type, because YAML reads an unquoted `off` as false.
pub fn atomic(_: &mut SchemaGenerator) -> Schema {
    json_schema!({
        "x-kubernetes-preserve-unknown-fields": true,
        "enum": ["off", "conditional", "all", false],
    })
}

/// Prometheus relabeling rules, preserved without validation.
pub fn rules(_: &mut SchemaGenerator) -> Schema {
    json_schema!({
        "type": "array",
        "maxItems": 32,
        "default": [],
        "items": {"type": "object", "x-kubernetes-preserve-unknown-fields": true},
    })
}

pub fn peers(_: &mut SchemaGenerator) -> Schema {
    let selector = |description: &str| {
        json_schema!({
            "description": description, "type": "object", "x-kubernetes-preserve-unknown-fields": true,
        })
    };
    json_schema!({
        "type": "array",
        "maxItems": 32,
        "default": [],
        "items": {
            "type": "object",
            "minProperties": 1,
            "properties": {
                "podSelector": selector("Selects pods by label, in this namespace or in those matched by \
                     namespaceSelector."),
                "namespaceSelector": selector("Selects namespaces by label. Without podSelector, all their pods match."),
                "ipBlock": {
                    "description": "Selects an IP range. Cannot be combined with podSelector or \
                         namespaceSelector.",
                    "type": "object",
                    "required": ["cidr"],
                    "properties": {
                        "cidr": {"description": "IP range in CIDR notation, such as 10.0.0.0/8.", "type": "string", "maxLength": 64},
                        "except": {
                            "description": "IP ranges to exclude from cidr.",
                            "type": "array",
                            "maxItems": 32,
                            "items": {"type": "string", "maxLength": 64},
                        },
                    },
                },
            },
        },
    })
}
