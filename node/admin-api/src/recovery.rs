//! Recovery in place: when the status calls for it, and what it would do.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::problem::{Problem, code};
use crate::text::short_id;
use crate::{Loss, NodeStatus, RecoverRequest, Status};
use kvasir_core::id::NodeId;
use kvasir_core::ring::operation::recover::{Casualties, Unrecoverable, is_merge_stuck};
use kvasir_core::ring::operation::reports::{MoveReport, ReplicaHealth};
use kvasir_core::ring::{Document, OperationKind};

/// Response of `POST /v1/cluster/recover`, with or without `?dryRun=true`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RecoveryPlan {
    /// False if there is nothing to recover from, as when a request is repeated.
    pub needed: bool,
    pub survivors: BTreeSet<NodeId>,
    /// The replication factors afterwards.
    pub replication: BTreeMap<String, u32>,
    pub loss: Loss,
    /// Whether the request needs `acceptLoss`.
    pub loses_writes: bool,
    /// The bucket levels that change, because they count more replicas than are left.
    pub changed_levels: Vec<String>,
    /// The operation that merges the surviving replicas.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub operation: Option<String>,
}

impl RecoveryPlan {
    pub fn unneeded(document: &Document) -> Self {
        let running = document
            .reshaping()
            .filter(|(_, record)| record.operation.kind == OperationKind::Recover);
        Self {
            needed: false,
            survivors: document.members.keys().copied().collect(),
            replication: document.replication.clone(),
            loss: Loss::default(),
            loses_writes: false,
            changed_levels: Vec::new(),
            operation: running.map(|(id, _)| id.clone()),
        }
    }

    pub fn new(base: &Document, next: &Document, casualties: &Casualties) -> Self {
        let declared = next
            .buckets
            .iter()
            .map(|(name, new)| (format!("bucket {name}"), base.settings(name.as_bytes()), new));
        let all = [("the defaults".to_owned(), &base.defaults, &next.defaults)]
            .into_iter()
            .chain(declared);
        let changed = all.filter(|(_, old, new)| old != new).map(|(what, old, new)| {
            format!("r={} and w={} of {what} become r={} and w={}", old.r, old.w, new.r, new.w)
        });
        Self {
            needed: true,
            loss: casualties.loss(base),
            loses_writes: casualties.loses_writes(base),
            changed_levels: changed.collect(),
            ..Self::unneeded(next)
        }
    }
}

impl From<Unrecoverable> for Problem {
    fn from(refused: Unrecoverable) -> Self {
        let (rule, hint) = match refused {
            Unrecoverable::NoData => ("no_data", "restore a backup into a new cluster"),
            Unrecoverable::Corrupted(..) => (
                "corrupted",
                "first stop that node, and run `kvasir recover --quarantine --accept-loss DIR` on its data directory",
            ),
        };
        Self::new(code::RECOVERY_REFUSED, refused.to_string()).fact("rule", rule).hint(hint)
    }
}

impl RecoverRequest {
    /// Returns the CLI command that sends this request.
    pub fn command(&self) -> String {
        let lost = Vec::from_iter(self.lost.iter().copied().map(short_id)).join(",");
        let flags = [
            (!self.lost.is_empty(), format!(" --lost {lost}")),
            (self.trust_volumes, " --trust-volumes".to_owned()),
            (self.accept_loss, " --accept-loss".to_owned()),
        ];
        let flags = String::from_iter(
            flags.into_iter().filter_map(|(is_set, flag)| is_set.then_some(flag)),
        );
        format!("kvasir ring recover{flags}")
    }
}

impl Status {
    /// Returns how many members are down, and how many cannot vote since they were rolled back.
    pub(crate) fn missing_votes(&self) -> (usize, usize) {
        let cannot_vote =
            |node: &&NodeStatus| node.is_rolled_back() && node.lost_replicas == Some(0);
        (
            self.members().filter(|node| !node.liveness.is_up()).count(),
            self.members().filter(cannot_vote).count(),
        )
    }

    /// Whether the members that are up cannot change the cluster document. One that was rolled back
    /// votes again only with the help of half of all members.
    pub(crate) fn lacks_votes(&self) -> bool {
        let (down, rolled_back) = self.missing_votes();
        self.lacks_majority() || (down + rolled_back) * 2 > self.members().count()
    }

    /// Whether no ordinary operation can make up for the replicas that are missing.
    pub(crate) fn needs_recovery(&self, document: &Document, replicas: &ReplicaHealth) -> bool {
        let has_last_replica = |node: &NodeStatus| {
            node.is_rolled_back()
                && self.losses.get(&node.id).is_some_and(|loss| !loss.no_replica.is_empty())
        };
        document.feature_level >= kvasir_core::ring::FeatureLevel::OLDEST
            && document.members.contains_key(&self.answered_by)
            && self.members().any(|node| node.liveness.is_up() && node.partitions > 0)
            && (self.lacks_votes()
                || is_merge_stuck(document, replicas)
                || self.members().any(has_last_replica))
    }

    /// Completes the sentence "what is left ...".
    pub fn recovery_cost(&self, request: &RecoverRequest) -> String {
        match self.partitions.no_owner {
            _ if request.trust_volumes && request.accept_loss => {
                "may lack writes since its snapshots, and all keys of some partitions".to_owned()
            }
            _ if request.trust_volumes => "may lack writes since its snapshots".to_owned(),
            0 if request.accept_loss => "may lack acknowledged writes".to_owned(),
            0 => "has every quorum write".to_owned(),
            empty => format!("lacks the keys of {empty} partitions, unlike a backup"),
        }
    }

    /// Returns the request that goes on with the members that are up.
    pub fn recover_request(
        &self,
        document: &Document,
        reports: &BTreeMap<NodeId, MoveReport>,
    ) -> RecoverRequest {
        let lost =
            self.members().filter(|node| !node.liveness.is_up()).map(|node| node.id).collect();
        let current = self.members().filter(|node| !node.is_rolled_back());
        let reports = current.filter_map(|node| reports.get_key_value(&node.id));
        let corrupted = reports
            .flat_map(|(node, report)| report.lost.iter().map(|lost| (*node, lost.partition)));
        let trusts_volumes = self.members().any(NodeStatus::is_rolled_back);
        let casualties = Casualties {
            lost,
            corrupted: corrupted.collect(),
            trusts_volumes,
            ..Casualties::default()
        };
        RecoverRequest {
            accept_loss: casualties.loses_writes(document),
            lost: casualties.lost,
            trust_volumes: trusts_volumes,
        }
    }
}
