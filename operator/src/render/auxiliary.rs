//! Renders the ServiceAccount, the PodDisruptionBudget and the PodMonitor.

use serde_json::{Value, json};

use super::{names, object};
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

/// Renders the PodDisruptionBudget. A single-node cluster gets none, because it would block a drain
/// forever. `unscheduled_pods` serve nothing but count as unavailable, so they raise the limit.
pub fn disruption_budget(cluster: &KVCluster, unscheduled_pods: usize) -> Option<Value> {
    let settings = cluster.spec.disruption_budget;
    if cluster.spec.nodes < 2 || !settings.enabled {
        return None;
    }
    let mut budget = object(cluster, "policy/v1", "PodDisruptionBudget", names::cluster(cluster));
    budget["spec"] = json!({
        "maxUnavailable": settings.max_unavailable.unsigned_abs() as usize + unscheduled_pods,
        "unhealthyPodEvictionPolicy": "AlwaysAllow",
        "selector": {"matchLabels": names::selector(cluster)},
    });
    Some(budget)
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
