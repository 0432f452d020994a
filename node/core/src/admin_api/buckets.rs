//! Bucket settings as the client port answers them, and as the command line shows them.
//!
//! What a client sends to change them is [`crate::ring::SettingsChange`].

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::id::{ClusterId, NodeId};
use crate::ring::{BucketName, BucketSettings, Document, Partition, Restores, Ring};

/// `GET` and `PUT /v1/buckets/{bucket}`: what holds for one bucket.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct BucketAnswer {
    /// Its name; every byte but printable ASCII, and `%`, as `%XX`.
    pub bucket: BucketName,
    /// Whether it has an entry of its own. If not, the settings are the defaults, and change with them.
    pub declared: bool,
    /// What a request means that does not say otherwise.
    pub settings: BucketSettings,
    /// The version of the cluster document that says so.
    pub epoch: u64,
}

/// `GET /v1/buckets`: all buckets that have an entry of their own.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct BucketList {
    /// The version of the cluster document that says so.
    pub epoch: u64,
    /// What holds for every bucket that is not listed.
    pub defaults: BucketSettings,
    /// The listed ones.
    pub buckets: BTreeMap<BucketName, BucketSettings>,
    /// The cluster that answers. Nodes before 0.7 do not say it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster: Option<ClusterIdentity>,
    /// Unfinished restores.
    #[serde(default, skip_serializing_if = "Restores::is_empty")]
    pub restores: Restores,
    /// How many owners of each partition are up. Empty while every partition has a majority.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub owners_up: Vec<u32>,
}

/// `POST /v1/buckets/{bucket}/clear`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cleared {
    /// About how many keys this request removed.
    pub keys: u64,
    /// If present, keys are being deleted one by one: repeat the request with this `cursor`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
    /// Members that will learn of the clear when they are reachable again.
    pub unconfirmed: Vec<NodeId>,
}

/// What tells a cluster from every other. Neither part ever changes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterIdentity {
    pub id: ClusterId,
    /// For people; two clusters may share it.
    pub name: String,
}

impl std::fmt::Display for ClusterIdentity {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(out, "{} ({:.8})", self.name.escape_debug(), self.id.to_string())
    }
}

impl BucketAnswer {
    /// What a document says of a bucket.
    pub fn of(document: &Document, bucket: BucketName) -> Self {
        let declared = document.buckets.contains_key(&bucket);
        let settings = document.settings(bucket.as_bytes()).clone();
        Self { bucket, declared, settings, epoch: document.epoch }
    }
}

impl BucketList {
    /// What a document says of all buckets.
    pub fn of(document: &Document) -> Self {
        let (defaults, buckets) = (document.defaults.clone(), document.buckets.clone());
        let cluster =
            Some(ClusterIdentity { id: document.cluster_id, name: document.cluster_name.clone() });
        Self {
            epoch: document.epoch,
            defaults,
            buckets,
            cluster,
            restores: document.restores.clone(),
            owners_up: Vec::new(),
        }
    }

    /// Adds what a backup of the survivors needs to know, if some partition has no majority.
    #[must_use]
    pub fn with_owners_up(self, ring: &Ring, is_up: impl Fn(NodeId) -> bool) -> Self {
        let mut lacks_majority = false;
        let count = |partition| {
            let slots = ring.seats(partition);
            let up = slots.iter().filter(|slot| slot.reader.is_some_and(&is_up)).count();
            lacks_majority |= up * 2 <= slots.len();
            up as u32
        };
        let owners_up = Partition::all(ring.document().partition_bits).map(count).collect();
        if lacks_majority { Self { owners_up, ..self } } else { self }
    }
}
