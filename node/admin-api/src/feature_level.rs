//! The cluster's feature level in `GET /v1/status`.

use kvasir_core::id::NodeId;
use kvasir_core::ring::FeatureLevel;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct FeatureLevelStatus {
    /// The level in the cluster document.
    pub current: FeatureLevel,
    /// The highest level that the responding node supports.
    pub supported: FeatureLevel,
    /// The members that keep `current` below `supported`.
    pub held_back_by: Vec<LevelBlocker>,
    /// The members that count as down because their version is too old for `current`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub refused: Vec<NodeId>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LevelBlocker {
    pub node: NodeId,
    pub why: LevelBlockerReason,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum LevelBlockerReason {
    OlderVersion,
    /// By `node.feature_level_max`.
    Held,
    /// The member is down or has not responded. Also stands for the reasons of later versions.
    #[serde(other)]
    Unconfirmed,
}
