//! Small objects around the pods: the account without rights, the disruption budget, the
//! PodMonitor.

use serde_json::{Value, json};

use super::{names, object};
use crate::crd::KVCluster;

/// The account of the pods, unless they have one of somebody else: it has no rights and its token is not mounted.
pub fn service_account(cluster: &KVCluster) -> Option<Value> {
    if cluster.spec.service_account_name.is_some() {
        return None;
    }
    let mut account = object(cluster, "v1", "ServiceAccount", names::cluster(cluster));
    account["automountServiceAccountToken"] = json!(false);
    Some(account)
}

/// By default one node may be evicted at a time. A cluster of one node has no budget,
/// which would only block its worker's drain for good. A node that does not serve may always go. `spare` pods
/// are missed by nobody, so that they use up nothing of it.
pub fn disruption_budget(cluster: &KVCluster, spare: usize) -> Option<Value> {
    let asked = cluster.spec.disruption_budget;
    if cluster.spec.nodes < 2 || !asked.enabled {
        return None;
    }
    let mut budget = object(cluster, "policy/v1", "PodDisruptionBudget", names::cluster(cluster));
    budget["spec"] = json!({
        "maxUnavailable": asked.max_unavailable.unsigned_abs() as usize + spare,
        "unhealthyPodEvictionPolicy": "AlwaysAllow",
        "selector": {"matchLabels": names::selector(cluster)},
    });
    Some(budget)
}

/// The PodMonitor, if it is wanted.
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
        // The alerts and dashboards of the chart tell clusters apart by it.
        "podTargetLabels": [names::CLUSTER],
        "podMetricsEndpoints": [endpoint],
    });
    Some(monitor)
}
