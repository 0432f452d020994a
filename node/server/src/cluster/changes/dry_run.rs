//! Dry run of an operation that moves data: the planner's result, combined with this node's size
//! estimates and the members that it sees as down.
//!
//! The size of a partition replica is estimated as the size of this node's SSTables and commit log,
//! divided by the number of partition replicas that it owns. Keys are hashed, so replicas are about
//! equal. The estimate includes log that is already flushed and data that compaction has not
//! dropped yet.

use std::collections::BTreeSet;

use kvasir_admin_api::planned::PlanInputs;
use kvasir_admin_api::{ApiResult, OperationPlan, OperationRequest};
use kvasir_core::id::NodeId;
use kvasir_core::ring::{Document, Member};

use super::Changes;

impl Changes {
    /// Plans an operation that moves data. `member` is the entry of a joining or replacing node.
    pub(super) fn plan_moves(
        &self,
        request: OperationRequest,
        newest: &Document,
        member: Option<Member>,
    ) -> ApiResult<OperationPlan> {
        let down = self.down_nodes(newest);
        let replica_bytes = self.replica_bytes(newest);
        let updated = self.updated_members(newest, &request)?;
        let inputs = PlanInputs { member, updated, down, replica_bytes };
        OperationPlan::with_moves(request, newest, inputs).map_err(Box::new)
    }

    pub(super) fn down_nodes(&self, newest: &Document) -> BTreeSet<NodeId> {
        let members = self.0.gossip.borrow().members(self.0.now_ms());
        // A member that gossip has never heard from counts as down too.
        let all = newest.members.keys().copied().chain(members.iter().map(|member| member.id));
        let up = members.iter().filter(|member| member.status.is_up());
        &BTreeSet::from_iter(all) - &BTreeSet::from_iter(up.map(|member| member.id))
    }

    /// Returns the mean size in bytes of this node's partition replicas, or 0 if it has none.
    pub(super) fn replica_bytes(&self, newest: &Document) -> u64 {
        let me = self.0.identity.node;
        let owned = newest.table.iter().filter(|entry| entry.contains_node(me)).count() as u64;
        let stats = self.0.replica.store().stats();
        (stats.table_bytes + stats.log_bytes).checked_div(owned).unwrap_or(0)
    }
}
