//! Drives operations: computes the next cluster document by advancing every replica move that is
//! ready by one step. `ring::moves` defines the steps. A *tenure* is one period in which a node
//! holds a slot, identified by the epoch in which it began.
//!
//! The driving member collects a [`MoveReport`] from the nodes involved in moves, calls
//! [`next_child`] and proposes the result, which acceptors validate like any other document. A
//! report is trusted only for its sender's own actions, so a second driver or stale reports do no
//! harm.
//!
//! - A move begins when the nodes that it needs are up, the partition's replicas in its data center
//!   are intact, its target has room, and both of its nodes are within the [`MoveLimits`].
//! - The replica of a replaced or rebuilt node is recreated, whichever operation planned the move,
//!   once enough other holders report theirs as intact ([`super::loss`] has the way out). A move
//!   that loses those sources later does not count toward the limits.
//! - A move that cannot succeed is dropped: its target is no longer a member or conflicts with a
//!   replica that stays ([`super::ending`] has the consequences).
//! - In step 1, a move is cancelled and retried later if the owner of another slot is suspected, or
//!   its target runs out of room. It is cancelled permanently if its operation is cancelled. From
//!   step 2 on it only goes forward.
//! - If the new owner (*successor*) reports its replica of this tenure as lost, the move is
//!   cancelled too. If it cannot be cancelled, step 1 restarts in a new tenure.
//! - A partition's resizes ([`super::reshaping`]) wait for its earlier moves.
//! - An operation whose moves are over ends in a separate epoch, which also removes a member that
//!   left or was replaced. That waits while the others need its vote.

use std::collections::{BTreeMap, BTreeSet};

use super::ending::final_state;
use super::limits::ActiveMoves;
pub use super::limits::MoveLimits;
use super::reports::ReplicaHealth;
pub use super::reports::{
    CopiedReplica, Intake, LostReplica, MemberHealth, MoveReport, nodes_to_poll,
};
use super::reshaping;
use super::resizing::{Resizer, entry_after};
use crate::id::NodeId;
use crate::ring::document::outgoing;
use crate::ring::document::progress::{MoveRecord, MoveStage, OperationProgress};
use crate::ring::document::record::{OperationKind, OperationState};
use crate::ring::document::slot::{Slot, SlotState};
use crate::ring::document::{Document, PartitionEntry, SealedDocument};
use crate::ring::moves::{
    self, Holder, PartitionSlots, Proof, Resize, Transition, cancels_on_suspicion,
};
use crate::ring::partition::Partition;

/// Returns the next document to propose, or `None` if nothing can advance.
pub fn next_child(
    document: &SealedDocument,
    reports: &BTreeMap<NodeId, MoveReport>,
    health: impl Fn(NodeId) -> MemberHealth,
    limits: &MoveLimits,
) -> Option<Document> {
    let mut child = document.child();
    let replicas = ReplicaHealth::new(document, reports, &health);
    let mut round = DriverRound {
        document,
        reports,
        health: &health,
        limits,
        replaced_nodes: outgoing::replaced_members(document),
        unfinished: unfinished_moves(document),
        running: ActiveMoves::new(document, &replicas),
        replicas,
        superseded: Vec::new(),
    };
    if round.reinstate(&mut child) {
        return Some(child);
    }
    let mut changed = false;
    // Partitions that already made a transition in this epoch.
    let mut advanced = BTreeSet::new();
    let ids: Vec<String> = document.operations.keys().cloned().collect();
    for id in ids {
        let Some(mut record) = child.operations.get(&id).cloned() else { continue };
        let (kind, node) = (record.operation.kind, record.operation.node);
        // Judge by the current document rather than `child`, so that an operation whose moves are
        // superseded in this epoch ends in a later one.
        let ending = final_state(document, &id);
        let needs_new_plan = reshaping::needs_new_plan(document, &document.operations[&id]);
        let OperationState::Running(progress) = &mut record.state else { continue };
        if let Some(ending) = ending {
            let departing = match (kind, &ending) {
                (OperationKind::Leave, OperationState::Finished(_)) => node,
                (OperationKind::Replace, OperationState::Finished(_)) => progress.replaces,
                _ => None,
            };
            let is_up = |node| !round.is_unavailable(node);
            if departing.is_some_and(|node| is_up(node) && !child.has_majority_without(node, is_up))
            {
                continue;
            }
            (record.state, record.finished) = (ending, child.epoch);
            if let Some(node) = departing.filter(|node| !document.owns_anything(*node)) {
                child.members.remove(&node);
            }
            changed = true;
        } else if needs_new_plan {
            changed |= reshaping::plan_again(document, progress);
        } else {
            changed |= round.advance_moves(progress, &mut child, &mut advanced);
            let superseded = std::mem::take(&mut round.superseded);
            for (_, other) in child.operations.iter_mut().filter(|(other, _)| **other != id) {
                other
                    .moves_mut()
                    .iter_mut()
                    .for_each(|move_record| drop_if_superseded(move_record, &superseded));
            }
        }
        child.operations.insert(id, record);
    }
    conclude(document, &mut child);
    changed.then_some(child)
}

