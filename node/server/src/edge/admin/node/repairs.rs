//! The admin API for anti-entropy: its progress, and starting or pausing it.

use std::collections::BTreeSet;

use bytes::Bytes;
use kvasir_admin_api::problem::code;
use kvasir_admin_api::{
    ApiResult, Comparison, ComparisonCause, LateWrite, PriorityPeer, Problem, RepairAction,
    RepairRequest, RepairStatus,
};
use kvasir_core::merkle::{ExchangeCause, ExchangeSummary, RepairScope, UrgentPeer};

use super::{NodeBackend, problem};
use crate::background::RepairMetrics;

impl NodeBackend {
    pub(super) fn repair_status(&self) -> RepairStatus {
        let unhinted = self.shared.hint_store.unhinted();
        let late_write = unhinted.oldest_late();
        self.shared.repairs.observe(&self.shared.views, unhinted);
        let metrics = self.shared.repairs.metrics();
        let RepairMetrics {
            enabled, paused, round, schedule, priority_peers, history, tree, ..
        } = metrics;
        let round = round.unwrap_or_default();
        RepairStatus {
            running: !round.finished && round.total > 0,
            comparisons_total: round.total,
            comparisons_done: round.done,
            comparisons_skipped: round.skipped,
            keys_repaired: round.repaired,
            exchanged_bytes: round.bytes,
            bucket: round.scope.bucket.map(|b| String::from_utf8_lossy(&b).into_owned()),
            operation: round.scope.operation,
            last_complete_ago_ms: (schedule.never_compared == 0).then_some(schedule.oldest_ms),
            paused,
            differing_partitions: schedule.differing,
            never_compared: schedule.never_compared,
            oldest_comparison_ms: schedule.oldest_ms,
            comparisons_ever: metrics.completed + metrics.failed,
            keys_repaired_ever: metrics.repaired,
            bytes_ever: metrics.sent_bytes + metrics.received_bytes,
            compared_first: match enabled {
                true => priority_peers.into_iter().map(priority_peer).collect(),
                false => self.unrepaired_peers(),
            },
            late_write: late_write
                .map(|(node, age)| LateWrite { node, for_ms: age.as_millis() as u64 }),
            last_comparisons: history.into_iter().map(comparison).collect(),
            tree: enabled.then_some(tree),
        }
    }

    /// Returns the members that have missed writes, for a node that compares nothing.
    fn unrepaired_peers(&self) -> Vec<PriorityPeer> {
        let Some(formed) = self.shared.views.load().formed.clone() else { return Vec::new() };
        let missed = self.shared.hint_store.unhinted().missed().into_iter();
        let missed = missed.filter(|node| formed.ring.document().members.contains_key(node));
        missed.map(|node| PriorityPeer { node, partitions: 0, missed_writes: true }).collect()
    }

    pub(super) fn repair(&self, request: RepairRequest) -> ApiResult<RepairStatus> {
        let document = self.changes.newest()?;
        request.validate(document.partition_bits).map_err(Box::new)?;
        let repairs = &self.shared.repairs;
        if !self.shared.replica.merkle().is_enabled() {
            let hint = "set repair.enabled in the node's configuration and restart it";
            let problem = Problem::new(
                code::UNAVAILABLE,
                "anti-entropy is disabled on this node, so it has no Merkle tree",
            );
            return Err(Box::new(problem.hint(hint)));
        }
        match request.action {
            RepairAction::Pause => repairs.schedule().pause(),
            RepairAction::Resume => {
                repairs.schedule().resume();
                repairs.requested.notify_one();
            }
            RepairAction::Start => {
                let indexes = |names: Vec<_>| -> BTreeSet<u32> {
                    names.into_iter().map(|n: kvasir_admin_api::PartitionName| n.index).collect()
                };
                let scope = RepairScope {
                    partitions: request.partitions.map(indexes),
                    bucket: request.bucket.map(Bytes::from),
                    operation: None,
                };
                if !repairs.request(scope) {
                    return problem(
                        code::UNAVAILABLE,
                        "too many requested repair rounds are already queued",
                    );
                }
            }
        }
        Ok(self.repair_status())
    }
}

fn priority_peer(UrgentPeer { node, partitions, missed_writes }: UrgentPeer) -> PriorityPeer {
    PriorityPeer { node, partitions, missed_writes }
}

fn comparison(exchange: ExchangeSummary) -> Comparison {
    Comparison {
        node: exchange.peer,
        cause: match exchange.cause {
            ExchangeCause::Returned => ComparisonCause::Returned,
            ExchangeCause::Requested => ComparisonCause::Asked,
            ExchangeCause::Periodic => ComparisonCause::Turn,
        },
        partitions: exchange.partitions,
        equal: exchange.equal,
        keys_repaired: exchange.repaired,
    }
}
