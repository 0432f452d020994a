//! Renders `spec.config` verbatim as the nodes' configuration file.
//!
//! The ConfigMap's name contains a hash of its contents, so a pod keeps the settings that it was
//! created with. A new configuration therefore reaches nodes only through a rollout, one at a time.
//! The operator passes its own settings in the environment, which overrides the file.

use serde_json::{Value, json};

use super::{hash, names, object};
use crate::crd::{FreeForm, KVCluster};

pub const FILE: &str = "kvasir.yaml";

pub fn name(cluster: &KVCluster) -> String {
    let config = Value::Object(cluster.spec.config.clone());
    format!("{}-config-{}", names::cluster(cluster), &hash::digest(&config)[..10])
}

pub fn text(config: &FreeForm) -> String {
    if config.is_empty() {
        return "{}\n".to_owned();
    }
    // Serialization cannot fail in practice, and JSON is valid YAML anyway.
    serde_yaml::to_string(config).unwrap_or_else(|_| Value::Object(config.clone()).to_string())
}

pub fn config_map(cluster: &KVCluster) -> Value {
    let mut map = object(cluster, "v1", "ConfigMap", &name(cluster));
    map["data"] = json!({FILE: text(&cluster.spec.config)});
    map
}

/// Renders the ConfigMap for `spec.stoppedPod`. Every container reads it when it starts.
pub fn stopped_host(cluster: &KVCluster) -> Option<Value> {
    let host = names::pod_host(cluster, cluster.spec.stopped_pod.as_ref()?);
    let mut map = object(cluster, "v1", "ConfigMap", &names::stopped(cluster));
    map["data"] = json!({names::STOPPED_HOST: host});
    Some(map)
}
