//! The layout of a local cluster: each node's ports, names, directory and configuration.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use kvasir_admin_api::InitRequest;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::credentials::Credentials;
use crate::failure::Failure;

const CLUSTER_NAME: &str = "dev";
/// The subdirectory with the cluster's CA and the nodes' certificate.
pub const TLS_DIR: &str = "tls";
/// Offsets of a node's other ports from its HTTP port.
const PEER_OFFSET: u16 = 100;
const ADMIN_OFFSET: u16 = 200;
const REDIS_OFFSET: u16 = 300;
/// With more nodes, one port range would overlap the next.
pub const NODES_MAX: u16 = 100;
const DATACENTERS_MAX: u16 = kvasir_core::ring::document::check::MAX_DATACENTERS as u16;

/// A cluster's topology, stored in its directory. Node numbers are never reused.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Topology {
    /// The number of nodes ever added, including removed ones. Node numbers are below this.
    pub nodes: u16,
    /// The replication factor per data center.
    pub n: u16,
    /// Number of zones per data center; 0 for none.
    pub zones: u16,
    /// Number of data centers. Nodes are assigned to them round-robin.
    #[serde(default = "one")]
    pub datacenters: u16,
    pub formed: bool,
    /// Numbers of the nodes that have left.
    #[serde(default)]
    pub removed: BTreeSet<u16>,
    /// Whether all connections are encrypted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub tls: bool,
}

