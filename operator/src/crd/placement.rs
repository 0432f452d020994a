//! Replication, ring and rack settings, from which the cluster document is built.

use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kube::KubeSchema;
use kvasir_core::quorum::{ConsistencyLevel, LevelError};
use serde::{Deserialize, Serialize};

use super::{Resources, schema};

/// The rack when `topology.racks` is empty.
pub const DEFAULT_RACK: &str = "default";

/// Replication factors and default consistency levels.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new(within_replicas_rule("readQuorum"))
    .message("readQuorum must not exceed the sum of the replication factors"))]
#[x_kube(validation = Rule::new(within_replicas_rule("writeQuorum"))
    .message("writeQuorum must not exceed the sum of the replication factors"))]
#[x_kube(validation = Rule::new(quorum_overlap_rule())
    .message("a read may miss an acknowledged write: readQuorum plus writeQuorum must exceed the sum \
         of the replication factors, or both must be local_quorum or each_quorum; raise one, or \
         set allowWeakQuorum"))]
pub struct Replication {
    /// Replication factor (N) of each data center.
    #[serde(default = "one_datacenter")]
    #[schemars(length(min = 1, max = 8))]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["datacenter".into()]))]
    pub factors: Vec<DatacenterFactor>,
    /// Read consistency level (R) for buckets that do not set their own: a number of replicas,
    /// `one`, `quorum`, `all`, `local_one`, `local_quorum` (a majority in the coordinator's data
    /// center) or `each_quorum` (a majority in every data center). Defaults to `quorum`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "schema::level")]
    pub read_quorum: Option<IntOrString>,
    /// Write consistency level (W) for buckets that do not set their own: how many replicas must
    /// store a write before it is acknowledged. A number, `one`, `quorum`, `all`, `local_one`,
    /// `local_quorum` or `each_quorum`. Defaults to `quorum`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "schema::level")]
    pub write_quorum: Option<IntOrString>,
    /// Allow a `readQuorum` and `writeQuorum` that do not overlap, so that a read may miss an
    /// acknowledged write. Not needed if both are `local_quorum`, which overlap as long as a client
    /// stays in one data center.
    #[serde(default)]
    pub allow_weak_quorum: bool,
    /// Count fallback replicas toward the quorum while owners are down.
    #[serde(default = "yes")]
    pub sloppy_quorum: bool,
}

impl Default for Replication {
    fn default() -> Self {
        Self {
            factors: one_datacenter(),
            read_quorum: None,
            write_quorum: None,
            allow_weak_quorum: false,
            sloppy_quorum: true,
        }
    }
}

impl Replication {
    /// The total number of replicas across all data centers.
    pub fn copies(&self) -> i32 {
        self.factors.iter().map(|factor| factor.factor).sum()
    }

    /// Returns the default read consistency level. Fails on a name that the schema would reject.
    pub fn read_level(&self) -> Result<ConsistencyLevel, LevelError> {
        level(self.read_quorum.as_ref())
    }

    /// Returns the default write consistency level. Fails like [`Self::read_level`].
    pub fn write_level(&self) -> Result<ConsistencyLevel, LevelError> {
        level(self.write_quorum.as_ref())
    }
}

pub(super) fn level(given: Option<&IntOrString>) -> Result<ConsistencyLevel, LevelError> {
    match given {
        None => Ok(ConsistencyLevel::Quorum),
        Some(IntOrString::Int(count)) => count.to_string().parse(),
        Some(IntOrString::String(name)) => name.parse(),
    }
}

/// CEL expression for the total number of replicas, for rules on [`Replication`].
const TOTAL_REPLICAS: &str = "self.factors.map(f, f.factor).sum()";

/// CEL rule: a numeric level must not exceed the number of replicas.
fn within_replicas_rule(field: &str) -> String {
    let is_named = format!("string(self.{field}).matches('^[a-z_]+$')");
    format!("!has(self.{field}) || {is_named} || int(self.{field}) <= {TOTAL_REPLICAS}")
}

/// CEL rule: every read quorum overlaps every write quorum. Either both levels are majorities
/// within a data center, or R + W exceeds the total number of replicas.
fn quorum_overlap_rule() -> String {
    let is_datacenter_quorum = |field: &str| {
        format!("has(self.{field}) && string(self.{field}) in ['local_quorum', 'each_quorum']")
    };
    let (read, write) = ("readQuorum", "writeQuorum");
    let both_per_datacenter =
        format!("({} && {})", is_datacenter_quorum(read), is_datacenter_quorum(write));
    format!(
        "self.allowWeakQuorum || {both_per_datacenter} || {} + {} > {TOTAL_REPLICAS}",
        min_replicas_expr(read),
        min_replicas_expr(write)
    )
}

/// CEL expression for the fewest replicas, over all data centers, that satisfy a level.
fn min_replicas_expr(field: &str) -> String {
    let name = format!("string(self.{field})");
    let majorities = "self.factors.map(f, f.factor / 2 + 1)";
    format!(
        "(!has(self.{field}) || {name} == 'quorum' ? {TOTAL_REPLICAS} / 2 + 1 : \
         {name} == 'one' || {name} == 'local_one' ? 1 : \
         {name} == 'all' ? {TOTAL_REPLICAS} : \
         {name} == 'local_quorum' ? {majorities}.min() : \
         {name} == 'each_quorum' ? {majorities}.sum() : int(self.{field}))"
    )
}

fn one_datacenter() -> Vec<DatacenterFactor> {
    vec![DatacenterFactor { datacenter: default_datacenter(), factor: 3 }]
}

fn default_datacenter() -> String {
    "dc1".to_owned()
}

fn yes() -> bool {
    true
}

