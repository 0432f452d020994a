//! Hashes of spec inputs and of rendered objects.

use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use super::{names, racks};
use crate::crd::{KVClusterSpec, Rack};

/// Hashes the spec fields that affect the pods of a rack. A pod with this hash in its annotation is
/// up to date, even if a newer operator would render it differently, so an operator upgrade
/// restarts nothing. A field that a later version adds must enter the hash only when it is set.
pub fn inputs(spec: &KVClusterSpec, rack: &Rack) -> String {
    let mut fields = json!({
        "image": spec.image,
        "imagePullPolicy": spec.image_pull_policy,
        "imagePullSecrets": spec.image_pull_secrets,
        "resources": racks::resources(spec, rack),
        "config": spec.config,
        "podTemplate": spec.pod_template,
        "terminationGracePeriodSeconds": spec.termination_grace_period_seconds,
        "allowMultipleNodesPerWorker": spec.topology.allow_multiple_nodes_per_worker,
        "nodeSelector": rack.node_selector,
    });
    if !spec.fixed_user {
        fields["fixedUser"] = json!(false);
    }
    if !spec.object_metadata.is_empty() {
        fields["objectMetadata"] = json!(spec.object_metadata);
    }
    if let Some(name) = &spec.service_account_name {
        fields["serviceAccountName"] = json!(name);
    }
    if let Some(tls) = &spec.tls {
        // With operator-managed certificates, no TLS setting needs a restart, so hash a constant.
        fields["tls"] = match &tls.secret_name {
            Some(name) => json!({"secretName": name}),
            None => json!("kept"),
        };
    }
    if spec.client_service.serves_redis() {
        fields["redis"] = json!(true);
    }
    if let Some(access) = &spec.access {
        fields["access"] = json!(access);
    }
    if spec.restart_revision != 0 {
        fields["restartRevision"] = json!(spec.restart_revision);
    }
    if let Some(level) = spec.feature_level_max {
        fields["featureLevelMax"] = json!(level);
    }
    digest(&fields)
}

/// Stores the hash of an object in its annotations.
pub fn annotate(object: &mut Value) {
    let hash = digest(object);
    object["metadata"]["annotations"][names::RENDERED] = Value::String(hash);
}

/// Returns the first 16 hex digits of the SHA-256 of the value, serialized with sorted keys.
pub fn digest(value: &Value) -> String {
    let mut text = String::new();
    write_canonical(value, &mut text);
    hex::encode(&Sha256::digest(text.as_bytes())[..8])
}

fn write_canonical(value: &Value, out: &mut String) {
    match value {
        Value::Object(fields) => {
            let mut keys: Vec<&String> = fields.keys().collect();
            keys.sort();
            out.push('{');
            for key in keys {
                out.push_str(&Value::String(key.clone()).to_string());
                out.push(':');
                write_canonical(&fields[key], out);
                out.push(',');
            }
            out.push('}');
        }
        Value::Array(items) => {
            out.push('[');
            for item in items {
                write_canonical(item, out);
                out.push(',');
            }
            out.push(']');
        }
        scalar => out.push_str(&scalar.to_string()),
    }
}