fn one() -> u16 {
    1
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodePlan {
    pub number: u16,
    pub http: u16,
    pub peer: u16,
    pub admin: u16,
    /// Port for Redis clients, or `None` if it would exceed 65535.
    pub redis: Option<u16>,
    /// Empty if the cluster has no zones.
    pub zone: String,
    pub datacenter: String,
    /// The directory for the node's configuration, log and data.
    pub folder: PathBuf,
    /// The certificate directory shared by all nodes, if TLS is enabled.
    pub tls: Option<PathBuf>,
}

impl Topology {
    /// Returns the number of nodes that have not left.
    pub fn node_count(&self) -> u16 {
        self.nodes.saturating_sub(self.removed.len() as u16)
    }

    /// Checks that the node, replica, zone and data center counts are consistent.
    pub fn check(&self) -> Result<(), Failure> {
        let Self { n, zones, datacenters, .. } = *self;
        let nodes = self.node_count();
        let reject = |message: String| {
            let hint = "kvasir dev --nodes 3 --n 3";
            Err(Failure::usage(message, hint))
        };
        if nodes == 0 || self.nodes > NODES_MAX {
            return reject(format!("--nodes {nodes}: must be 1 to {NODES_MAX}"));
        }
        if datacenters == 0 || datacenters > nodes.min(DATACENTERS_MAX) {
            return reject(format!(
                "--datacenters {datacenters}: must be 1 to {}, with at least one node in each",
                nodes.min(DATACENTERS_MAX)
            ));
        }
        let (per_datacenter, scope) = match nodes / datacenters {
            per_datacenter if datacenters == 1 => (per_datacenter, String::new()),
            per_datacenter => (per_datacenter, " in a data center".to_owned()),
        };
        if n == 0 || n > per_datacenter {
            return reject(format!(
                "--n {n}: each replica needs its own node, and there are {per_datacenter} nodes{scope}"
            ));
        }
        if zones > per_datacenter {
            return reject(format!(
                "--zones {zones}: there are only {per_datacenter} nodes{scope}"
            ));
        }
        Ok(())
    }

    /// Returns a plan for every node, including removed ones.
    pub fn plan(&self, base_port: u16, folder: &Path) -> Result<Vec<NodePlan>, Failure> {
        if base_port.checked_add(ADMIN_OFFSET + self.nodes).is_none() {
            return Err(Failure::usage(
                format!("--base-port {base_port}: the ports would exceed 65535"),
                "kvasir dev --base-port 8100",
            ));
        }
        let node = |number: u16| NodePlan {
            number,
            http: base_port + number,
            peer: base_port + PEER_OFFSET + number,
            admin: base_port + ADMIN_OFFSET + number,
            redis: base_port.checked_add(REDIS_OFFSET + number),
            zone: match self.zones {
                0 => String::new(),
                zones => format!("zone-{}", number / self.datacenters % zones),
            },
            datacenter: datacenter(number % self.datacenters),
            folder: folder.join(format!("node-{number}")),
            tls: self.tls.then(|| folder.join(TLS_DIR).join("node")),
        };
        Ok((0..self.nodes).map(node).collect())
    }

    pub fn init_request(&self, nodes: &[NodePlan]) -> InitRequest {
        InitRequest {
            cluster_name: CLUSTER_NAME.to_owned(),
            replication: (0..self.datacenters)
                .map(|number| (datacenter(number), u32::from(self.n)))
                .collect(),
            partition_bits: None,
            nodes: nodes.iter().map(NodePlan::peer_address).collect(),
            defaults: None,
            await_restore: false,
            witnesses: Vec::new(),
        }
    }
}

impl NodePlan {
    fn url(&self, port: u16) -> String {
        let scheme = if self.tls.is_some() { "https" } else { "http" };
        format!("{scheme}://127.0.0.1:{port}")
    }

    /// Returns client credentials that trust this node's CA.
    pub fn credentials(&self) -> Credentials {
        let ca = self.tls.as_ref().map(|folder| folder.join("ca.crt"));
        Credentials { ca, ..Credentials::default() }
    }

    pub fn http_url(&self) -> String {
        self.url(self.http)
    }

    pub fn admin_url(&self) -> String {
        self.url(self.admin)
    }

    pub fn peer_address(&self) -> String {
        format!("127.0.0.1:{}", self.peer)
    }

    pub fn log(&self) -> PathBuf {
        self.folder.join("log")
    }

    pub fn config(&self) -> PathBuf {
        self.folder.join("config.yaml")
    }

    /// Returns the node's YAML configuration, with only the settings that differ from the defaults.
    pub fn configuration(&self, all: &[NodePlan]) -> Result<String, Failure> {
        let seeds: Vec<String> =
            all.iter().filter(|node| *node != self).map(NodePlan::peer_address).collect();
        let mut configuration = json!({
            "node": {
                "data_dir": self.folder.join("data"),
                "seeds": seeds,
                "machine": format!("dev-{}", self.number),
                "rack": self.zone,
                "zone": self.zone,
                "datacenter": self.datacenter,
            },
            "http": {"listen": format!("127.0.0.1:{}", self.http)},
            "peer": {"listen": self.peer_address()},
            "admin": {"listen": format!("127.0.0.1:{}", self.admin)},
            "redis": {"listen": self.redis.map(|port| format!("127.0.0.1:{port}"))},
        });
        if let Some(folder) = &self.tls {
            let all = "require";
            configuration["tls"] =
                json!({"dir": folder, "peers": all, "http": all, "admin": all, "redis": all});
        }
        serde_yaml::to_string(&configuration).map_err(|error| {
            Failure::error(
                format!(
                    "node {}: its configuration cannot be encoded as YAML: {error}",
                    self.number
                ),
                "choose a directory with a valid UTF-8 name with --keep DIR",
            )
        })
    }
}

/// Returns the environment variables that point the command line at these nodes.
pub fn client_env(plans: &[NodePlan]) -> Vec<(&'static str, String)> {
    let mut all = vec![
        ("KVASIR_URL", join_urls(plans, NodePlan::http_url)),
        ("KVASIR_ADMIN_URL", join_urls(plans, NodePlan::admin_url)),
    ];
    let ca = plans.first().and_then(|plan| plan.credentials().ca);
    all.extend(ca.map(|ca| ("KVASIR_CA", ca.display().to_string())));
    all
}

fn datacenter(number: u16) -> String {
    format!("dc{}", number + 1)
}

pub fn join_urls(nodes: &[NodePlan], url: fn(&NodePlan) -> String) -> String {
    nodes.iter().map(url).collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn topology(nodes: u16, n: u16, zones: u16) -> Topology {
        let removed = BTreeSet::new();
        Topology { nodes, n, zones, datacenters: 1, formed: false, removed, tls: false }
    }

    #[test]
    fn topology_assigns_data_centers_round_robin() {
        let two = |nodes, n, zones| Topology { datacenters: 2, ..topology(nodes, n, zones) };
        let six = two(6, 3, 3);
        six.check().unwrap();
        let nodes = six.plan(8100, Path::new("d")).unwrap();
        let placements: Vec<_> = nodes.iter().map(|n| (&n.datacenter[..], &n.zone[..])).collect();
        let zones = ["zone-0", "zone-1", "zone-2"];
        let expected: Vec<_> = zones.iter().flat_map(|z| [("dc1", *z), ("dc2", *z)]).collect();
        assert_eq!(placements, expected);
        let replication = BTreeMap::from([("dc1".to_owned(), 3), ("dc2".to_owned(), 3)]);
        assert_eq!(six.init_request(&nodes).replication, replication);
        assert!(nodes[5].configuration(&nodes).unwrap().contains("datacenter: dc2"));
        for bad in [two(6, 4, 0), two(5, 3, 0), two(6, 3, 4), two(1, 1, 0)] {
            assert_eq!(bad.check().unwrap_err().exit.code(), 2, "{bad:?}");
        }
        for centers in [0, 17] {
            let bad = Topology { datacenters: centers, ..topology(20, 1, 0) };
            assert_eq!(bad.check().unwrap_err().exit.code(), 2, "{bad:?}");
        }
    }

    #[test]
    fn topology_file_defaults_to_one_data_center() {
        let text = r#"{"nodes": 3, "n": 3, "zones": 0, "formed": true}"#;
        assert_eq!(serde_json::from_str::<Topology>(text).unwrap().datacenters, 1);
    }

    #[test]
    fn topology_check_rejects_impossible_values() {
        for (nodes, n, zones) in [(0, 1, 0), (101, 3, 0), (3, 4, 0), (3, 0, 0), (3, 3, 4)] {
            assert_eq!(topology(nodes, n, zones).check().unwrap_err().exit.code(), 2);
        }
        topology(100, 3, 5).check().unwrap();
        let shrunk = Topology { removed: BTreeSet::from([1]), ..topology(3, 3, 0) };
        assert_eq!((shrunk.node_count(), shrunk.check().is_err()), (2, true));
        let grown = Topology { nodes: 4, ..shrunk };
        grown.check().unwrap();
        assert_eq!(grown.plan(8100, Path::new("d")).unwrap()[3].http, 8103);
        assert!(topology(3, 3, 0).plan(65_400, Path::new("d")).is_err());
    }

    #[test]
    fn plan_assigns_documented_ports_and_names() {
        let nodes = topology(3, 3, 2).plan(8100, Path::new("d")).unwrap();
        let ports: Vec<_> = nodes.iter().map(|n| (n.http, n.peer, n.admin)).collect();
        assert_eq!(ports, [(8100, 8200, 8300), (8101, 8201, 8301), (8102, 8202, 8302)]);
        let zones: Vec<_> = nodes.iter().map(|n| n.zone.as_str()).collect();
        assert_eq!(zones, ["zone-0", "zone-1", "zone-0"]);
        assert_eq!(
            join_urls(&nodes, NodePlan::http_url),
            "http://127.0.0.1:8100,http://127.0.0.1:8101,http://127.0.0.1:8102"
        );
        let init = topology(3, 2, 0).init_request(&nodes);
        assert_eq!(init.nodes, ["127.0.0.1:8200", "127.0.0.1:8201", "127.0.0.1:8202"]);
        assert_eq!(init.replication, BTreeMap::from([("dc1".to_owned(), 2)]));
    }
    #[test]
    fn generated_configuration_parses_with_expected_values() {
        let nodes = topology(3, 3, 3).plan(8100, Path::new("d")).unwrap();
        let text = nodes[1].configuration(&nodes).unwrap();
        let config = kvasir_config::parse("generated", &text, &[], std::iter::empty()).unwrap();
        assert_eq!(config.node.seeds, ["127.0.0.1:8200", "127.0.0.1:8202"]);
        assert_eq!(config.node.machine, "dev-1");
        assert_eq!(config.node.zone, "zone-1");
        assert_eq!(config.node.data_dir, Path::new("d/node-1/data"));
        assert_eq!(config.http.listen, "127.0.0.1:8101");
        assert_eq!(config.admin.listen, "127.0.0.1:8301");
        assert_eq!(config.redis.listen.as_deref(), Some("127.0.0.1:8401"));
        let last = topology(2, 1, 0).plan(65_300, Path::new("d")).unwrap();
        assert_eq!(last[1].redis, None);
        let secured =
            Topology { tls: true, ..topology(1, 1, 0) }.plan(8100, Path::new("d")).unwrap();
        let text = secured[0].configuration(&secured).unwrap();
        let config = kvasir_config::parse("generated", &text, &[], std::iter::empty()).unwrap();
        assert_eq!(config.tls.dir.as_deref(), Some(Path::new("d/tls/node")));
        assert_eq!(config.tls.peers, Some(kvasir_config::TlsLevel::Require));
        let ca = ("KVASIR_CA", "d/tls/node/ca.crt".to_owned());
        assert_eq!(
            client_env(&secured)[1..],
            [("KVASIR_ADMIN_URL", "https://127.0.0.1:8300".to_owned()), ca]
        );
    }
}
