//! Checks that the replicas which an operation moves fit on their new nodes.
//!
//! Keys are hashed, so all replicas are about equal in size. Their size on disk includes what
//! compaction has not dropped yet, so the result is an estimate, and the driver still has to cope
//! with a target that fills up.

use std::collections::BTreeMap;

use super::reports::MoveReport;
use crate::id::NodeId;
use crate::ring::document::record::OperationRecord;
use crate::ring::moves::Resize;

/// A node that would gain more than it has room for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shortfall {
    pub node: NodeId,
    pub needed: u64,
    pub room: u64,
}

/// Returns the node that lacks the most room. Nodes that have not reported theirs are not checked.
///
/// Lost replicas are worth an attempt even if it is close, as when all volumes are equal and nearly
/// full. So an operation that recreates them is refused only if a quarter would be left over.
pub fn shortfall(
    record: &OperationRecord,
    reports: &BTreeMap<NodeId, MoveReport>,
) -> Option<Shortfall> {
    let mut sizes = Vec::from_iter(reports.values().filter_map(|own| own.intake.replica_bytes));
    sizes.sort_unstable();
    let replica_bytes = *sizes.get(sizes.len().checked_sub(1)? / 2)?;
    let mut gains = BTreeMap::<NodeId, i64>::new();
    for planned in record.moves() {
        if !matches!(planned.resize, Some(Resize::Removing(_))) {
            *gains.entry(planned.to).or_default() += 1;
        }
        if !matches!(planned.resize, Some(Resize::Adding(_))) {
            *gains.entry(planned.from).or_default() -= 1;
        }
    }
    let shortfalls = gains.into_iter().filter_map(|(node, gain)| {
        let needed = replica_bytes.saturating_mul(u64::try_from(gain).ok()?);
        let room = reports.get(&node)?.intake.room?;
        let tolerance = if record.replaces().is_some() { needed / 4 } else { 0 };
        (needed - tolerance > room).then_some(Shortfall { node, needed, room })
    });
    shortfalls.max_by_key(|shortfall| shortfall.needed - shortfall.room)
}