/// Replication factor of one data center.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct DatacenterFactor {
    /// Name of the data center.
    #[schemars(length(min = 1, max = 40), pattern("^[a-z0-9]([-a-z0-9]*[a-z0-9])?$"))]
    pub datacenter: String,
    /// Number of replicas of each key in this data center.
    #[schemars(range(min = 1, max = 7))]
    pub factor: i32,
}

/// Partitioning of the hash ring.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new(concat!(
        "has(self.initialPartitions) == has(oldSelf.initialPartitions) && ",
        "(!has(self.initialPartitions) || self.initialPartitions == oldSelf.initialPartitions)"
    ))
    .message("initialPartitions cannot change: the ring is partitioned when the cluster is created"))]
#[x_kube(validation = Rule::new(concat!(
        "!has(self.initialPartitions) || self.initialPartitions in ",
        "[16, 32, 64, 128, 256, 512, 1024, 2048, 4096, 8192, 16384, 32768, 65536]"
    ))
    .message("initialPartitions must be a power of two from 16 to 65536"))]
pub struct Ring {
    /// Initial number of partitions, a power of two. The default gives each node about 64 partition
    /// replicas. Immutable.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 16, max = 65536))]
    pub initial_partitions: Option<i32>,
}

/// Racks, and the placement of pods on Kubernetes nodes.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new(concat!(
        "oldSelf.racks.all(o, self.racks.all(r, r.name != o.name || (",
        "r.datacenter == o.datacenter && r.zone == o.zone && r.witness == o.witness))) && ",
        // An empty list stands for one rack named `default`, in any zone.
        "((size(self.racks) == 0) == (size(oldSelf.racks) == 0) || ",
        "(self.racks.all(r, r.name != 'default' || r.zone == '') && ",
        "oldSelf.racks.all(o, o.name != 'default' || o.zone == '')))"
    ))
    .message("a rack's data center, zone and witness cannot change: replace it with a rack of a \
         different name"))]
#[x_kube(validation = Rule::new(concat!(
        "oldSelf.racks.all(o, self.racks.all(r, r.name != o.name || ",
        "(has(r.storage) && has(r.storage.storageClassName) ? r.storage.storageClassName : '') == ",
        "(has(o.storage) && has(o.storage.storageClassName) ? o.storage.storageClassName : '')))"
    ))
    .message("a rack's storageClassName cannot change, because volumes cannot move between classes: \
         replace it with a rack of a different name"))]
pub struct Topology {
    /// Racks over which the nodes are spread evenly. If empty, there is a single rack named
    /// `default`. When racks are added or removed, nodes and their data migrate one at a time.
    #[serde(default)]
    #[schemars(length(max = 32))]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["name".into()]))]
    pub racks: Vec<Rack>,
    /// Allow several Kvasir nodes on one Kubernetes node; intended for testing. Replicas of a key
    /// still never share a Kubernetes node, so each replica needs one. Eviction removes only one of
    /// the pods that share a Kubernetes node; to drain all, run `kubectl drain NODE
    /// --disable-eviction --pod-selector=kvasir.dev/cluster=NAME`.
    #[serde(default)]
    pub allow_multiple_nodes_per_worker: bool,
}

/// A rack, which runs as one StatefulSet.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct Rack {
    /// Name of the rack, used in pod names. Renaming a rack replaces it with a new one.
    #[schemars(length(min = 1, max = 11), pattern("^[a-z0-9]([-a-z0-9]*[a-z0-9])?$"))]
    pub name: String,
    /// Data center of the rack. Immutable.
    #[serde(default = "default_datacenter")]
    #[schemars(length(min = 1, max = 40))]
    pub datacenter: String,
    /// Restricts the rack to Kubernetes nodes with this `topology.kubernetes.io/zone`. If empty,
    /// any zone. Immutable.
    #[serde(default)]
    #[schemars(length(max = 63))]
    pub zone: String,
    /// Restricts the rack to Kubernetes nodes with these labels.
    #[serde(default)]
    #[schemars(extend("maxProperties" = 16))]
    pub node_selector: std::collections::BTreeMap<String, String>,
    /// Relative share of data for each node of the rack: a node with weight 200 holds twice as much
    /// as one with 100 in the same data center. Changing it restarts the rack, and moves data.
    #[serde(default = "usual_weight")]
    #[schemars(range(min = 1, max = 10_000))]
    pub weight: i32,
    /// Make this rack a witness: one node, counted in `spec.nodes`, that votes on changes to the
    /// cluster but holds no data and takes no clients. Its data center must have no replicas.
    #[serde(default)]
    pub witness: bool,
    /// CPU and memory of the rack's nodes. Defaults to `spec.resources`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resources: Option<Resources>,
    /// Overrides `spec.storage` for the rack's nodes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub storage: Option<RackStorage>,
}

pub const USUAL_WEIGHT: i32 = 100;

fn usual_weight() -> i32 {
    USUAL_WEIGHT
}

/// Overrides of `spec.storage` for one rack.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct RackStorage {
    /// Size of each volume in the rack, at least 64Mi. Increasing it expands the volumes; larger
    /// volumes are left unchanged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "schema::quantity")]
    // `render::check` has the minimum. Before 1.34, Kubernetes finds a rule too costly here.
    pub size: Option<Quantity>,
    /// StorageClass of the rack's volumes. Immutable.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    pub storage_class_name: Option<String>,
}

impl Default for Rack {
    fn default() -> Self {
        Self {
            name: DEFAULT_RACK.to_owned(),
            datacenter: default_datacenter(),
            zone: String::new(),
            node_selector: Default::default(),
            weight: USUAL_WEIGHT,
            witness: false,
            resources: None,
            storage: None,
        }
    }
}
