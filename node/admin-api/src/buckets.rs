//! Bucket settings, as returned on the client port and shown by the CLI.
//!
//! Clients change them by sending a [`kvasir_core::ring::SettingsChange`].

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use kvasir_core::id::{ClusterId, NodeId};
use kvasir_core::ring::operation::reports::{MemberHealth, ReplicaHealth};
use kvasir_core::ring::{BucketName, BucketSettings, Document, Partition, RestoreLocks, Ring};

/// Response of `GET` and `PUT /v1/buckets/{bucket}`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct BucketResponse {
    /// The bucket's name. `%` and bytes other than printable ASCII are written as `%XX`.
    pub bucket: BucketName,
    /// Whether the bucket has its own entry. If not, it follows the default settings.
    pub declared: bool,
    /// The settings that apply unless a request overrides them.
    pub settings: BucketSettings,
    /// The epoch of the cluster document that the settings come from.
    pub epoch: u64,
}

/// Response of `GET /v1/buckets`, which lists the declared buckets.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct BucketList {
    /// The epoch of the cluster document that the settings come from.
    pub epoch: u64,
    /// The settings of every bucket that is not listed.
    pub defaults: BucketSettings,
    pub buckets: BTreeMap<BucketName, BucketSettings>,
    pub cluster: ClusterIdentity,
    /// Unfinished restores.
    #[serde(default, skip_serializing_if = "RestoreLocks::is_empty")]
    pub restores: RestoreLocks,
    /// The last epoch in which replicas were given up. Writes from before it may be gone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub loss_epoch: Option<u64>,
    /// How many owners of each partition are up. Empty while every partition has a majority.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub owners_up: Vec<u32>,
    /// A number above the fencing numbers so far, for backups. Since feature level 10.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fence_floor_us: Option<u64>,
}

/// Response of `POST /v1/buckets/{bucket}/clear`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClearResponse {
    /// About how many keys this request removed.
    pub keys: u64,
    /// If present, keys are being deleted one by one: repeat the request with this `cursor`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
    /// Members that will learn of the clear when they are reachable again.
    pub unconfirmed: Vec<NodeId>,
}

/// Identifies a cluster. Neither field ever changes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterIdentity {
    pub id: ClusterId,
    /// A human-readable name, which need not be unique.
    pub name: String,
}

impl std::fmt::Display for ClusterIdentity {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(out, "{} ({:.8})", self.name.escape_debug(), self.id.to_string())
    }
}

impl BucketResponse {
    pub fn from_document(document: &Document, bucket: BucketName) -> Self {
        let declared = document.buckets.contains_key(&bucket);
        let settings = document.settings(bucket.as_bytes()).effective();
        Self { bucket, declared, settings, epoch: document.epoch }
    }
}

impl BucketList {
    pub fn from_document(document: &Document) -> Self {
        let buckets = document.buckets.iter().map(|(name, own)| (name.clone(), own.effective()));
        let (defaults, buckets) = (document.defaults.effective(), buckets.collect());
        let cluster =
            ClusterIdentity { id: document.cluster_id, name: document.cluster_name.clone() };
        Self {
            epoch: document.epoch,
            defaults,
            buckets,
            cluster,
            restores: document.restores.after_loss(document.loss_epoch()),
            loss_epoch: document.loss_epoch(),
            owners_up: Vec::new(),
            fence_floor_us: None,
        }
    }

    /// Fills in `owners_up` if some partition has no majority of owners up. A backup uses the
    /// counts to read the surviving replicas.
    #[must_use]
    pub fn with_owners_up(self, ring: &Ring, is_up: impl Fn(NodeId) -> bool) -> Self {
        let replicas = ReplicaHealth::new(ring.document(), &BTreeMap::new(), |_| MemberHealth::Up);
        let mut lacks_majority = false;
        let count = |partition| {
            let slots = ring.slots(partition);
            let is_intact = |node| {
                is_up(node)
                    && ring.is_reader(partition, node)
                    && !replicas.is_damaged(partition, node)
            };
            let up = slots.iter().filter(|slot| slot.reader.is_some_and(is_intact)).count();
            lacks_majority |= up * 2 <= slots.len();
            up as u32
        };
        let owners_up = Partition::all(ring.document().partition_bits).map(count).collect();
        if lacks_majority { Self { owners_up, ..self } } else { self }
    }
}
