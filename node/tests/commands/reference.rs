//! Checks that the configuration and CRD references in `docs/` match their schemas.
//!
//! A page is hand-written down to [`GENERATED_MARKER`]. `KVASIR_WRITE=1` regenerates the rest.

use std::process::Command;

use serde_json::Value;

use crate::KVASIR;
use crate::readme::{read_doc, repo_root, stdout_of};

const GENERATED_MARKER: &str =
    "<!-- Generated from here on by `KVASIR_WRITE=1 cargo test --test commands reference::` -->\n";
const LIMITS: [(&str, &str); 6] = [
    ("minimum", "min"),
    ("maximum", "max"),
    ("minItems", "min items"),
    ("maxItems", "max items"),
    ("maxProperties", "max entries"),
    ("maxLength", "max length"),
];

/// Replaces every `$ref` with its definition. Keywords next to a `$ref` override the definition's.
fn inline_refs(schema: &Value, root: &Value) -> Value {
    let Some(own) = schema.as_object() else { return schema.clone() };
    let reference = schema["$ref"].as_str().or(schema["anyOf"][0]["$ref"].as_str());
    let definition = reference.map(|to| root.pointer(&to[1..]).unwrap().as_object().unwrap());
    let keywords = definition.into_iter().flatten().chain(own);
    keywords.map(|(word, value)| (word.clone(), inline_refs(value, root))).collect()
}

fn list(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

fn code_span(value: &Value) -> String {
    match value.as_str() {
        Some(text) if !text.is_empty() => format!("`{text}`"),
        _ => format!("`{value}`"),
    }
}

fn description(schema: &Value) -> String {
    let words = schema["description"].as_str().unwrap_or_default().split_whitespace();
    words.collect::<Vec<_>>().join(" ")
}

fn type_name(schema: &Value) -> String {
    let choices =
        list(&schema["enum"]).chain(list(&schema["oneOf"]).map(|choice| &choice["const"]));
    let choices: Vec<String> = choices.filter(|choice| !choice.is_null()).map(code_span).collect();
    if !choices.is_empty() {
        return choices.join(", ");
    }
    if schema["x-kubernetes-int-or-string"] == true {
        return "integer or string".to_owned();
    }
    if schema["type"].is_null() && schema["pattern"].is_string() {
        return "number or string".to_owned();
    }
    let values = &schema["additionalProperties"];
    match schema["type"].as_str().or(schema["type"][0].as_str()).unwrap_or("any") {
        "array" => format!("list of {}", type_name(&schema["items"])),
        "object" if values.is_object() => format!("map of {}", type_name(values)),
        "string" if schema["$ref"] == "#/$defs/Duration" => "duration".to_owned(),
        "string" if schema["$ref"] == "#/$defs/Size" => "size".to_owned(),
        name => name.to_owned(),
    }
}

fn row(name: &str, field: &Value, required: bool) -> String {
    let mut kind = type_name(field);
    for (keyword, label) in LIMITS {
        // Skip the limits of unsigned integers: they come from the Rust type, not from validation.
        let unsigned = field["format"].as_str().is_some_and(|format| format.starts_with("uint"));
        if let Some(limit) = field[keyword].as_f64().filter(|_| !unsigned) {
            kind += &format!(", {label} {limit}");
        }
    }
    let default = match &field["default"] {
        _ if required => "required".to_owned(),
        Value::Null => String::new(),
        Value::Object(_) if field["properties"].is_object() => String::new(),
        value => code_span(value),
    };
    let mut text = description(field);
    for choice in list(&field["oneOf"]) {
        text += &format!(" {}: {}", code_span(&choice["const"]), description(choice));
    }
    format!("| `{name}` | {kind} | {default} | {} |\n", text.replace('|', "\\|"))
}

/// Renders a table of an object's fields and its validation rules, recursing into nested objects.
fn tables(heading: &str, path: &str, schema: &Value) -> String {
    if schema["items"].is_object() {
        return tables(heading, &format!("{path}[]"), &schema["items"]);
    }
    let Some(fields) = schema["properties"].as_object() else { return String::new() };
    let mut text = format!("\n{heading} `{path}`\n\n");
    text += "| Field | Type | Default | Description |\n|---|---|---|---|\n";
    let mut rules = String::new();
    let mut add_rules = |name: &str, node: &Value| {
        for rule in list(&node["x-kubernetes-validations"]).filter_map(|r| r["message"].as_str()) {
            rules += &format!("- `{name}`: {rule}\n");
        }
    };
    add_rules(path, schema);
    for (name, field) in fields {
        text += &row(name, field, list(&schema["required"]).any(|required| required == name));
        if !field["properties"].is_object() {
            add_rules(name, field);
        }
    }
    if !rules.is_empty() {
        text += &format!("\nValidation:\n\n{rules}");
    }
    text.extend(
        fields.iter().map(|(name, field)| tables(heading, &format!("{path}.{name}"), field)),
    );
    text
}

fn check_page(page: &str, generated: &str) {
    let text = read_doc(page);
    let (head, current) = text.split_once(GENERATED_MARKER).unwrap();
    if std::env::var("KVASIR_WRITE").is_ok_and(|write| write == "1") {
        std::fs::write(repo_root().join(page), [head, GENERATED_MARKER, generated].concat())
            .unwrap();
    } else {
        assert!(current == generated, "{page} is out of date: {GENERATED_MARKER}");
    }
}

#[test]
fn configuration_reference_matches_schema() {
    let schema = stdout_of(&Command::new(KVASIR).args(["config", "schema"]).output().unwrap());
    let schema: Value = serde_json::from_str(&schema).unwrap();
    let sections = schema["properties"].as_object().unwrap().iter();
    let text = sections.map(|(name, section)| tables("##", name, &inline_refs(section, &schema)));
    check_page("docs/reference/configuration.md", &text.collect::<String>());
}

#[test]
fn crd_reference_matches_definitions() {
    let files = std::fs::read_dir(repo_root().join("crds")).unwrap();
    let texts = files.map(|file| std::fs::read_to_string(file.unwrap().path()).unwrap());
    let mut crds: Vec<Value> = texts.map(|text| serde_yaml::from_str(&text).unwrap()).collect();
    let kind = |crd: &Value| crd["spec"]["names"]["kind"].as_str().unwrap().to_owned();
    crds.sort_by_key(|crd| (kind(crd) != "KVCluster", kind(crd)));
    let mut text = String::new();
    for crd in &crds {
        let schema = &crd["spec"]["versions"][0]["schema"]["openAPIV3Schema"];
        let short = code_span(&crd["spec"]["names"]["shortNames"][0]);
        text += &format!("\n## {}\n\n{} Short name: {short}.\n", kind(crd), description(schema));
        text.extend(
            ["spec", "status"].map(|part| tables("###", part, &schema["properties"][part])),
        );
    }
    check_page("docs/reference/crds.md", &text);
}
