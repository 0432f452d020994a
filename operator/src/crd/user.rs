//! `KVUser`: a user of one cluster, and its connection Secret.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use kube::{CustomResource, KubeSchema};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::ObjectMetadata;

/// A user with the name of this resource. Deleting it revokes its tokens.
#[derive(CustomResource, KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[kube(
    group = "kvasir.dev",
    version = "v1alpha1",
    kind = "KVUser",
    plural = "kvusers",
    shortname = "kvu",
    category = "all",
    namespaced,
    cel,
    status = "KVUserStatus",
    derive = "PartialEq",
    doc = "A user of a KVCluster, for which the operator creates a connection Secret.",
    printcolumn(name = "Cluster", type_ = "string", json_path = ".spec.cluster"),
    printcolumn(name = "Secret", type_ = "string", json_path = ".status.secretName"),
    printcolumn(name = "Ready", type_ = "string", json_path = r#".status.conditions[?(@.type=="Ready")].status"#),
    printcolumn(name = "Reason", type_ = "string", json_path = r#".status.conditions[?(@.type=="Ready")].reason"#),
    printcolumn(name = "Message", type_ = "string", json_path = r#".status.conditions[?(@.type=="Ready")].message"#, priority = 1),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp"),
    validation = Rule::new("size(self.metadata.name) <= 63")
        .message("metadata.name must be at most 63 characters long: it is the user's name"),
    validation = Rule::new("!(self.metadata.name in ['anonymous', 'admin'])")
        .message("the names anonymous and admin are reserved: choose another name")
)]
#[x_kube(validation = Rule::new(concat!(
    "has(self.secretName) == has(oldSelf.secretName) && ",
    "(!has(self.secretName) || self.secretName == oldSelf.secretName)"
))
    .message("secretName cannot change: create another KVUser"))]
#[x_kube(validation = Rule::new("!has(self.tokenFrom) || self.token.revision <= oldSelf.token.revision")
    .message("token.revision has no effect with tokenFrom: to rotate the token, change that Secret"))]
#[serde(rename_all = "camelCase")]
pub struct KVUserSpec {
    /// Name of the KVCluster, in the same namespace. It must have `spec.access`. Changing it moves
    /// the user with its tokens: the old cluster revokes them, and the connection Secret changes
    /// once the new one accepts them.
    #[schemars(length(min = 1, max = 40), pattern("^[a-z]([-a-z0-9]*[a-z0-9])?$"))]
    pub cluster: String,
    /// Permissions on buckets. Matching grants add up.
    #[schemars(length(max = 256))]
    pub grants: Vec<Grant>,
    /// Name of the connection Secret. Defaults to the user's name followed by `-kvasir`. Immutable.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253), pattern("^[a-z0-9]([-.a-z0-9]*[a-z0-9])?$"))]
    pub secret_name: Option<String>,
    /// Labels and annotations of the connection Secret, such as those of a tool that copies it to
    /// other namespaces.
    #[serde(default)]
    pub secret_metadata: ObjectMetadata,
    /// Token rotation.
    #[serde(default)]
    pub token: TokenSpec,
    /// Take the token from an existing Secret instead of generating it. A new value there rotates
    /// the token.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token_from: Option<TokenSource>,
}

/// A Secret that holds a user's token.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct TokenSource {
    /// Name of the Secret, in the same namespace. It needs the label `kvasir.dev/token-of` with the
    /// user's name.
    #[schemars(length(min = 1, max = 253), pattern("^[a-z0-9]([-.a-z0-9]*[a-z0-9])?$"))]
    pub secret_name: String,
    /// Key of the value: a whole token, or a random password of 20 to 256 printable ASCII
    /// characters without spaces or dots, which becomes the token `kv1.USER.PASSWORD`.
    #[serde(default = "default_key")]
    #[schemars(length(min = 1, max = 253))]
    pub key: String,
}

fn default_key() -> String {
    "token".to_owned()
}

impl Default for TokenSource {
    fn default() -> Self {
        Self { secret_name: String::new(), key: default_key() }
    }
}

/// Permissions on a set of buckets.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct Grant {
    /// A bucket name, or a prefix followed by `*`. Redis database n is the bucket `redis-n`.
    #[schemars(length(min = 1, max = 255), pattern(r"^[^*]*\*?$"))]
    pub bucket: String,
    /// Any of `read`, `write` and `admin`, which allows changing the bucket's settings.
    #[schemars(length(min = 1, max = 3))]
    pub may: Vec<Permission>,
}

/// A permission on a bucket.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
#[serde(rename_all = "lowercase")]
pub enum Permission {
    /// Read, list and count keys.
    Read,
    /// Write and delete keys.
    Write,
    /// Change the bucket's settings.
    Admin,
}

/// Token rotation.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
#[serde(rename_all = "camelCase", default)]
pub struct TokenSpec {
    /// Raising this number rotates the token. The connection Secret gets the new one once the nodes
    /// accept it. Lowering it, as a rollback does, keeps the token.
    #[schemars(range(min = 0))]
    pub revision: i32,
    /// Seconds for which a replaced token stays valid. Also applies to tokens replaced earlier.
    /// With 0, a token is revoked at once, before its successor is ready.
    #[schemars(range(min = 0, max = 31_536_000))]
    pub overlap_seconds: i64,
}

impl Default for TokenSpec {
    fn default() -> Self {
        Self { revision: 0, overlap_seconds: 86_400 }
    }
}

/// Observed state of the user.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct KVUserStatus {
    /// The `metadata.generation` that this status reflects.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,
    /// Name of the connection Secret.
    #[serde(default)]
    #[schemars(length(max = 253))]
    pub secret_name: String,
    /// ID of the cluster for which the connection Secret was last ready.
    #[serde(rename = "clusterID", default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 36))]
    pub cluster_id: Option<String>,
    /// SHA-256 hashes of the tokens that the nodes are to accept.
    #[serde(default)]
    #[schemars(length(max = 32), inner(length(max = 71)))]
    pub token_hashes: Vec<String>,
    /// Time at which the last replaced token is revoked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub overlap_ends_at: Option<Time>,
    /// The condition `Ready`: the nodes enforce this spec, and the connection Secret is up to date.
    /// `Stalled` appears if the spec must change, and `Hibernated` replaces `Ready` while a change
    /// waits for a hibernated cluster.
    #[x_kube(merge_strategy = ListMerge::Map(vec!["type".into()]))]
    #[schemars(length(max = 8))]
    #[serde(default)]
    pub conditions: Vec<Condition>,
}
