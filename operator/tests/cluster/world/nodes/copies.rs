//! What the fake nodes report of their moves.

use std::collections::BTreeMap;

use kvasir_core::id::NodeId;
use kvasir_core::ring::moves::Holder;
use kvasir_core::ring::operation::driver::{CopiedReplica, MoveReport, nodes_to_poll};
use kvasir_core::ring::{Document, Partition, SlotState};

/// Builds the running nodes' move reports, in which all requested work is done.
pub fn reports(document: &Document, up: &[NodeId]) -> BTreeMap<NodeId, MoveReport> {
    let running_nodes = nodes_to_poll(document).into_iter().filter(|node| up.contains(node));
    let mut reports: BTreeMap<NodeId, MoveReport> = running_nodes
        .map(|node| (node, MoveReport { fenced: document.epoch, ..MoveReport::default() }))
        .collect();
    for (partition, entry) in Partition::all(document.partition_bits).zip(&document.table) {
        for (node, report) in reports.iter_mut().filter(|(node, _)| entry.contains_node(**node)) {
            let merges = |source: &Holder<_>| {
                up.contains(&source.node)
                    && entry.resize.is_some_and(|resize| resize.merges(*node, source.node))
            };
            let (since, fenced) = (entry.version, entry.version);
            let sources = entry.holders().map(|(_, holder)| holder).filter(merges);
            report.copied.extend(sources.map(|source| CopiedReplica {
                partition,
                since,
                source,
                fenced,
                bytes: 100,
            }));
        }
        let Some((_, slot)) = entry.moving() else { continue };
        let Some(next) = slot.state.successor() else { continue };
        let others = entry.slots.values().flatten().filter(|slot| !slot.state.is_moving());
        let sources: Vec<Holder<NodeId>> = match slot.state {
            SlotState::Copying(_) => vec![Holder { node: slot.owner, since: slot.since }],
            _ => others.map(|slot| Holder { node: slot.owner, since: slot.since }).collect(),
        };
        let copied = sources.into_iter().filter(|source| up.contains(&source.node)).map(|source| {
            CopiedReplica {
                partition,
                since: next.since,
                source,
                fenced: entry.version,
                bytes: 100,
            }
        });
        if let Some(report) = reports.get_mut(&next.node) {
            report.copied.extend(copied);
        }
    }
    reports
}
