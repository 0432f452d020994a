//! The first document of a cluster.

use std::collections::BTreeMap;

use super::document::{BucketSettings, Document};
use super::layout::{PlanError, PlanWarning, plan_first};
use super::member::Member;
use super::names::TokenSecret;
use crate::id::{ClusterId, NodeId};

/// What whoever forms a cluster decides about it; everything else follows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewCluster {
    /// Drawn at random by whoever forms the cluster.
    pub cluster_id: ClusterId,
    /// For people.
    pub cluster_name: String,
    /// Drawn at random.
    pub seed: u64,
    /// Drawn at random.
    pub token_secret: TokenSecret,
    /// See [`super::layout::suggest_bits`].
    pub partition_bits: u8,
    /// The first members; all of them must accept.
    pub members: BTreeMap<NodeId, Member>,
    /// Copies per data center.
    pub replication: BTreeMap<String, u32>,
    /// Settings of buckets without an entry.
    pub defaults: BucketSettings,
}

impl Document {
    /// The document of epoch 1: plans the first layout. The warnings say which wishes about racks
    /// and zones the members' places do not allow.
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
        };
        Ok((document, plan.warnings))
    }
}
