//! `KVBucket`: the settings of one bucket.

#![expect(clippy::duplicated_attributes, reason = "several printer columns have the same type")]

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kube::{CustomResource, KubeSchema};
use kvasir_core::quorum::LevelError;
use kvasir_core::ring::{self, AtomicMode, Durability, Mode};
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize, de};
use serde_json::Value;

use super::placement::level;
use super::{Replication, schema};

/// The settings of a bucket. The operator reverts changes made by other means. Deleting the
/// resource keeps the bucket's data and settings.
#[derive(CustomResource, KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[kube(
    group = "kvasir.dev",
    version = "v1alpha1",
    kind = "KVBucket",
    plural = "kvbuckets",
    shortname = "kvbk",
    category = "all",
    namespaced,
    cel,
    status = "KVBucketStatus",
    derive = "PartialEq",
    doc = "The settings of a bucket in a KVCluster.",
    printcolumn(name = "Cluster", type_ = "string", json_path = ".spec.cluster"),
    printcolumn(name = "Bucket", type_ = "string", json_path = ".status.bucketName"),
    printcolumn(name = "Mode", type_ = "string", json_path = ".status.settings.mode"),
    printcolumn(name = "TTL", type_ = "integer", json_path = ".status.settings.ttlSeconds"),
    printcolumn(
        name = "Ready",
        type_ = "string",
        json_path = r#".status.conditions[?(@.type=="Ready")].status"#
    ),
    printcolumn(
        name = "Reason",
        type_ = "string",
        json_path = r#".status.conditions[?(@.type=="Ready")].reason"#
    ),
    printcolumn(
        name = "Message",
        type_ = "string",
        json_path = r#".status.conditions[?(@.type=="Ready")].message"#,
        priority = 1
    ),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp")
)]
#[x_kube(validation = Rule::new(concat!(
    "has(self.bucketName) == has(oldSelf.bucketName) && ",
    "(!has(self.bucketName) || self.bucketName == oldSelf.bucketName)"
))
    .message("bucketName cannot change: create another KVBucket"))]
#[serde(rename_all = "camelCase")]
pub struct KVBucketSpec {
    /// Name of the KVCluster, in the same namespace. Changing it moves no data, and leaves the
    /// bucket in the old cluster as it is.
    #[schemars(length(min = 1, max = 40), pattern("^[a-z]([-a-z0-9]*[a-z0-9])?$"))]
    pub cluster: String,
    /// Name of the bucket. Defaults to the name of this resource. Immutable.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 255))]
    pub bucket_name: Option<String>,
    #[serde(flatten)]
    pub settings: BucketSettings,
}

/// Defaults for requests to a bucket.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct BucketSettings {
    /// Consistency level of reads: a number of replicas or a name such as `quorum`. Defaults to the
    /// cluster's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "schema::level")]
    pub read_quorum: Option<IntOrString>,
    /// Consistency level of writes. Defaults to the cluster's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "schema::level")]
    pub write_quorum: Option<IntOrString>,
    /// Whether fallback nodes count towards a quorum. Defaults to the cluster's setting. A Redis
    /// database is strict whatever this says, unless its `writeQuorum` is a local level.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sloppy_quorum: Option<bool>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub durability: Option<BucketDurability>,
    /// TTL of values that are written without one. If unset, they do not expire.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 3_162_240_000_i64))]
    pub ttl_seconds: Option<i64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mode: Option<BucketMode>,
    /// Which writes are linearizable, and so need a majority of the key's owners: none, those that
    /// depend on what the key holds, or all. `false` means `off`. If unset, the bucket keeps its
    /// setting: at first `conditional`, or `off` in a cluster that was upgraded from 0.6. In a
    /// Redis database, `off` applies only at a local `writeQuorum`.
    #[serde(
        default,
        skip_serializing_if = "Option::is_none",
        deserialize_with = "atomic_or_false"
    )]
    #[schemars(schema_with = "schema::atomic")]
    pub atomic: Option<BucketAtomic>,
}

fn atomic_or_false<'de, D: Deserializer<'de>>(input: D) -> Result<Option<BucketAtomic>, D::Error> {
    match Value::deserialize(input)? {
        Value::Bool(false) => Ok(Some(BucketAtomic::Off)),
        other => serde_json::from_value(other).map_err(de::Error::custom),
    }
}

/// Which writes are linearizable.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub enum BucketAtomic {
    /// None.
    Off,
    /// Those that depend on what the key holds, such as `SET NX`, scripts and `If-Match`.
    Conditional,
    /// Every write.
    All,
}

