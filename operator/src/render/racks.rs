//! Derives the racks, and the number of nodes in each, from the spec.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use serde_json::Value;

use super::names;
use crate::crd::{KVClusterSpec, Rack, Resources, USUAL_WEIGHT};

/// Environment variable with the data center of the node's rack.
pub const DATACENTER: &str = "KVASIR_NODE__DATACENTER";
/// Environment variable with the zone of the node's rack.
pub const ZONE: &str = "KVASIR_NODE__ZONE";
/// Environment variable with the node's weight. Set only if that is not the default.
pub const WEIGHT: &str = "KVASIR_NODE__WEIGHT";
pub const ZONE_LABEL: &str = "topology.kubernetes.io/zone";

/// Returns the racks of the spec in order, or the default rack if it has none.
pub fn from_spec(spec: &KVClusterSpec) -> Vec<Rack> {
    if !spec.topology.racks.is_empty() {
        return spec.topology.racks.clone();
    }
    let datacenter = spec.replication.factors.first().map(|factor| factor.datacenter.clone());
    vec![Rack { datacenter: datacenter.unwrap_or_default(), ..Rack::default() }]
}

/// The resources of a rack's nodes. Kubernetes rejects a request above its limit, so the side that
/// is a default gives way. The API server stores defaults, so only their values identify them.
pub fn resources(spec: &KVClusterSpec, rack: &Rack) -> Resources {
    let given = rack.resources.as_ref().unwrap_or(&spec.resources);
    let (defaults, mut fitted) = (Resources::default(), given.clone());
    for (name, request) in &given.requests {
        match given.limits.get(name).filter(|limit| super::compare::exceeds(request, limit)) {
            Some(_) if given.limits == defaults.limits => {
                fitted.limits.insert(name.clone(), request.clone());
            }
            Some(limit) if given.requests == defaults.requests => {
                fitted.requests.insert(name.clone(), limit.clone());
            }
            _ => {}
        }
    }
    fitted
}

pub fn volume_size<'a>(spec: &'a KVClusterSpec, rack: &'a Rack) -> &'a Quantity {
    let own = rack.storage.as_ref().and_then(|storage| storage.size.as_ref());
    own.unwrap_or(&spec.storage.size)
}

/// The StorageClass of a rack's volumes, or `None` for the Kubernetes default.
pub fn volume_class<'a>(spec: &'a KVClusterSpec, rack: &'a Rack) -> Option<&'a String> {
    let own = rack.storage.as_ref().and_then(|storage| storage.storage_class_name.as_ref());
    own.or(spec.storage.storage_class_name.as_ref())
}

/// Returns the number of nodes that every rack but a witness gets, and how many get one more.
pub fn even_share(spec: &KVClusterSpec) -> (i32, i32) {
    let count = |is_witness: bool| {
        let racks = from_spec(spec).into_iter().filter(|rack| rack.witness == is_witness);
        i32::try_from(racks.count()).unwrap_or(i32::MAX)
    };
    let (nodes, racks) = ((spec.nodes - count(true)).max(0), count(false).max(1));
    (nodes / racks, nodes % racks)
}

/// Distributes the nodes as evenly as possible over the racks. The remainder goes first to data
/// centers with fewer nodes than their replication factor, then to the racks with the highest
/// `current` count, so that no node moves needlessly. Ties follow the order of the spec. A witness
/// gets one node.
pub fn spread(spec: &KVClusterSpec, current: &BTreeMap<String, i32>) -> BTreeMap<String, i32> {
    let (witnesses, racks): (Vec<_>, Vec<_>) =
        from_spec(spec).into_iter().partition(|rack| rack.witness);
    let (even, remainder) = even_share(spec);
    let mut counts: BTreeMap<String, i32> =
        racks.iter().map(|rack| (rack.name.clone(), even)).collect();
    counts.extend(witnesses.into_iter().map(|rack| (rack.name, 1)));
    for _ in 0..remainder {
        let per_datacenter = by_datacenter(spec, &counts);
        let lacks_nodes = |rack: &Rack| {
            let mut factors = spec.replication.factors.iter();
            let factor = factors.find(|factor| factor.datacenter == rack.datacenter);
            let count = per_datacenter.get(&rack.datacenter).copied().unwrap_or(0);
            factor.is_some_and(|factor| count < factor.factor)
        };
        let count = |rack: &Rack| current.get(&rack.name).copied().unwrap_or(0);
        let candidates = racks.iter().filter(|rack| counts.get(&rack.name) == Some(&even));
        let Some(next) = candidates.min_by_key(|rack| (!lacks_nodes(rack), Reverse(count(rack))))
        else {
            break;
        };
        counts.insert(next.name.clone(), even + 1);
    }
    counts
}

/// Reconstructs a removed rack from its StatefulSet. Resources that equal `default_resources` are
/// not treated as an override.
pub fn from_stateful_set(set: &Value, default_resources: &Resources) -> Option<Rack> {
    let name = set["metadata"]["labels"][names::RACK].as_str()?;
    from_template(name, &set["spec"]["template"], default_resources)
}

/// Like [`from_stateful_set`], from its pod template alone.
pub fn from_template(name: &str, template: &Value, default_resources: &Resources) -> Option<Rack> {
    let (name, pod) = (name.to_owned(), &template["spec"]);
    let containers = pod["containers"].as_array()?;
    let node = containers.iter().find(|container| container["name"] == names::CONTAINER)?;
    let setting = |name: &str| {
        let mut all = node["env"].as_array().into_iter().flatten();
        let found = all.find(|variable| variable["name"] == name);
        found.and_then(|found| found["value"].as_str()).unwrap_or_default().to_owned()
    };
    let zone = setting(ZONE);
    let mut node_selector: BTreeMap<String, String> =
        serde_json::from_value(pod["nodeSelector"].clone()).unwrap_or_default();
    if !zone.is_empty() {
        node_selector.remove(ZONE_LABEL);
    }
    Some(Rack {
        name,
        datacenter: setting(DATACENTER),
        zone,
        node_selector,
        weight: setting(WEIGHT).parse().unwrap_or(USUAL_WEIGHT),
        resources: serde_json::from_value(node["resources"].clone())
            .ok()
            .filter(|own| own != default_resources),
        ..Rack::default()
    })
}

pub fn by_datacenter(
    spec: &KVClusterSpec,
    counts: &BTreeMap<String, i32>,
) -> BTreeMap<String, i32> {
    let mut sums = BTreeMap::new();
    for rack in from_spec(spec) {
        *sums.entry(rack.datacenter).or_insert(0) += counts.get(&rack.name).copied().unwrap_or(0);
    }
    sums
}
