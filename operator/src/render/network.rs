//! Services and who may speak to whom.

use serde_json::{Value, json};

use super::{names, object};
use crate::crd::{KVCluster, ServiceType, TlsLevel};
use crate::snapshot::Surroundings;

/// The headless Service: a name for every pod, also while it is not ready, since nodes must find
/// each other before they form a cluster.
pub fn peers(cluster: &KVCluster) -> Value {
    let mut service = object(cluster, "v1", "Service", &names::peers(cluster));
    service["spec"] = json!({
        "type": "ClusterIP",
        "clusterIP": "None",
        "publishNotReadyAddresses": true,
        "selector": names::selector(cluster),
        "ports": [
            {"name": "peer", "port": names::PEER, "targetPort": "peer", "protocol": "TCP"},
            {"name": "admin", "port": names::ADMIN, "targetPort": "admin", "protocol": "TCP"},
        ],
    });
    service
}

/// The Service for clients: ready nodes only.
pub fn clients(cluster: &KVCluster) -> Value {
    let asked = &cluster.spec.client_service;
    let mut service = object(cluster, "v1", "Service", names::cluster(cluster));
    for (name, value) in &asked.annotations {
        service["metadata"]["annotations"][name] = json!(value);
    }
    service["spec"] = json!({
        "type": asked.kind,
        "selector": names::selector(cluster),
        "ports": [{
            "name": "http", "port": names::HTTP, "targetPort": "http", "protocol": "TCP",
            "appProtocol": app_protocol(cluster),
        }],
    });
    if asked.redis {
        let port = json!({"name": "redis", "port": names::REDIS, "targetPort": "redis", "protocol": "TCP"});
        service["spec"]["ports"].as_array_mut().into_iter().for_each(|all| all.push(port.clone()));
    }
    if asked.kind == ServiceType::LoadBalancer {
        if let Some(class) = &asked.load_balancer_class {
            service["spec"]["loadBalancerClass"] = json!(class);
        }
        if !asked.load_balancer_source_ranges.is_empty() {
            service["spec"]["loadBalancerSourceRanges"] = json!(asked.load_balancer_source_ranges);
        }
    }
    service
}

/// What a service mesh may assume of the client port; `tcp` if that takes both plaintext and TLS.
fn app_protocol(cluster: &KVCluster) -> &'static str {
    let Some(tls) = &cluster.spec.tls else { return "http" };
    let in_force = cluster.status.as_ref().and_then(|status| status.tls.as_ref());
    let level = match in_force {
        _ if !tls.is_kept() => TlsLevel::Prefer,
        Some(state) => state.clients,
        // TLS is being added to running nodes.
        None if cluster.cluster_id().is_some() => TlsLevel::Prefer,
        None => tls.levels().clients,
    };
    match level {
        TlsLevel::Off => "http",
        TlsLevel::Prefer => "tcp",
        TlsLevel::Require => "https",
    }
}

/// The NetworkPolicy, if it is wanted. Probes come from the worker and are not covered by policies.
pub fn policy(cluster: &KVCluster, surroundings: &Surroundings) -> Option<Value> {
    let asked = &cluster.spec.network_policy;
    if !asked.enabled {
        return None;
    }
    let port = |port: u16| json!([{"port": port, "protocol": "TCP"}]);
    let clients = match cluster.spec.client_service.redis {
        true => json!([port(names::HTTP)[0], port(names::REDIS)[0]]),
        false => port(names::HTTP),
    };
    let operator = json!({
        "namespaceSelector": {
            "matchLabels": {"kubernetes.io/metadata.name": surroundings.operator_namespace},
        },
        "podSelector": {"matchLabels": {"app.kubernetes.io/name": names::OPERATOR}},
    });
    let mut admin = vec![operator.clone()];
    admin.extend(asked.metrics.iter().map(|peer| json!(peer)));
    if asked.metrics.is_empty() && cluster.spec.monitoring.pod_monitor {
        // Where Prometheus runs is not known; whatever changes something there needs the token.
        admin.push(json!({"namespaceSelector": {}}));
    }
    let mut clients = json!({"ports": clients});
    if !asked.clients.is_empty() {
        let mut from: Vec<Value> = asked.clients.iter().map(|peer| json!(peer)).collect();
        // Backups are clients too, wherever others come from.
        let jobs = json!({names::JOB_OF: names::cluster(cluster)});
        from.push(json!({"podSelector": {"matchLabels": jobs}}));
        // So is the operator, for KVBuckets.
        from.push(operator);
        clients["from"] = json!(from);
    }
    let peers = json!([{"podSelector": {"matchLabels": names::selector(cluster)}}]);
    let mut policy =
        object(cluster, "networking.k8s.io/v1", "NetworkPolicy", names::cluster(cluster));
    policy["spec"] = json!({
        "podSelector": {"matchLabels": names::selector(cluster)},
        "policyTypes": ["Ingress"],
        "ingress": [
            clients,
            {"from": peers, "ports": port(names::PEER)},
            {"from": admin, "ports": port(names::ADMIN)},
        ],
    });
    Some(policy)
}
