//! Renders the ServiceAccount, the PodDisruptionBudget and the PodMonitor.

use serde_json::{Value, json};

use super::{bare_object, metadata, names, object};
use crate::crd::KVCluster;

/// Renders a ServiceAccount without permissions, unless the spec names an existing one.
pub fn service_account(cluster: &KVCluster) -> Option<Value> {
    if cluster.spec.service_account_name.is_some() {
        return None;
    }
    let mut account = object(cluster, "v1", "ServiceAccount", names::cluster(cluster));
    account["automountServiceAccountToken"] = json!(false);
    Some(account)
}

/// The evictions that the cluster's state allows.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Budget {
    pub max_unavailable: usize,
    /// Whether unready pods are protected too, because their nodes still hold up a quorum.
    pub protects_unready: bool,
    /// Whether there may be ready pods that no StatefulSet expects, so that even a
    /// `max_unavailable` of 0 would allow evictions.
    pub is_miscounted: bool,
    /// Whether a volume is being deleted, so that an eviction would destroy it.
    pub guards_volumes: bool,
}

/// Renders the PodDisruptionBudget. A single-node cluster usually gets none, because it would block
/// a drain forever. Invalid labels are skipped, so that they cannot keep the budget from closing.
pub fn disruption_budget(cluster: &KVCluster, budget: Budget) -> Option<Value> {
    if (cluster.spec.nodes < 2 && !budget.guards_volumes) || !cluster.spec.disruption_budget.enabled
    {
        return None;
    }
    let mut object =
        bare_object(cluster, "policy/v1", "PodDisruptionBudget", names::cluster(cluster));
    metadata::add(&mut object, &[&cluster.spec.object_metadata]);
    let policy = if budget.protects_unready { "IfHealthyBudget" } else { "AlwaysAllow" };
    object["spec"] = json!({
        "unhealthyPodEvictionPolicy": policy,
        "selector": {"matchLabels": names::selector(cluster)},
    });
    match budget.is_miscounted || budget.guards_volumes {
        true => object["spec"]["minAvailable"] = json!(i32::MAX),
        false => object["spec"]["maxUnavailable"] = json!(budget.max_unavailable),
    }
    Some(object)
}

pub fn pod_monitor(cluster: &KVCluster) -> Option<Value> {
    let monitoring = &cluster.spec.monitoring;
    if !monitoring.pod_monitor {
        return None;
    }
    let mut monitor =
        object(cluster, "monitoring.coreos.com/v1", "PodMonitor", names::cluster(cluster));
    for (key, value) in &monitoring.labels {
        monitor["metadata"]["labels"][key] = json!(value);
    }
    let mut endpoint =
        json!({"port": "admin", "path": "/metrics", "interval": monitoring.interval});
    for (field, rules) in [
        ("relabelings", &monitoring.relabelings),
        ("metricRelabelings", &monitoring.metric_relabelings),
    ] {
        if !rules.is_empty() {
            endpoint[field] = json!(rules);
        }
    }
    monitor["spec"] = json!({
        "selector": {"matchLabels": names::selector(cluster)},
        // The chart's alerts and dashboards distinguish clusters by this label.
        "podTargetLabels": [names::CLUSTER],
        "podMetricsEndpoints": [endpoint],
    });
    Some(monitor)
}