/// Applies what follows from the operations that end in `child`.
fn conclude(document: &Document, child: &mut Document) {
    child.replication = reshaping::replication_after(document, child).clone();
    if let Some((id, operation)) = reshaping::undoing(child) {
        let state = OperationState::Running(OperationProgress::new(Vec::new()));
        child.add_operation(&id, operation, state);
    }
    if !child.operations.values().any(|record| record.is_running()) {
        child.abandoned.clear();
    }
}

/// Returns the source and target of each partition's waiting and active moves.
fn unfinished_moves(document: &Document) -> UnfinishedMoves {
    let mut unfinished = UnfinishedMoves::new();
    let moves = outgoing::active_operations(document).flat_map(|(_, progress)| &progress.moves);
    for move_record in moves.filter(|planned| !planned.is_over() && planned.resize.is_none()) {
        unfinished
            .entry(move_record.partition)
            .or_default()
            .push((move_record.from, move_record.to));
    }
    unfinished
}

fn drop_if_superseded(move_record: &mut MoveRecord, superseded: &[(Partition, NodeId, NodeId)]) {
    let key = (move_record.partition, move_record.from, move_record.to);
    if move_record.stage == MoveStage::Moving && superseded.contains(&key) {
        move_record.stage = MoveStage::Dropped;
    }
}

#[derive(Debug, PartialEq, Eq)]
enum MoveAction {
    Nothing,
    /// Abandon a move that has not begun.
    Drop,
    Begin,
    Replace,
    /// Advance the move one step. Holds the evidence that the required fencing and copying are
    /// done, and the number of bytes copied.
    Forward(Vec<Proof<NodeId>>, u64),
    /// Return the slot to its owner, either permanently or to retry later.
    Cancel {
        permanent: bool,
    },
    /// Restart step 1 of a replace or rebuild, in a new tenure.
    Restart,
}

type UnfinishedMoves = BTreeMap<Partition, Vec<(NodeId, NodeId)>>;

struct DriverRound<'a, F> {
    document: &'a SealedDocument,
    reports: &'a BTreeMap<NodeId, MoveReport>,
    health: &'a F,
    replicas: ReplicaHealth,
    limits: &'a MoveLimits,
    /// Nodes whose replicas are being recreated from the other owners.
    replaced_nodes: BTreeSet<NodeId>,
    unfinished: UnfinishedMoves,
    running: ActiveMoves,
    /// Active moves that a replace has superseded, as (partition, from, to).
    superseded: Vec<(Partition, NodeId, NodeId)>,
}

