//! Renders a client Service for each data center, so that local consistency levels are local to
//! the client.

use serde_json::{Value, json};

use super::{hash, names, network, object};
use crate::crd::KVCluster;

const NAME_MAX_CHARS: usize = 63;

/// Returns each data center with the name of its Service, once there have been several.
pub fn service_names(cluster: &KVCluster) -> Vec<(&str, String)> {
    let factors = &cluster.spec.replication.factors;
    let ring = cluster.status.as_ref().and_then(|status| status.ring.as_ref());
    let is_multi_site = factors.len() > 1 || ring.is_some_and(|ring| ring.multi_site);
    let datacenters = factors.iter().filter(|_| is_multi_site).map(|factor| &*factor.datacenter);
    let name = |datacenter: &str| match format!("{}-in-{datacenter}", names::cluster(cluster)) {
        name if name.len() <= NAME_MAX_CHARS => name,
        name => format!("{name:.54}-{:.8}", hash::digest(&json!(datacenter))),
    };
    datacenters.map(|datacenter| (datacenter, name(datacenter))).collect()
}

/// Returns the data center of a Service that `services` has rendered.
pub fn datacenter_of<'a>(cluster: &KVCluster, service: &'a Value) -> Option<&'a str> {
    let is_main = service["metadata"]["name"] == names::cluster(cluster);
    service["spec"]["selector"][names::DATACENTER].as_str().filter(|_| !is_main)
}

/// They are reachable only inside Kubernetes, whatever the type of the main client Service.
pub fn services(cluster: &KVCluster) -> Vec<Value> {
    let main = network::client_service(cluster, None);
    let service = |(datacenter, name): (&str, String)| {
        let mut service = object(cluster, "v1", "Service", &name);
        let (selector, ports) = (&main["spec"]["selector"], &main["spec"]["ports"]);
        service["spec"] = json!({"type": "ClusterIP", "selector": selector, "ports": ports});
        service["spec"]["selector"][names::DATACENTER] = json!(datacenter);
        service
    };
    service_names(cluster).into_iter().map(service).collect()
}
