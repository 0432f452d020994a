//! Renders the Services and the NetworkPolicy.

use serde_json::{Value, json};

use super::{names, object};
use crate::crd::{KVCluster, ServiceType, TlsLevel};
use crate::snapshot::OperatorEnv;

/// The port on which Istio's ambient mode delivers all traffic from the mesh.
const AMBIENT_TUNNEL: u16 = 15008;
/// The source addresses that Istio's ambient mode gives to kubelet probes.
const AMBIENT_PROBES: [&str; 2] =
    ["169.254.7.127/32", "fd16:9254:7127:1337:ffff:ffff:ffff:ffff/128"];

/// Renders the headless Service. It also publishes unready pods, because nodes must find each other
/// before they form a cluster.
pub fn peer_service(cluster: &KVCluster) -> Value {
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

/// Renders the client Service, which routes only to ready nodes.
pub fn client_service(cluster: &KVCluster, datacenter: Option<&str>) -> Value {
    let settings = &cluster.spec.client_service;
    let mut service = object(cluster, "v1", "Service", names::cluster(cluster));
    for (name, value) in &settings.annotations {
        service["metadata"]["annotations"][name] = json!(value);
    }
    service["spec"] = json!({
        "type": settings.kind,
        "selector": names::selector(cluster),
        "ports": [{
            "name": "http", "port": names::HTTP, "targetPort": "http", "protocol": "TCP",
            "appProtocol": app_protocol(cluster),
        }],
    });
    if let Some(datacenter) = datacenter {
        service["spec"]["selector"][names::DATACENTER] = json!(datacenter);
    }
    if settings.serves_redis() {
        let port = json!({"name": "redis", "port": names::REDIS, "targetPort": "redis", "protocol": "TCP"});
        service["spec"]["ports"].as_array_mut().into_iter().for_each(|all| all.push(port.clone()));
    }
    if settings.kind == ServiceType::LoadBalancer {
        if let Some(class) = &settings.load_balancer_class {
            service["spec"]["loadBalancerClass"] = json!(class);
        }
        if !settings.load_balancer_source_ranges.is_empty() {
            service["spec"]["loadBalancerSourceRanges"] =
                json!(settings.load_balancer_source_ranges);
        }
    }
    service
}

/// Returns the protocol that a service mesh may assume on the client port: `tcp` if the port
/// accepts both plaintext and TLS.
fn app_protocol(cluster: &KVCluster) -> &'static str {
    let Some(tls) = &cluster.spec.tls else { return "http" };
    let current = cluster.status.as_ref().and_then(|status| status.tls.as_ref());
    let level = match current {
        _ if !tls.is_kept() => TlsLevel::Prefer,
        Some(state) => state.clients,
        // TLS is being added to running nodes, so clients may use either protocol.
        None if cluster.cluster_id().is_some() => TlsLevel::Prefer,
        None => tls.levels().clients,
    };
    match level {
        TlsLevel::Off => "http",
        TlsLevel::Prefer => "tcp",
        TlsLevel::Require => "https",
    }
}

/// Renders the NetworkPolicy, if enabled. Kubelet probes are exempt, unless a mesh redirects them.
pub fn policy(cluster: &KVCluster, env: &OperatorEnv) -> Option<Value> {
    let settings = &cluster.spec.network_policy;
    if !settings.enabled {
        return None;
    }
    let port = |port: u16| json!([{"port": port, "protocol": "TCP"}]);
    let clients = match cluster.spec.client_service.serves_redis() {
        true => json!([port(names::HTTP)[0], port(names::REDIS)[0]]),
        false => port(names::HTTP),
    };
    let operator = json!({
        "namespaceSelector": {
            "matchLabels": {"kubernetes.io/metadata.name": env.operator_namespace},
        },
        "podSelector": {"matchLabels": {"app.kubernetes.io/name": names::OPERATOR}},
    });
    let mut admin = vec![operator.clone()];
    admin.extend(settings.metrics.iter().map(|peer| json!(peer)));
    if settings.metrics.is_empty() && cluster.spec.monitoring.pod_monitor {
        // Allow all namespaces, since Prometheus's is unknown. Admin writes still need the token.
        admin.push(json!({"namespaceSelector": {}}));
    }
    let mut clients = json!({"ports": clients});
    if !settings.clients.is_empty() {
        let mut from: Vec<Value> = settings.clients.iter().map(|peer| json!(peer)).collect();
        // Backup Jobs are always allowed as clients.
        let jobs = json!({names::JOB_OF: names::cluster(cluster)});
        from.push(json!({"podSelector": {"matchLabels": jobs}}));
        // The operator applies KVBucket settings through the client port.
        from.push(operator);
        clients["from"] = json!(from);
    }
    let peers = json!([{"podSelector": {"matchLabels": names::selector(cluster)}}]);
    // `kvasir status --wait` in a pod asks every node's admin port.
    let between_nodes = json!([port(names::PEER)[0], port(names::ADMIN)[0]]);
    // `apply` maps the API server's errors to spec fields by the indexes of these rules.
    let mut ingress = vec![
        clients,
        json!({"from": peers, "ports": between_nodes}),
        json!({"from": admin, "ports": port(names::ADMIN)}),
    ];
    if settings.istio_ambient {
        ingress.extend(ambient_rules(&ingress));
    }
    let mut policy =
        object(cluster, "networking.k8s.io/v1", "NetworkPolicy", names::cluster(cluster));
    policy["spec"] = json!({
        "podSelector": {"matchLabels": names::selector(cluster)},
        "policyTypes": ["Ingress"],
        "ingress": ingress,
    });
    Some(policy)
}

/// Returns the rules for Istio's ambient mode: its tunnel, for every source that one of `rules`
/// admits, and the kubelet's probes.
fn ambient_rules(rules: &[Value]) -> [Value; 2] {
    let mut tunnel = json!({"ports": [{"port": AMBIENT_TUNNEL, "protocol": "TCP"}]});
    // A rule without `from` admits everyone.
    let sources: Option<Vec<_>> = rules.iter().map(|rule| rule["from"].as_array()).collect();
    if let Some(sources) = sources {
        tunnel["from"] = sources.into_iter().flatten().cloned().collect();
    }
    let probes = AMBIENT_PROBES.map(|cidr| json!({"ipBlock": {"cidr": cidr}}));
    [tunnel, json!({"from": probes, "ports": [{"port": names::ADMIN, "protocol": "TCP"}]})]
}