/// When a write is synced to disk. Defaults to `group`: before it is acknowledged.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub enum BucketDurability {
    /// When its memtable is flushed.
    Memory,
    /// Shortly after it is acknowledged.
    Periodic,
    /// Before it is acknowledged, together with others.
    Group,
    /// Before it is acknowledged, by itself.
    Each,
}

/// How concurrent writes are resolved. Fixed once the bucket is declared. A new bucket defaults to
/// `siblings`, a Redis database to `redis`.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub enum BucketMode {
    /// All are kept.
    Siblings,
    /// The highest timestamp wins.
    LastWriteWins,
    /// By the rules of the Redis data types.
    Redis,
}

impl BucketSettings {
    /// Converts to the settings that the nodes store, with defaults from `mode` and `cluster`. An
    /// omitted `atomic` is `off`. Fails if a consistency level is invalid.
    pub fn resolve(
        &self,
        cluster: &Replication,
        mode: Mode,
    ) -> Result<ring::BucketSettings, LevelError> {
        Ok(ring::BucketSettings {
            r: level(self.read_quorum.as_ref().or(cluster.read_quorum.as_ref()))?,
            w: level(self.write_quorum.as_ref().or(cluster.write_quorum.as_ref()))?,
            sloppy: self.sloppy_quorum.unwrap_or(cluster.sloppy_quorum),
            ttl: self.ttl_seconds.map(i64::unsigned_abs),
            durability: match self.durability {
                Some(BucketDurability::Memory) => Durability::Memory,
                Some(BucketDurability::Periodic) => Durability::Periodic,
                Some(BucketDurability::Group) | None => Durability::Group,
                Some(BucketDurability::Each) => Durability::Each,
            },
            mode: match self.mode {
                Some(BucketMode::Siblings) => Mode::Siblings,
                Some(BucketMode::LastWriteWins) => Mode::LastWriteWins,
                Some(BucketMode::Redis) => Mode::Redis,
                None => mode,
            },
            atomic: match self.atomic {
                Some(BucketAtomic::Off) | None => AtomicMode::Off,
                Some(BucketAtomic::Conditional) => AtomicMode::Conditional,
                Some(BucketAtomic::All) => AtomicMode::All,
            },
        })
    }
}

impl From<&ring::BucketSettings> for BucketSettings {
    fn from(settings: &ring::BucketSettings) -> Self {
        let level = |text: String| text.parse().map_or(IntOrString::String(text), IntOrString::Int);
        Self {
            read_quorum: Some(level(settings.r.to_string())),
            write_quorum: Some(level(settings.w.to_string())),
            sloppy_quorum: Some(settings.sloppy),
            ttl_seconds: settings.ttl.map(u64::cast_signed),
            durability: Some(match settings.durability {
                Durability::Memory => BucketDurability::Memory,
                Durability::Periodic => BucketDurability::Periodic,
                Durability::Group => BucketDurability::Group,
                Durability::Each => BucketDurability::Each,
            }),
            mode: Some(match settings.mode {
                Mode::Siblings => BucketMode::Siblings,
                Mode::LastWriteWins => BucketMode::LastWriteWins,
                Mode::Redis | Mode::Serial => BucketMode::Redis,
            }),
            atomic: Some(match settings.atomic {
                AtomicMode::Off => BucketAtomic::Off,
                AtomicMode::Conditional => BucketAtomic::Conditional,
                AtomicMode::All => BucketAtomic::All,
            }),
        }
    }
}

impl KVBucket {
    /// The name of the bucket in Kvasir.
    pub fn bucket_name(&self) -> &str {
        self.spec.bucket_name.as_deref().or(self.metadata.name.as_deref()).unwrap_or_default()
    }
}

/// Observed state of the bucket.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct KVBucketStatus {
    /// The `metadata.generation` that this status reflects.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,
    /// Name of the bucket.
    #[serde(default)]
    #[schemars(length(max = 255))]
    pub bucket_name: String,
    /// ID of the cluster that this status describes.
    #[serde(rename = "clusterID", default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 36))]
    pub cluster_id: Option<String>,
    /// The settings in effect, as a node last reported them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub settings: Option<BucketSettings>,
    /// The condition `Ready`: the bucket has the settings of the spec. `Stalled` appears if the
    /// spec must change, and `Hibernated` replaces `Ready` while the cluster is hibernated.
    #[x_kube(merge_strategy = ListMerge::Map(vec!["type".into()]))]
    #[schemars(length(max = 8))]
    #[serde(default)]
    pub conditions: Vec<Condition>,
}