impl<F: Fn(NodeId) -> MemberHealth> DriverRound<'_, F> {
    fn is_unavailable(&self, node: NodeId) -> bool {
        (self.health)(node) == MemberHealth::Unavailable
    }

    /// Advances the moves of one operation. Returns false if nothing changed.
    fn advance_moves(
        &mut self,
        progress: &mut OperationProgress,
        child: &mut Document,
        advanced: &mut BTreeSet<Partition>,
    ) -> bool {
        let (mut changed, mut unfinished, cancelling) =
            (false, BTreeSet::new(), progress.cancelling);
        for record in &mut progress.moves {
            let is_first = !record.is_over() && unfinished.insert(record.partition);
            if record.resize.is_none() {
                changed |=
                    self.apply(self.next_action(record, cancelling), record, child, advanced);
                continue;
            }
            // Nothing needs the many proofs of a resize after the epoch in which it finished.
            record.proofs.clear();
            let (document, reports, replicas) = (&**self.document, self.reports, &self.replicas);
            let is_next = is_first && self.running.can_receive(record.to, self.limits);
            if advanced.contains(&record.partition) {
                continue;
            }
            let resizer = Resizer { document, reports, replicas, cancelling };
            let entry = &mut child.table[record.partition.index as usize];
            if let Some(restarted) = resizer.restart(record, child.epoch) {
                (*entry, changed) = (restarted, true);
                advanced.insert(record.partition);
                continue;
            }
            let Some(next) = resizer.step(record, is_next) else { continue };
            if let Some(after) = entry_after(entry, record, &next, child.epoch) {
                *entry = after;
                advanced.insert(record.partition);
            }
            if next.stage == MoveStage::Moving {
                self.running.start(next.from, next.to);
            }
            (*record, changed) = (next, true);
        }
        changed
    }

    fn next_action(&self, move_record: &MoveRecord, cancelling: bool) -> MoveAction {
        let Some(entry) = self.document.entry(move_record.partition) else {
            return MoveAction::Nothing;
        };
        match move_record.stage {
            MoveStage::Moved | MoveStage::Dropped => MoveAction::Nothing,
            MoveStage::Waiting if cancelling => MoveAction::Drop,
            MoveStage::Waiting => self.begin(entry, move_record),
            MoveStage::Moving => self.advance(entry, move_record, cancelling),
        }
    }

    /// Whether two nodes share a machine, and so must not hold replicas of the same partition.
    fn conflicts(&self, first: NodeId, other: NodeId) -> bool {
        first == other || self.document.share_machine(first, other)
    }

    /// Whether `node` is moving its replica to a node that does not conflict with `incoming`.
    fn is_vacating(&self, partition: Partition, node: NodeId, incoming: NodeId) -> bool {
        let mut unfinished = self.unfinished.get(&partition).into_iter().flatten();
        unfinished.any(|(from, to)| *from == node && *to != node && !self.conflicts(*to, incoming))
    }

    fn begin(&self, entry: &PartitionEntry, move_record: &MoveRecord) -> MoveAction {
        if !self.document.members.contains_key(&move_record.to) {
            return MoveAction::Drop;
        }
        if let Some(resize) = entry.resize {
            // The merge of a recovery also restores a corrupted replica.
            let holder = entry.holders().find(|(_, holder)| holder.node == move_record.from);
            let is_restored = resize == Resize::Recovering
                && move_record.is_rebuild()
                && holder.is_some_and(|(_, holder)| self.is_source(move_record.partition, holder));
            return if is_restored { MoveAction::Drop } else { MoveAction::Nothing };
        }
        // A replace operation may also move replicas from healthy owners. Those are ordinary moves,
        // whose source keeps counting toward quorums.
        let (is_rebuild, source_is_replaced) =
            (move_record.from == move_record.to, self.replaced_nodes.contains(&move_record.from));
        let replaces = is_rebuild || source_is_replaced;
        if is_rebuild && source_is_replaced {
            return MoveAction::Drop;
        }
        let mut slots = entry.slots.get(&move_record.datacenter).into_iter().flatten();
        let Some(slot) = slots.find(|slot| slot.last_holder().node == move_record.from) else {
            // No slot belongs to the source. Wait if it is still in the entry, because it may get
            // the slot back. Otherwise this move is obsolete.
            return if entry.contains_node(move_record.from) {
                MoveAction::Nothing
            } else {
                MoveAction::Drop
            };
        };
        let others = entry.slots.values().flatten().filter(|other| *other != slot);
        // A rebuilt replica stays on its node, so it cannot cause a conflict.
        let conflicting = |other: &NodeId| !is_rebuild && self.conflicts(*other, move_record.to);
        let mut conflicting = others.flat_map(Slot::named_nodes).filter(conflicting).peekable();
        if conflicting.peek().is_some() {
            // Since the move was planned, its target has gained another replica or come to share a
            // machine with one.
            let waits = conflicting
                .all(|other| self.is_vacating(move_record.partition, other, move_record.to));
            return if waits { MoveAction::Nothing } else { MoveAction::Drop };
        }
        let supersedes = replaces && slot.state.is_moving();
        if (entry.moving().is_some() && !supersedes) || self.is_unavailable(move_record.to) {
            return MoveAction::Nothing;
        }
        let has_room = is_rebuild || self.replicas.has_room(move_record.to);
        if !has_room || !self.running.can_receive(move_record.to, self.limits) {
            return MoveAction::Nothing;
        }
        if replaces {
            return self.recreate(entry, slot, move_record);
        }
        let is_intact = |holder| self.replicas.is_intact(move_record.partition, holder);
        let mut local = entry.slots.get(&move_record.datacenter).into_iter().flatten();
        let may_begin = local.all(|slot| is_intact(slot.last_holder()))
            && self.running.can_send(move_record.from, self.limits);
        if may_begin { MoveAction::Begin } else { MoveAction::Nothing }
    }

    /// A rebuild drops data when it begins, so silence does not make a holder a source.
    fn is_source(&self, partition: Partition, holder: Holder<NodeId>) -> bool {
        self.reports.contains_key(&holder.node) && self.replicas.is_intact(partition, holder)
    }

    /// Takes back the accepted loss of partitions in which an abandoned holder has returned, since
    /// it does not cover what that acknowledges from now on. Returns whether there were any.
    fn reinstate(&self, child: &mut Document) -> bool {
        child.abandoned.retain(|(index, holders)| {
            let partition = Partition { k: self.document.partition_bits, index: *index };
            let tenure = |node| self.document.entry(partition)?.tenure(node);
            holders
                .iter()
                .all(|h| tenure(h.node) != Some(h.since) || !self.is_source(partition, *h))
        });
        child.abandoned != self.document.abandoned
    }

    /// Whether a node that is being replaced is back, and may have writes that all sources lack.
    fn must_be_copied(&self, entry: &PartitionEntry, slot: &Slot, planned: &MoveRecord) -> bool {
        let is_intact = |holder| self.replicas.is_intact(planned.partition, holder);
        planned.from != planned.to
            && self.is_source(planned.partition, slot.last_holder())
            && outgoing::lacks_sources(entry, slot, &[], is_intact)
    }

    fn recreate(&self, entry: &PartitionEntry, slot: &Slot, planned: &MoveRecord) -> MoveAction {
        if self.must_be_copied(entry, slot, planned) {
            return if slot.state.is_moving() { MoveAction::Nothing } else { MoveAction::Begin };
        }
        let abandoned = self.document.abandoned_in(planned.partition);
        let is_source = |holder| self.is_source(planned.partition, holder);
        // Since the rebuild was planned, a lower replication factor has merged the others into this one.
        if planned.is_rebuild() && entry.holders().count() == 1 && is_source(slot.last_holder()) {
            return MoveAction::Drop;
        }
        let waits = outgoing::lacks_sources(entry, slot, abandoned, is_source);
        if waits { MoveAction::Nothing } else { MoveAction::Replace }
    }

    fn advance(
        &self,
        entry: &PartitionEntry,
        move_record: &MoveRecord,
        cancelling: bool,
    ) -> MoveAction {
        let slot_states = entry.slot_states();
        let Some(moving) = entry.moving_index() else { return MoveAction::Nothing };
        let abandoned = self.document.abandoned_in(move_record.partition);
        let slots =
            PartitionSlots { version: entry.version, slots: &slot_states, moving, abandoned };
        let can_cancel = slots.stage().cancel().is_some();
        if can_cancel && cancelling {
            return MoveAction::Cancel { permanent: true };
        }
        if self.lost_by_successor(&slots, move_record) {
            return if can_cancel {
                MoveAction::Cancel { permanent: false }
            } else {
                MoveAction::Restart
            };
        }
        if let Some((_, slot @ Slot { state: SlotState::Fencing(_), .. })) = entry.moving()
            && self.must_be_copied(entry, slot, move_record)
        {
            return MoveAction::Cancel { permanent: false };
        }
        let (proofs, bytes) = self.proofs(&slots, move_record);
        if moves::check_forward(&slots, &proofs).is_ok() {
            return MoveAction::Forward(proofs, bytes);
        }
        let moves::SlotStage::Copying { from, .. } = *slots.stage() else {
            return MoveAction::Nothing;
        };
        let reverts = if self.replaced_nodes.contains(&from.node) {
            // It is gone again. Another move from it would supersede this one.
            let unfinished = self.unfinished.get(&move_record.partition).into_iter().flatten();
            !self.replicas.is_intact(move_record.partition, from)
                && unfinished.filter(|(source, _)| *source == from.node).count() == 1
        } else {
            // A copy without a source would hold up the partition's other moves.
            self.replicas.is_damaged(move_record.partition, from.node)
                || cancels_on_suspicion(&slots, |node| self.is_unavailable(node))
        };
        // Writes count only if the target stores them too.
        let reverts = reverts || !self.replicas.has_room(move_record.to);
        if reverts { MoveAction::Cancel { permanent: false } } else { MoveAction::Nothing }
    }

    fn lost_by_successor(
        &self,
        slots: &PartitionSlots<'_, NodeId, &str>,
        move_record: &MoveRecord,
    ) -> bool {
        let Some(to) = slots.stage().incoming() else { return false };
        let lost = LostReplica { partition: move_record.partition, since: to.since };
        // Once reads have switched to the new owner, the move completes even if that owner has lost
        // its replica. The replica is rebuilt afterwards.
        !matches!(slots.stage(), moves::SlotStage::Switched { .. })
            && self.reports.get(&to.node).is_some_and(|report| report.lost.contains(&lost))
    }

    /// Returns the move's recorded proofs and byte count, extended by the reports.
    fn proofs(
        &self,
        slots: &PartitionSlots<'_, NodeId, &str>,
        move_record: &MoveRecord,
    ) -> (Vec<Proof<NodeId>>, u64) {
        let (mut proofs, mut bytes) = (move_record.proofs.clone(), move_record.bytes);
        let mut add = |proof| {
            if !proofs.contains(&proof) {
                proofs.push(proof);
            }
        };
        let Some(to) = slots.stage().incoming() else { return (proofs, bytes) };
        let version = slots.version;
        let named = slots.others().map(|(_, holder)| holder.node).chain([move_record.from]);
        for node in named {
            if self.reports.get(&node).is_some_and(|report| report.fenced >= version) {
                add(Proof::Fenced { node, version });
            }
        }
        let reported = self.reports.get(&to.node).into_iter().flat_map(|report| &report.copied);
        let streams = matches!(slots.stage(), moves::SlotStage::Copying { .. });
        for copied in
            reported.filter(|c| c.partition == move_record.partition && c.since == to.since)
        {
            let (source, fenced) = (copied.source, copied.fenced);
            add(match streams {
                true => Proof::Streamed { to, source, fenced },
                false => Proof::Merged { to, source, fenced },
            });
            bytes = bytes.max(copied.bytes);
        }
        (proofs, bytes)
    }

    /// Applies an action to the child document. Returns false if nothing changed.
    fn apply(
        &mut self,
        action: MoveAction,
        move_record: &mut MoveRecord,
        child: &mut Document,
        advanced: &mut BTreeSet<Partition>,
    ) -> bool {
        if action == MoveAction::Drop {
            move_record.stage = MoveStage::Dropped;
            return true;
        }
        if action == MoveAction::Nothing || !advanced.insert(move_record.partition) {
            return false;
        }
        let epoch = child.epoch;
        let Some(entry) = child.table.get_mut(move_record.partition.index as usize) else {
            return false;
        };
        let mut slots = entry.slots.get_mut(&move_record.datacenter).into_iter().flatten();
        let begins = matches!(action, MoveAction::Begin | MoveAction::Replace);
        let current_owner = |slot: &Slot| if begins { slot.last_holder().node } else { slot.owner };
        let Some(slot) = slots.find(|slot| current_owner(slot) == move_record.from) else {
            return false;
        };
        let state = slot.stage();
        if action == MoveAction::Replace
            && let Some(next) = slot.state.successor()
        {
            self.superseded.push((move_record.partition, slot.owner, next.node));
        }
        let (after, stage) = match &action {
            MoveAction::Begin => (state.begin(move_record.to, epoch), MoveStage::Moving),
            MoveAction::Replace | MoveAction::Restart => {
                (Some(state.replace(move_record.to, epoch)), MoveStage::Moving)
            }
            MoveAction::Forward(..) => match state.forward() {
                Some((Transition::Finish, after)) => (Some(after), MoveStage::Moved),
                forward => (forward.map(|(_, after)| after), MoveStage::Moving),
            },
            MoveAction::Cancel { permanent: true } => (state.cancel(), MoveStage::Dropped),
            _ => (state.cancel(), MoveStage::Waiting),
        };
        // Do not restart if the previous attempt reached step 2 on another node. The slot then
        // belongs to that successor, which has to rebuild it.
        let Some(after) = after
            .map(|after| slot.with_stage(after))
            .filter(|after| action != MoveAction::Restart || after.owner == move_record.from)
        else {
            return false;
        };
        *slot = after;
        entry.version = epoch;
        match action {
            MoveAction::Begin | MoveAction::Replace => {
                self.running.start(move_record.from, move_record.to)
            }
            MoveAction::Forward(proofs, bytes) => {
                (move_record.proofs, move_record.bytes) = (proofs, bytes)
            }
            MoveAction::Cancel { permanent: false } => *move_record = move_record.reset(),
            _ => {}
        }
        move_record.stage = stage;
        true
    }
}

#[cfg(test)]
mod tests;
