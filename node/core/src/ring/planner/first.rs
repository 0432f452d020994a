//! Builds the first cluster document of a new cluster.

use std::collections::BTreeMap;

use super::layout::{PlanError, PlanWarning, plan_first};
use crate::id::{ClusterId, NodeId};
use crate::ring::document::member::Member;
use crate::ring::document::names::TokenSecret;
use crate::ring::document::{BucketSettings, Document};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewCluster {
    /// Generated randomly by the caller, as are `seed` and `token_secret`.
    pub cluster_id: ClusterId,
    pub cluster_name: String,
    pub seed: u64,
    pub token_secret: TokenSecret,
    /// See [`super::layout::suggest_bits`].
    pub partition_bits: u8,
    /// The first members; all of them must accept.
    pub members: BTreeMap<NodeId, Member>,
    /// The replication factor of each data center.
    pub replication: BTreeMap<String, u32>,
    /// The settings of undeclared buckets.
    pub defaults: BucketSettings,
}

impl Document {
    /// Builds the document of epoch 1, with warnings about rack and zone goals that cannot be met.
    pub fn first(cluster: NewCluster) -> Result<(Self, Vec<PlanWarning>), PlanError> {
        let plan = plan_first(&cluster.members, &cluster.replication, cluster.partition_bits)?;
        let document = Self {
            cluster_id: cluster.cluster_id,
            cluster_name: cluster.cluster_name,
            epoch: 1,
            parent_hash: None,
            seed: cluster.seed,
            token_secret: cluster.token_secret,
            partition_bits: cluster.partition_bits,
            members: cluster.members,
            replication: cluster.replication,
            defaults: cluster.defaults,
            buckets: BTreeMap::new(),
            table: plan.table,
            operations: BTreeMap::new(),
            restores: Default::default(),
            clears: Default::default(),
            feature_level: crate::ring::FeatureLevel::OLDEST,
            abandoned: Vec::new(),
            abandoned_epoch: None,
            recoveries: Default::default(),
            fence_floor_us: 0,
        };
        Ok((document, plan.warnings))
    }
}
