//! Generates the values schema of `kvasir-cluster` from the CRD in `crds/`, so that values are
//! validated as strictly as the resource.
//!
//! With `KVASIR_WRITE=1`, the test writes the schema instead of comparing it.

use serde_json::{Map, Value, json};

use super::{charts_dir, read_text};

/// Required fields for which the chart supplies a default.
const DEFAULTED_BY_CHART: &[&str] = &["clusterName", "image", "storage"];

/// Returns a CRD's schema for `spec`.
fn crd_spec_schema(plural: &str) -> Value {
    let crd: Value = serde_yaml::from_str(&read_text(
        &charts_dir().join(format!("../crds/{plural}.kvasir.dev.yaml")),
    ))
    .expect("YAML");
    crd["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["properties"]["spec"].clone()
}

/// Converts a CRD schema for helm: drops Kubernetes-only keywords and forbids unknown fields.
fn to_helm_schema(schema: &Value) -> Value {
    let Value::Object(fields) = schema else { return schema.clone() };
    let mut generated = Map::new();
    for (keyword, value) in fields {
        match keyword.as_str() {
            // The API server applies defaults and validation rules itself.
            keyword
                if keyword.starts_with("x-kubernetes-")
                    || keyword == "default"
                    || keyword == "format" => {}
            "properties" => {
                let inner = value.as_object().expect("properties are a map");
                let inner = inner.iter().map(|(name, value)| (name.clone(), to_helm_schema(value)));
                generated.insert("properties".to_string(), Value::Object(inner.collect()));
            }
            "items" | "additionalProperties" => {
                drop(generated.insert(keyword.clone(), to_helm_schema(value)))
            }
            _ => drop(generated.insert(keyword.clone(), value.clone())),
        }
    }
    if fields.get("x-kubernetes-int-or-string") == Some(&json!(true)) {
        generated.remove("anyOf");
        generated.insert("type".to_string(), json!(["integer", "string"]));
    }
    // A resource amount. The CRD can exclude the other types only by impossible bounds.
    if !generated.contains_key("type") && generated.contains_key("pattern") {
        for keyword in ["not", "minItems", "maxItems", "minProperties", "maxProperties"] {
            generated.remove(keyword);
        }
        generated.insert("type".to_string(), json!(["number", "string"]));
    }
    let allows_unknown = fields.get("x-kubernetes-preserve-unknown-fields") == Some(&json!(true));
    if generated.contains_key("properties") && !allows_unknown {
        generated.insert("additionalProperties".to_string(), json!(false));
    }
    Value::Object(generated)
}

fn values_schema() -> Value {
    let mut spec = to_helm_schema(&crd_spec_schema("kvclusters"));
    if let Some(required) = spec["required"].as_array_mut() {
        required.retain(|field| !DEFAULTED_BY_CHART.contains(&field.as_str().unwrap_or_default()));
    }
    if let Some(storage) = spec["properties"]["storage"].as_object_mut() {
        storage.remove("required");
    }
    let user = &to_helm_schema(&crd_spec_schema("kvusers"))["properties"];
    let string_map = json!({"type": "object", "additionalProperties": {"type": "string"}});
    json!({
        "$schema": "http://json-schema.org/draft-07/schema#",
        "description": "Generated from the KVCluster CRD by `KVASIR_WRITE=1 cargo test --test suite charts::`.",
        "type": "object",
        "additionalProperties": false,
        "required": ["spec"],
        "properties": {
            "global": {"type": "object", "description": "Set by a parent chart; not used."},
            "name": {"type": "string", "maxLength": 40, "pattern": "^([a-z]([-a-z0-9]*[a-z0-9])?)?$"},
            "labels": string_map,
            "annotations": string_map,
            "keep": {"type": "boolean"},
            "secure": {"type": ["boolean", "null"]},
            "app": {
                "type": "object",
                "additionalProperties": false,
                "properties": {
                    "grants": user["grants"], "token": user["token"],
                    "tokenFrom": user["tokenFrom"], "secretMetadata": user["secretMetadata"],
                }
            },
            "spec": spec,
            "prometheusRule": {
                "type": "object",
                "additionalProperties": false,
                "properties": {"enabled": {"type": "boolean"}, "labels": string_map}
            },
            "dashboard": {
                "type": "object",
                "additionalProperties": false,
                "properties": {"enabled": {"type": "boolean"}, "labels": string_map, "annotations": string_map}
            }
        }
    })
}

#[test]
fn values_schema_matches_the_crd() {
    let path = charts_dir().join("kvasir-cluster/values.schema.json");
    let generated = format!("{}\n", serde_json::to_string_pretty(&values_schema()).expect("JSON"));
    if std::env::var("KVASIR_WRITE").is_ok_and(|write| write == "1") {
        std::fs::write(&path, &generated).expect("written");
    }
    let committed = std::fs::read_to_string(&path).unwrap_or_default();
    let hint = "run `KVASIR_WRITE=1 cargo test --test suite charts::` and commit charts/";
    assert!(committed == generated, "the definition changed: {hint}");
}

#[test]
fn charts_bundle_current_crds_and_workspace_version() {
    for source in std::fs::read_dir(charts_dir().join("../crds")).expect("crds/") {
        let source = source.expect("a file").path();
        let bundled =
            charts_dir().join("kvasir-operator/files").join(source.file_name().expect("a name"));
        assert!(read_text(&bundled) == read_text(&source), "{}", bundled.display());
    }
    let manifest = read_text(&charts_dir().join("../Cargo.toml"));
    let version =
        manifest.lines().find_map(|line| line.strip_prefix("version = ")).expect("a version");
    for chart in ["kvasir-operator", "kvasir-cluster"] {
        let chart_yaml: Value =
            serde_yaml::from_str(&read_text(&charts_dir().join(chart).join("Chart.yaml")))
                .expect("YAML");
        for field in ["version", "appVersion"] {
            assert_eq!(chart_yaml[field], version.trim_matches('"'), "{chart}: {field}");
        }
    }
}

#[test]
fn minimal_example_has_only_required_fields() {
    let example: Value = serde_yaml::from_str(&read_text(
        &charts_dir().join("kvasir-cluster/examples/minimal.yaml"),
    ))
    .expect("YAML");
    let fields = example["spec"].as_object().expect("a spec");
    let spec = crd_spec_schema("kvclusters");
    let mut required: Vec<&str> =
        spec["required"].as_array().expect("a list").iter().filter_map(Value::as_str).collect();
    let mut names: Vec<&str> = fields.keys().map(String::as_str).collect();
    names.sort_unstable();
    required.sort_unstable();
    assert_eq!(names, required);
}

#[test]
fn application_example_appears_in_the_manual() {
    let example = read_text(&charts_dir().join("kvasir-cluster/examples/application.yaml"));
    let (_comment, manifest) = example.split_once('\n').expect("several lines");
    assert!(read_text(&charts_dir().join("../docs/operate/connect.md")).contains(manifest));
}
